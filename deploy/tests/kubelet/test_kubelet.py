"""The Helm chart on a real kubelet, as docs/operate/kubernetes.md describes.

TRINE_RELEASED names the binary of an earlier release. `trine-portal` is beside TRINE_BIN.
"""

import base64
import json
import os
import time
from contextlib import contextmanager

import pytest
from containers import DEPLOY, healthy, new_site
from control_plane import CHART, Kubernetes, Release, released_chart
from worker import add_volumes, start_worker

import conftest
from conftest import TRINE

APPLICATION = "--set=applications.cad.args={run,cad,--,sleep,infinity}"
WAIT = ("--wait", "--timeout=10m")
VALUES = (
    "--set=topologyKey=",
    # The worker may have only two cores.
    *(f"--set={part}.resources.requests.cpu=50m" for part in ("node", "balancer")),
)
# What OpenShift assigns: an id that the image does not know, and the group root.
OTHER_USER = "--set=podSecurityContext.runAsUser=1000680000," + ",".join(
    ("podSecurityContext.runAsGroup=0", "podSecurityContext.fsGroup=1000680000")
)
BACKUP_CLAIM = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
"""


def eventually(check, seconds=60):
    """Pauses between checks, because each starts processes that compete with the pods."""
    return conftest.eventually(lambda: check() or time.sleep(2), seconds)


class Installed(Release):
    def __init__(self, kubernetes, namespace, *values, chart=CHART):
        super().__init__(kubernetes, namespace)
        self.pki = f"{namespace}-pki"
        self.create_secrets(chart=chart)
        self.helm("install", *WAIT, *VALUES, *values, chart=chart, timeout=660)
        with self.forward():
            self.site.license(self.forwarded)
        # It restarts until the kubelet has brought the nodes their new list of applications.
        self.helm("upgrade", "--reset-then-reuse-values", APPLICATION, chart=chart)
        self.first_seat = eventually(self.seats, 300)

    def create_secrets(self, *flags, chart=CHART):
        usual = ("-n", self.namespace, "--dir", self.pki, "--vendor-root=vendor/vendor.root")
        self.site.run(chart.parent / "create-secrets", *usual, *flags)

    def upgrade(self, *values):
        self.helm("upgrade", "--reset-then-reuse-values", *WAIT, *values, timeout=660)

    def uninstall(self):
        self.site.run("helm", "-n", self.namespace, "uninstall", "trine")

    @contextmanager
    def forward(self):
        command = ("kubectl", "-n", self.namespace, "port-forward", "service/trine", 22450)
        forwarder = self.site.network.start("forward", *command)
        eventually(lambda: self.forwarded("cluster", "status", code=None))
        yield
        forwarder.terminate()
        forwarder.wait()

    def forwarded(self, *args, **options):
        done = self.site.run(
            "trine", "--json", f"--context={self.pki}/context.toml", *args, **options
        )
        return json.loads(done.stdout or "{}")

    def trine(self, *args, **options):
        command = ("exec", "deploy/trine-console", "--", "trine", "--json", *args)
        return json.loads(self.kubectl(*command, **options) or "{}")

    def seats(self, product="cad"):
        seats = self.trine("seats", product, code=None).get("seats", [])
        return [(it["holder"], it["seat"], it["subject"]) for it in seats]

    def nodes(self):
        return self.get("pods", "--selector=app.kubernetes.io/component=node")

    def assert_undisturbed(self, *findings):
        """The cluster is healthy, and the application has had the same seat all along."""
        eventually(lambda: healthy(self, *findings), 180)
        assert self.seats() == self.first_seat
        for pod in self.get("pods", "--selector=app.kubernetes.io/name=trine"):
            assert not any(it["restartCount"] for it in pod["status"]["containerStatuses"]), pod

    @contextmanager
    def rolling(self, *findings):
        """The block must replace every node, one at a time, and keep the volumes and the seat."""

        def state():
            claims = {it["metadata"]["uid"] for it in self.get("pvc")}
            [app] = self.get("pods", "--selector=app.kubernetes.io/name=cad")
            return claims, app["status"]["containerStatuses"][0]["containerID"]

        before, old = state(), {it["metadata"]["uid"] for it in self.nodes()}
        yield
        nodes = sorted(self.nodes(), key=lambda it: it["metadata"]["creationTimestamp"])
        assert len(nodes) == 3 and not old & {it["metadata"]["uid"] for it in nodes}
        for first, second in zip(nodes, nodes[1:], strict=False):
            started = first["status"]["containerStatuses"][0]["state"]["running"]["startedAt"]
            assert started < second["metadata"]["creationTimestamp"]
        self.assert_undisturbed(*findings)
        assert state() == before


@pytest.fixture(scope="module")
def kubernetes():
    with new_site() as site:
        kubernetes = Kubernetes(site, controllers="*")
        start_worker(kubernetes, [TRINE, os.environ["TRINE_RELEASED"]])
        add_volumes(kubernetes, 10)
        yield kubernetes
        print(kubernetes.kubectl("get", "pods,events", "--all-namespaces", code=None))


@pytest.fixture(scope="class")
def release(kubernetes):
    release = Installed(kubernetes, "licensing")
    yield release
    release.uninstall()


def version(site, binary):
    return site.run(binary, "-V").stdout.split()[1]


class TestNewInstallation:
    def test_a_pod_with_only_codemeter_host_gets_a_seat(self, release):
        [pod] = release.get("pods", "--selector=app.kubernetes.io/name=cad")
        [app] = pod["spec"]["containers"]
        assert app["env"] == [{"name": "CODEMETER_HOST", "value": "localhost"}]
        [(holder, _, subject)] = release.first_seat
        assert pod["metadata"]["name"] in holder and subject == "app:cad"
        release.assert_undisturbed()

    def test_the_seat_survives_a_deleted_leader_pod(self, release):
        for how in ((), ("--force", "--grace-period=0")):
            leader = release.trine("cluster", "status")["cluster"]["leader"]
            release.kubectl("delete", "pod", f"trine-node-{leader}-0", *how)
            release.assert_undisturbed()

    def test_the_seat_survives_applied_manifests(self, release):
        with release.rolling():
            release.apply(*VALUES, APPLICATION, "--set=node.limits.connections=5000")
            release.kubectl("rollout", "status", "deploy/trine-rollout", timeout=660)

    def test_a_sidecar_takes_a_hosted_seat(self, kubernetes, release):
        site = kubernetes.site
        with hosted_ticket(release, "render") as (portal, code):
            login = ("trine", "login", "--portal", portal, "--ticket", code)
            site.run(*login, env=site.env | {"TRINE_SIGN_IN_DIR": "sign-in"})
        customer = Release(kubernetes, "customer")
        [file] = site.home.glob("sign-in/*.json")
        customer.kubectl("create", "secret", "generic", "sign-in", f"--from-file={file}")
        values = ("--set=external.signInSecret=sign-in", "--set=applications.cad.replicas=2")
        customer.helm("install", *values, APPLICATION.replace("run,cad", "run,render"))
        pods = eventually(lambda: len(found := customer.get("pods")) == 2 and found)
        [product] = [
            it["product"]
            for it in release.trine("license", "list")["licenses"]
            if "/" in it["product"]
        ]
        seats = eventually(lambda: len(found := release.seats(product)) == 2 and found, 300)
        assert all(it["metadata"]["name"] in str(seats) for it in pods)
        site.run("helm", "-n", "customer", "uninstall", "trine")
        eventually(lambda: not release.seats(product), 120)


@contextmanager
def hosted_ticket(release, product):
    """Runs a portal that hosts on the release. Yields its URL and the code of a ticket."""
    site, url = release.site, "http://127.0.0.1:8080"
    command = ("trine-portal", "--json", "--dir=portal")
    portal = site.network.start("portal", *command, "serve", "--listen=127.0.0.1:8080")
    eventually(lambda: site.run("curl", "-s", url, code=None).returncode == 0)
    site.run(*command, "import", "vendor")
    scopes = "--scope=access,catalog:write,customers:write,tickets:write,tickets:read"
    key = json.loads(site.run(*command, "key", "tests", scopes).stdout)["secret"]

    def post(path, **body):
        flags = ("-sS", "--fail-with-body", "--oauth2-bearer", key, "--json", json.dumps(body))
        return json.loads(site.run("curl", *flags, f"{url}/v1/{path}").stdout)

    files = ("operator-admin.pem", "operator-admin.key", "ca.pem")
    credentials = b"".join((site.home / release.pki / it).read_bytes() for it in files)
    [service] = release.get("services", "--field-selector=metadata.name=trine")
    address = service["spec"]["clusterIP"]
    post(
        "clusters", name="one", address=address, credentials=base64.b64encode(credentials).decode()
    )
    group = post("product-groups", name="all")["id"]
    fields = {"item": product, "name": product, "defaults": {}, "unrestricted": True}
    ticket = post(
        "tickets",
        product_id=post("products", product_group_id=group, **fields)["id"],
        customer_id=post("customers", name="acme")["id"],
        terms={"hosted": "enterprise", "seats": 5},
    )
    eventually(lambda: len(release.trine("license", "list")["licenses"]) == 2, 120)
    yield url, ticket["code"]
    portal.terminate()


@pytest.fixture(scope="class")
def old_release(kubernetes):
    site = kubernetes.site
    old = version(site, os.environ["TRINE_RELEASED"])
    # This build of the release has no RocksDB, and a volume cannot change its engine.
    engine = "--set=node.storage.engine=embedded"
    release = Installed(kubernetes, "upgraded", engine, chart=released_chart(site.home, old))
    release.version = old
    yield release
    release.uninstall()


class TestEarlierRelease:
    def test_the_seat_survives_helm_upgrade(self, old_release):
        release = old_release
        with release.rolling():
            old = release.version
            release.upgrade(f"--set=agent.imageTag={old},applications.cad.image=trine:{old}")
        images = {it["spec"]["containers"][0]["image"] for it in release.nodes()}
        assert images == {f"trine:{version(release.site, TRINE)}"}
        release.trine("cluster", "upgrade")
        assert release.trine("cluster", "status")["cluster"]["level"] >= 6
        release.assert_undisturbed()

    def test_a_scheduled_backup_restores_on_new_volumes(self, old_release):
        release, site = old_release, old_release.site
        recipient = site.run("trine", "cluster", "backup-key", "-o", "backup.key").stdout.strip()
        release.create_secrets("--backup")
        release.kubectl("create", "-f-", input=BACKUP_CLAIM)
        backup = f"--set=backup.claimName=backups,backup.recipients={{{recipient}}}"
        # The volumes must also open for another user.
        release.upgrade(backup, OTHER_USER)
        release.upgrade("--set=backup.schedule=* * * * *")
        jobs = "--selector=app.kubernetes.io/component=backup"
        eventually(
            lambda: "Succeeded" in [it["status"]["phase"] for it in release.get("pods", jobs)], 300
        )
        before = release.trine("cluster", "status")["cluster"]

        values = site.run("helm", "-n", release.namespace, "get", "values", "trine", "-ojson")
        (site.home / "values.json").write_text(values.stdout)
        release.uninstall()
        release.kubectl("delete", "pvc", "--selector=app.kubernetes.io/component=node")
        release.helm("install", "-f", "values.json", "--set=restore=true")
        file = site.run(DEPLOY / "helm/fetch-backup", release.namespace, timeout=660).stdout.strip()
        restore = (DEPLOY / "helm/restore", "-n", release.namespace, "--dir", release.pki, file)
        # The second run is that of an operator who missed the first one's result.
        for _ in range(2):
            print(site.run(*restore, "--identity=backup.key", "--quiet=1s", timeout=900).stdout)
        release.upgrade("--set=restore=false")

        after = release.trine("cluster", "status")["cluster"]
        assert after["id"] == before["id"] and after["epoch"] > before["epoch"]
        [app] = release.get("pods", "--selector=app.kubernetes.io/name=cad")
        eventually(lambda: app["metadata"]["name"] in str(release.seats()), 300)
        eventually(lambda: healthy(release), 180)
