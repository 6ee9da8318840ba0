"""A real Kubernetes control plane, and a stand-in for the kubelet that starts its pods."""

import base64
import json
import os
import re
import secrets
import shutil
import subprocess
from pathlib import Path

from containers import DEPLOY, Container

from conftest import eventually

CHART = DEPLOY / "helm/trine"
IMAGE_USER = re.findall(r"^USER (.+)", (DEPLOY / "docker/Dockerfile").read_text(), re.M)[-1]
API = "10.96.0.1"
ISSUER = "https://issuer.trine.test"
CONTROLLERS = (
    "deployment,replicaset,statefulset,job,serviceaccount,root-ca-cert-publisher,garbagecollector,"
    "disruption"
)
# The commit of each release that has a chart.
RELEASES = dict(re.findall(r"^  (\S+)=(\w{40})$", (DEPLOY.parent / ".ci/lib").read_text(), re.M))
del RELEASES["0.1.0"]


def released_chart(home: Path, version: str) -> Path:
    """Unpacks a release's chart, with its scripts beside it."""
    command = ["git", "-C", DEPLOY.parent, "archive", f"--prefix={version}/", RELEASES[version]]
    archive = subprocess.check_output([*command, "deploy/helm"])
    subprocess.run(["tar", "-xC", home], input=archive, check=True)
    return home / version / "deploy/helm/trine"


def parent_chart(home: Path, manifest: str) -> Path:
    """Writes a chart that has this one template, and Trine's chart as a dependency."""
    shutil.copytree(CHART, home / "charts/trine")
    (home / "Chart.yaml").write_text("{apiVersion: v2, name: parent, version: 1.0.0}")
    (home / "templates").mkdir()
    (home / "templates/own.yaml").write_text(manifest)
    return home


class Kubernetes:
    def __init__(self, site, controllers=CONTROLLERS):
        self.site = site
        site.network.ip(f"addr add {API}/32 dev lo")
        site.add_name("kubernetes.default.svc", API)
        site.run("openssl", "genrsa", "-out", "rsa.key")
        site.run("openssl", "ecparam", "-genkey", "-noout", "-name", "prime256v1", "-out", "ec.key")
        token = secrets.token_hex()
        (site.home / "users.csv").write_text(f"{token},admin,admin,system:masters\n")
        self.ca = str(site.home / "api/apiserver.crt")
        cluster = {"server": f"https://{API}", "certificate-authority": self.ca}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (site.directory(".kube") / "config").write_text(json.dumps(config))
        site.network.start("etcd", "etcd", "--unsafe-no-fsync")
        self.start_api("rsa.key")
        site.network.start(
            *("controllers", "kube-controller-manager", "--kubeconfig=.kube/config"),
            *("--leader-elect=false", "--secure-port=0", f"--controllers={controllers}"),
            *(f"--root-ca-file={self.ca}", "--horizontal-pod-autoscaler-sync-period=2s"),
        )

    def start_api(self, *keys, issuers=(ISSUER,)):
        """Signs tokens with the first key and issuer, and accepts all."""
        self.api = self.site.network.start(
            *("api", "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--cert-dir=api"),
            *(f"--bind-address={API}", f"--advertise-address={API}", "--secure-port=443"),
            *("--token-auth-file=users.csv", "--authorization-mode=RBAC", "--watch-cache=false"),
            "--service-cluster-ip-range=10.96.0.0/16",
            *(f"--service-account-issuer={issuer}" for issuer in issuers),
            f"--service-account-signing-key-file={keys[0]}",
            *(f"--service-account-key-file={key}" for key in keys),
        )
        eventually(lambda: self.kubectl("get", "--raw=/readyz", code=None) == "ok", 180)

    def stop_api(self):
        self.api.kill()
        self.api.wait()

    def kubectl(self, *args, **options):
        return self.site.run("kubectl", *args, **options).stdout


class Release:
    """A Helm release in a namespace that enforces the restricted Pod Security Standard."""

    def __init__(self, kubernetes, namespace):
        self.kubernetes, self.site, self.namespace = kubernetes, kubernetes.site, namespace
        self.name = "trine"
        self.kubectl("create", "namespace", namespace, code=None)
        label = "pod-security.kubernetes.io/enforce=restricted"
        self.kubectl("label", "namespace", namespace, label)

    def kubectl(self, *args, **options):
        return self.kubernetes.kubectl("-n", self.namespace, *args, **options)

    def get(self, *args):
        return json.loads(self.kubectl("get", "-ojson", *args))["items"]

    def helm(self, action, *args, chart=CHART, **options):
        command = ("helm", "-n", self.namespace, action, self.name, chart, *args)
        return self.site.run(*command, **options).stdout

    def apply(self, *args: str, chart: Path = CHART) -> None:
        """Deploys as GitOps tools do: no hooks, no `lookup` and no record of a release."""
        self.kubectl("apply", "-f-", input=self.helm("template", *args, chart=chart))

    def token(self, account, *flags):
        return self.kubectl("create", "token", account, *flags).strip()

    def pods(self, count):
        """Waits until the controllers have made `count` pods."""
        pods = eventually(lambda: len(found := self.get("pods")) == count and found)
        services = self.get("services")
        return [Pod(self, pod, services) for pod in pods]


class Pod:
    def __init__(self, release, pod, services):
        self.release, self.site, self.spec = release, release.site, pod["spec"]
        self.name, self.labels = pod["metadata"]["name"], pod["metadata"]["labels"]
        # In place of kube-proxy and DNS, the first pod of a Service takes its address.
        address = None
        for service in services:
            if service["spec"]["selector"].items() <= self.labels.items():
                address = service["spec"]["clusterIP"]
                self.site.add_name(
                    f"{service['metadata']['name']}.{release.namespace}.svc", address
                )
                services.remove(service)
                break
        self.network = self.site.attach(address)
        self.volumes = {it["name"]: self.directory(it) for it in self.spec["volumes"]}
        self.shared_memory = self.site.directory(release.namespace, f"{self.name}-shm")
        self.shared_memory.chmod(0o1777)
        self.main = self.container(self.spec["containers"][0])

    def directory(self, volume):
        claim = volume.get("persistentVolumeClaim", {}).get("claimName")
        path = self.site.directory(self.release.namespace, claim or f"{self.name}-{volume['name']}")
        os.chown(path, 0, self.spec["securityContext"].get("fsGroup", 0))
        path.chmod(0o2777 if "emptyDir" in volume else 0o2775)
        return path

    def user(self, spec):
        """The ids that the kubelet gives a container of Trine's image."""
        context = self.spec["securityContext"] | spec.get("securityContext", {})
        user, group = IMAGE_USER.split(":")
        if "runAsUser" in context:
            user, group = context["runAsUser"], 0
        assert int(user) or not context.get("runAsNonRoot"), "runAsUser breaks non-root policy"
        return f"{user}:{context.get('runAsGroup', group)}"

    def value(self, variable):
        if "value" in variable:
            return variable["value"]
        fields = {"status.podIP": self.network.address, "status.hostIP": "192.0.2.1"}
        return fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]

    def container(self, spec):
        return Container(
            f"{self.name}-{spec['name']}",
            self.network,
            [it.replace("$$", "$") for it in spec.get("command", ["trine"]) + spec.get("args", [])],
            user=self.user(spec),
            env={it["name"]: self.value(it) for it in spec.get("env", [])},
            mounts=[(self.shared_memory, "/dev/shm", False)]
            + [
                (self.volumes[it["name"]], it["mountPath"], it.get("readOnly"))
                for it in spec.get("volumeMounts", [])
            ],
        )

    def sync_volumes(self):
        stored = self.release.get("secrets,configmaps")
        stored = {(it["kind"], it["metadata"]["name"]): it["data"] for it in stored}
        for volume in self.spec["volumes"]:
            if body := volume.get("projected") or volume.get("secret") or volume.get("configMap"):
                for source in body.get("sources", [volume]):
                    for path, data in self.files(source, stored).items():
                        self.write(volume["name"], path, data, body["defaultMode"])
        return self

    def files(self, source, stored):
        if body := source.get("serviceAccountToken"):
            token = self.release.token(
                self.spec["serviceAccountName"],
                *("--bound-object-kind=Pod", f"--bound-object-name={self.name}"),
                f"--duration={body['expirationSeconds']}s",
                *([f"--audience={body['audience']}"] if "audience" in body else []),
            )
            return {body["path"]: token.encode()}
        if body := source.get("secret"):
            data, decode = (
                stored["Secret", body.get("name") or body["secretName"]],
                base64.b64decode,
            )
        else:
            body = source["configMap"]
            data, decode = stored["ConfigMap", body["name"]], str.encode
        items = body.get("items", [{"key": key, "path": key} for key in data])
        return {item["path"]: decode(data[item["key"]]) for item in items}

    def write(self, volume, path, data, mode=0o440):
        file, staged = self.volumes[volume] / path, self.volumes[volume] / "..staged"
        file.parent.mkdir(exist_ok=True)
        staged.write_bytes(data)
        staged.chmod(mode)
        staged.replace(file)

    def start(self):
        self.sync_volumes()
        self.sidecars = []
        for spec in self.spec.get("initContainers", []):
            assert spec["restartPolicy"] == "Always"
            self.sidecars.append(self.container(spec).start())
            self.wait_for("startupProbe", spec)
        self.main.start()
        return self

    def stop(self):
        for container in (self.main, *self.sidecars):
            container.stop()

    def wait_for(self, probe, spec=None):
        spec = spec or self.spec["containers"][0]
        if http := spec[probe].get("httpGet"):
            port = next(it["containerPort"] for it in spec["ports"] if it["name"] == http["port"])
            url = f"{http['scheme'].lower()}://{self.network.address}:{port}{http['path']}"
            # The kubelet does not verify a certificate either.
            run, command = self.site.run, ["curl", "-kfsm5", url]
        else:
            run, command = self.container(spec).exec, spec[probe]["exec"]["command"]
        try:
            eventually(lambda: run(*command, code=None).returncode == 0)
        except AssertionError as error:
            log = self.container(spec).log()[-3000:]
            raise AssertionError(f"{probe} of {self.name} fails:\n{log}") from error
