"""Checks of the Helm chart that need no API server."""

import shutil
import subprocess

import pytest
import tomllib
import yaml
from control_plane import CHART, RELEASES, released_chart

RECIPIENT = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"
BACKUP = f"--set=backup.claimName=backups,backup.recipients={{{RECIPIENT}}}"
APPLICATION = "--set=applications.cad.image=cad:4"


def render(*flags, chart=CHART):
    """The manifests by kind and name."""
    text = subprocess.check_output(["helm", "template", "trine", chart, *flags], text=True)
    return {(it["kind"], it["metadata"]["name"]): it for it in yaml.safe_load_all(text) if it}


def pods(*flags, **options):
    """The pod templates by the name of their owner."""
    found = {}
    for (_, name), manifest in render(*flags, **options).items():
        spec = manifest.get("spec", {})
        if template := spec.get("jobTemplate", manifest).get("spec", {}).get("template"):
            found[name] = template
    return found


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("replicas=5", "replicas"),
        ("node.ids={1,2}", "minItems"),
        ("serviceAccounts.allow.cad=cad", "does not match"),
        ("agent.tokenSeconds=60", "600"),
        ("external.hosts={licenses.test}", "--set-file external.ca"),
        ("external.hosts={licenses.test},external.ca=ca.pem", "--set-file external.ca"),
        ("console.url=https://licenses.test", "console.oidc.issuer"),
        ("serviceAccounts.keysUrl=https://eks.test/id/1/keys", "needs serviceAccounts.issuer"),
        ("backup.claimName=backups", "needs backup.recipients"),
        ("backup.recipients={AGE-SECRET-KEY-1QQ}", "does not match"),
        ("applications.cad.terminationGracePeriodSeconds=-1", "terminationGracePeriodSeconds"),
        ("networkPolicy.defaultDeny=yes", "defaultDeny"),
    ],
)
def test_wrong_values_are_refused(values, message):
    command = ["helm", "template", CHART, "--set", values]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode and message in done.stderr


def test_keys_outside_the_api_server_are_fetched_without_its_token_and_ca():
    issuer = "https://eks.test/id/1"
    values = f"serviceAccounts.issuer={issuer},serviceAccounts.keysUrl={issuer}/keys"
    command = ["helm", "template", CHART, "-s", "templates/node-config.yaml", "--set", values]
    table = subprocess.check_output(command, text=True).split("[[clusters]]")[1].split("[")[0]
    assert [line.strip() for line in table.strip().splitlines()] == [
        'audience = "trine"',
        f'issuer = "{issuer}"',
        f'keys_url = "{issuer}/keys"',
    ]


def test_the_chart_passes_lint():
    subprocess.run(["helm", "lint", "--strict", CHART], check=True)


@pytest.mark.parametrize("version", RELEASES)
def test_reuse_values_gives_the_new_defaults(tmp_path, version):
    """That flag replaces the chart's values.yaml with the installed release's."""
    old = released_chart(tmp_path, version)
    chart = shutil.copytree(CHART, tmp_path / "new")
    shutil.copy(old / "values.yaml", chart)
    assert render(APPLICATION, chart=chart) == render(APPLICATION, "-f", old / "values.yaml")
    assert ("CronJob", "trine-backup") in render(BACKUP, chart=chart)


@pytest.mark.parametrize("version", RELEASES)
def test_an_upgrade_with_a_pinned_sidecar_restarts_no_application(tmp_path, version):
    old = pods(APPLICATION, chart=released_chart(tmp_path, version))
    assert pods(APPLICATION, f"--set=agent.imageTag={version}")["cad"] == old["cad"]


def test_the_sidecar_keeps_a_guaranteed_pod_so():
    [sidecar] = pods(APPLICATION)["cad"]["spec"]["initContainers"]
    requests, limits = (sidecar["resources"][it] for it in ("requests", "limits"))
    assert requests == limits and set(limits) == {"cpu", "memory"}


@pytest.mark.parametrize(
    ("values", "restarts"),
    [
        ("image.tag=next", True),
        ("node.logLevel=debug", True),
        ("node.resources.limits.memory=2Gi", True),
        ("podAnnotations.restart=now", True),
        (f"backup.recipients={{{RECIPIENT}}}", True),
        ("applications.cad.replicas=2,balancer.replicas=3,node.storage.size=20Gi", False),
        ("node.ids={1,2,4},node.activationId=7,node.storage.existingClaims.4=own", False),
    ],
)
def test_nodes_restart_only_for_their_own_settings(values, restarts):
    before, after = (pods(*it)["trine-node-1"]["metadata"] for it in ([], ["--set", values]))
    assert (before != after) == restarts


@pytest.mark.parametrize(
    ("flags", "fixed"),
    [
        ([], True),
        (["--api-versions=security.openshift.io/v1"], False),
        (["--set=openShift=true"], False),
        (["--api-versions=security.openshift.io/v1", "--set=openShift=false"], True),
    ],
)
def test_openshift_chooses_the_user(flags, fixed):
    for pod in pods(APPLICATION, BACKUP, *flags).values():
        context = pod["spec"]["securityContext"]
        assert [it in context for it in ("runAsUser", "runAsGroup", "fsGroup")] == [fixed] * 3
        assert context["runAsNonRoot"]


def test_network_policies_admit_openshifts_dns():
    for name in ("trine-node", "trine-balancer"):
        rules = render()["NetworkPolicy", name]["spec"]["egress"]
        ports = [port for rule in rules if "to" not in rule for port in rule["ports"]]
        for port in (53, 5353):
            assert {"port": port} in ports and {"port": port, "protocol": "UDP"} in ports


def test_the_nodes_sync_and_reach_portals_unless_that_is_turned_off():
    def shown(values):
        manifests = render("--set", f"networkPolicy.apiServerPorts={{6443}},{values}")
        rules = manifests["NetworkPolicy", "trine-node"]["spec"]["egress"]
        config = tomllib.loads(manifests["ConfigMap", "trine-node"]["data"]["node-1.toml"])
        return {"ports": [{"port": 443}]} in rules, config.get("sync")

    assert shown("ipv6=false") == (True, None)
    assert shown("sync.enabled=false") == (False, {"enabled": False, "send_reports": ["billed"]})
    assert shown("sync.sendReports={none}") == (True, {"enabled": True, "send_reports": ["none"]})
    proxy = "sync.env[0].name=HTTPS_PROXY,sync.env[0].value=http://proxy.test:3128"
    [node] = pods("--set", proxy)["trine-node-1"]["spec"]["containers"]
    assert {"name": "HTTPS_PROXY", "value": "http://proxy.test:3128"} in node["env"]


def test_a_restore_forms_no_cluster_and_removes_no_backup():
    manifests = render(BACKUP, "--set=restore=true")
    assert not [name for kind, name in manifests if kind == "Job"]
    assert manifests["CronJob", "trine-backup"]["spec"]["suspend"]


def test_hosted_seats_can_follow_a_cluster_elsewhere():
    flags = (APPLICATION, "--set=external.signInSecret=sign-in")
    cluster = "--set=external.hosts={licenses.test},external.ca=BEGIN CERTIFICATE"
    for more, has_host in (((), False), ((cluster,), True)):
        [pod] = pods(*flags, *more).values()
        names = {it["name"] for it in pod["spec"]["initContainers"][0]["env"]}
        assert "TRINE_SIGN_IN_DIR" in names and ("TRINE_HOST" in names) == has_host
