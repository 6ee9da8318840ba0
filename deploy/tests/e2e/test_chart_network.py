"""The chart's NetworkPolicies, as a real API server stores them, and the pods' connections."""

import itertools
import json

import pytest
from containers import new_site
from control_plane import Kubernetes, Release, parent_chart, released_chart
from network_policies import Endpoint, admits
from test_chart import APPLICATION, BACKUP

EVERYTHING = (
    APPLICATION,
    BACKUP,
    "--set=console.url=https://web.test,console.tlsSecret=web",
    "--set=console.oidc.issuer=https://id.test:9443/realms/a,console.oidc.clientId=trine",
)
INGRESS = [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "ingress"}}}]
VISITORS = f"--set-json=networkPolicy.console={json.dumps(INGRESS)}"
DENIED = "--set=networkPolicy.defaultDeny=true"
OTHERS = {
    "dns": Endpoint("kube-system", {"k8s-app": "kube-dns"}),
    "openshift-dns": Endpoint("openshift-dns"),
    "dns-cache": Endpoint(address="169.254.20.10"),
    "api": Endpoint(address="172.18.0.2"),
    "internet": Endpoint(address="203.0.113.7"),
    "server": Endpoint(address="198.51.100.1"),
    "server-v6": Endpoint(address="2001:db8::1"),
    "stranger": Endpoint("other", {"app": "database"}),
    "ingress": Endpoint("ingress"),
    "prometheus": Endpoint("monitoring"),
    "central": Endpoint("licensing", {"app.kubernetes.io/component": "balancer"}),
}
COMPONENTS = ("node", "balancer", "bootstrap", "rollout", "backup", "console", "cad")
PORTS = (53, 80, 443, 5353, 5432, 6443, 8080, 8443, 9443, 15012, *range(22450, 22455), 27000)


def tcp(source, target, *ports):
    return {(source, target, port, "TCP") for port in ports}


def dns(source):
    servers = (("dns", 53), ("openshift-dns", 5353), ("dns-cache", 53))
    return {(source, *server, protocol) for server in servers for protocol in ("TCP", "UDP")}


NEEDED = set().union(
    *map(dns, COMPONENTS),
    tcp("node", "node", 22450, 22451),
    tcp("node", "api", 443, 6443),
    tcp("balancer", "node", 22450, 22452),
    tcp("bootstrap", "node", 22450),
    tcp("backup", "node", 22450),
    tcp("rollout", "api", 443, 6443),
    tcp("rollout", "node", 22450),
    tcp("console", "node", 22450, 22452),
    tcp("console", "balancer", 22450, 22453),
    # A vendor's portal, and the identity provider.
    tcp("console", "internet", 443, 9443),
    tcp("ingress", "console", 22454),
    tcp("prometheus", "node", 22452),
    tcp("prometheus", "balancer", 22453),
    tcp("cad", "balancer", 22450),
)
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def kubernetes():
    with new_site() as site:
        yield Kubernetes(site, controllers="serviceaccount")


@pytest.fixture
def release(kubernetes):
    return Release(kubernetes, f"team-{next(NUMBERS)}")


def deny(release, *directions, selector=None):
    policy = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "deny"},
        "spec": {"podSelector": selector or {}, "policyTypes": directions},
    }
    release.kubectl("apply", "-f-", input=json.dumps(policy))


def admitted(release):
    """Every admitted connection to or from a pod of the release."""
    pods = {}
    found = release.get("deployments,statefulsets,jobs,cronjobs,networkpolicies")
    policies = [it for it in found if it["kind"] == "NetworkPolicy"]
    for owner in found:
        if template := owner["spec"].get("jobTemplate", owner)["spec"].get("template"):
            labels = template["metadata"]["labels"]
            name = labels.get("app.kubernetes.io/component", owner["metadata"]["name"])
            pods[name] = Endpoint(release.namespace, labels)
    ends = pods | OTHERS
    return {
        (source, target, port, protocol)
        for source, target, port, protocol in itertools.product(ends, ends, PORTS, ("TCP", "UDP"))
        if (source in pods or target in pods)
        and admits(policies, ends[source], ends[target], port, protocol)
    }


def besides_dns(connections, pod):
    """The pod's connections, except those to DNS ports inside the cluster's networks."""
    return {
        it
        for it in connections
        if pod in it[:2] and not (it[0] == pod and it[2] in (53, 5353) and it[1] != "internet")
    }


@pytest.mark.parametrize("tool", ["helm", "kubectl"])
def test_every_pod_works_in_a_namespace_that_denies_traffic(release, tool):
    deny(release, "Ingress", "Egress")
    if tool == "helm":
        assert "trine-agent-egress" in release.helm("install", *EVERYTHING, VISITORS)
    else:
        release.apply(*EVERYTHING, VISITORS, DENIED)
    connections = admitted(release)
    # A new kind of pod needs its connections in NEEDED.
    assert {it[0] for it in connections} - set(OTHERS) == set(COMPONENTS)
    assert NEEDED - connections == set()
    assert besides_dns(connections, "cad") == tcp("cad", "balancer", 22450)
    for name in ("bootstrap", "backup", "rollout"):
        assert not [it for it in connections if it[1] == name]
        assert not tcp(name, "stranger", 80, 5432) & connections


@pytest.mark.parametrize("directions", [(), ("Ingress",), ("Egress",), ("Ingress", "Egress")])
def test_an_upgrade_cuts_nothing_off_and_opens_only_seats_to_an_application(
    release, tmp_path, directions
):
    if directions:
        deny(release, *directions)
    release.helm("install", *EVERYTHING, chart=released_chart(tmp_path, "0.1.4"))
    before = admitted(release)
    # The rollout pod of that release did not call the nodes.
    may_stop = tcp("rollout", "node", 22450)
    assert (before | may_stop >= NEEDED) == (not directions)
    notes = release.helm("upgrade", "--reuse-values")
    after = admitted(release)
    # The site's own policy may limit the console's visitors, so the chart must not admit any.
    visits = tcp("ingress", "console", 22454) if "Ingress" in directions else set()
    assert (before | NEEDED) - after == visits
    assert ("set networkPolicy.console" in notes) == bool(visits)
    expected = tcp("cad", "balancer", 22450) if "Egress" in directions else set()
    opened = besides_dns(after - before, "cad")
    assert {it for it in opened if it[0] == "cad"} == expected
    assert "Ingress" not in directions or not [it for it in after if it[1] == "cad"]
    assert directions or after == before | may_stop


@pytest.mark.parametrize("direction", ["", "Ingress", "Egress"])
def test_applied_manifests_cut_nothing_off(release, tmp_path, direction):
    values = []
    if direction:
        deny(release, direction)
        values = [f"--set=networkPolicy.defaultDeny={direction.lower()}"]
    release.apply(*EVERYTHING, chart=released_chart(tmp_path, "0.1.4"))
    before = admitted(release)
    release.apply(*EVERYTHING, VISITORS, *values)
    assert (before | NEEDED) - admitted(release) == set()


def test_a_policy_for_other_pods_is_no_default_denial(release):
    deny(release, "Ingress", "Egress", selector={"matchLabels": {"app": "database"}})
    release.helm("install", *EVERYTHING)
    assert tcp("cad", "stranger", 5432) | tcp("backup", "stranger", 15012) <= admitted(release)


def test_an_upgrade_follows_a_denial_that_comes_and_goes(release):
    release.helm("install", *EVERYTHING)
    first = admitted(release)
    deny(release, "Ingress", "Egress")
    release.helm("upgrade", *EVERYTHING, VISITORS)
    assert NEEDED - admitted(release) == set()
    release.kubectl("delete", "networkpolicy", "deny")
    release.helm("upgrade", *EVERYTHING)
    assert admitted(release) == first


def test_disabled_policies_stay_disabled(release):
    deny(release, "Ingress", "Egress")
    release.helm("install", *EVERYTHING, "--set=networkPolicy.enabled=false")
    assert admitted(release) == set()


def test_the_consoles_visitors_and_the_keys_port_follow_the_values(release):
    deny(release, "Ingress", "Egress")
    keys = "serviceAccounts.issuer=https://id.test,serviceAccounts.keysUrl=https://id.test:9443/k"
    release.helm("install", *EVERYTHING, VISITORS, "--set", keys)
    connections = admitted(release)
    assert {it for it in connections if it[1] == "console"} == tcp("ingress", "console", 22454)
    assert tcp("node", "internet", 9443) <= connections


def external(*hosts):
    values = {"hosts": hosts, "ca": "BEGIN CERTIFICATE"}
    return f"--set-json=external={json.dumps(values)}"


@pytest.mark.parametrize(
    ("hosts", "expected"),
    [
        (["198.51.100.1"], tcp("cad", "server", 22450)),
        (["198.51.100.1:443,27000@198.51.100.1"], tcp("cad", "server", 443, 27000)),
        (["[2001:db8::1]:443", "2001:db8::1"], tcp("cad", "server-v6", 443, 22450)),
        (["trine.licensing.svc"], tcp("cad", "central", 22450)),
        (["trine.licensing.svc.cluster.local:22450"], tcp("cad", "central", 22450)),
        (["licenses.test"], {("cad", it, 22450, "TCP") for it in OTHERS}),
    ],
)
def test_an_agent_reaches_only_its_external_servers(release, hosts, expected):
    deny(release, "Ingress", "Egress")
    notes = release.helm("install", APPLICATION, external(*hosts), DENIED)
    connections = admitted(release)
    assert dns("cad") <= connections and besides_dns(connections, "cad") == expected
    assert ("open to every address" in notes) == (hosts == ["licenses.test"])


@pytest.mark.parametrize(
    "values",
    [external("licenses.test:443"), "--set=external.signInSecret=a"],
    ids=["443", "hosted"],
)
def test_https_is_opened_to_an_application_only_on_request(release, values):
    deny(release, "Ingress", "Egress")
    assert "set networkPolicy.defaultDeny" in release.helm("install", APPLICATION, values)
    assert besides_dns(admitted(release), "cad") == set()
    with pytest.raises(AssertionError, match="set networkPolicy.agentEgress"):
        release.apply(APPLICATION, values, DENIED)
    rules = [{"to": [{"ipBlock": {"cidr": "198.51.100.0/24"}}], "ports": [{"port": 443}]}]
    egress = f"--set-json=networkPolicy.agentEgress={json.dumps(rules)}"
    assert "WARNING" not in release.helm("upgrade", APPLICATION, values, egress, DENIED)
    assert besides_dns(admitted(release), "cad") == tcp("cad", "server", 443)


def test_an_agent_only_release_in_an_open_namespace_has_no_policy(release):
    release.helm("install", APPLICATION, external("licenses.test"))
    assert not release.get("networkpolicies")


def test_a_parent_charts_pod_reaches_its_servers(release, tmp_path):
    deny(release, "Ingress", "Egress")
    labels = {"trine.example/uses-licenses": "true"}
    pod = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": "a"}]}}
    own = {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": "own"},
        "spec": {"selector": {"matchLabels": labels}, "template": pod},
    }
    values = external("198.51.100.1").replace("=external", "=trine.external")
    denied = DENIED.replace("=network", "=trine.network")
    release.helm("install", values, denied, chart=parent_chart(tmp_path, json.dumps(own, indent=1)))
    assert besides_dns(admitted(release), "own") == tcp("own", "server", 22450)


def test_an_agent_only_release_needs_no_right_to_policies(release):
    resources = "deployments,serviceaccounts,configmaps,secrets"
    release.kubectl("create", "role", "deployer", "--verb=*", f"--resource={resources}")
    release.kubectl("create", "rolebinding", "deployer", "--role=deployer", "--user=pipeline")
    for action in ("install", "upgrade"):
        release.helm(action, "--kube-as-user=pipeline", APPLICATION, external("licenses.test"))
    assert len(release.get("deployments")) == 1
