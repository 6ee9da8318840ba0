"""Where the chart's pods go and when they restart, with a real scheduler and simulated workers."""

import json
import shutil
from contextlib import contextmanager

import pytest
import yaml
from containers import DEPLOY, new_site
from control_plane import RELEASES, Pod, released_chart
from simulated_workers import (
    CRASHING,
    HOST,
    READY,
    UNREADY,
    ZONE,
    Workers,
    component,
    nodes_of,
    state_of,
)
from test_chart import BACKUP

from conftest import eventually

THREE_ZONES = "aaabbbccc"
DONE = "all nodes are up to date and ready"
# The simulated pods run no nodes. This answers for them, from the file `answers` beside it.
MAY_STOP = """#!/bin/sh
[ "$1 $2" = 'cluster may-stop' ] || exit 2
! grep -x "node-$3 may not stop now" "$(dirname "$0")/answers"
"""
# Runs the command of `kubectl exec TARGET -- COMMAND` here.
KUBECTL = """#!/bin/sh
[ "$3" = exec ] || exec {} "$@"
shift 5 && exec "$@"
"""
BACKUP_CLAIM = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: backups
spec:
  storageClassName: {}
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Gi
"""


@pytest.fixture(scope="module")
def workers():
    with new_site() as site:
        yield Workers(site)


def installed(workers, zones, *values, **options):
    pool = workers.add_pool(zones)
    pool.helm("install", *values, **options)
    pool.settle()
    return pool


def uids(pods):
    return {name: pod["metadata"]["uid"] for name, pod in pods.items()}


def volumes(pool):
    return {it["metadata"]["uid"]: it["spec"]["volumeName"] for it in pool.get("pvc")}


def image(pod):
    return pod["spec"]["containers"][0]["image"]


def node_id(pod):
    return pod["metadata"]["labels"].get("trine.example/node")


class TestPlacement:
    @pytest.mark.parametrize("attempt", range(10))
    def test_three_zones_get_a_node_each(self, workers, attempt):
        pool = installed(workers, THREE_ZONES)
        assert pool.zones("node") == "abc"
        assert len(set(pool.zones("balancer"))) == 2

    @pytest.mark.parametrize(
        ("machines", "zones"), [("---", "-"), ("aaa", "a"), ("aaab", "ab"), ("--a", "-a")]
    )
    def test_fewer_zones_suffice(self, workers, machines, zones):
        pool = installed(workers, machines)
        assert set(pool.zones("node")) == set(zones)
        assert len({it["spec"]["nodeName"] for it in pool.settle().values()}) == 3

    def test_balancers_stay_apart_through_upgrades(self, workers):
        pool = installed(workers, "aaabb")
        for tag in range(4):
            pool.helm("upgrade", f"--set-string=image.tag={tag}")
            pool.settle()
            assert pool.zones("balancer") == "ab"

    def test_a_new_node_takes_the_zone_of_the_one_it_replaces(self, workers):
        pool = installed(workers, THREE_ZONES)
        nodes = pool.settle()
        old = next(it for it in nodes if workers.zones[nodes[it]["spec"]["nodeName"]] == "c")
        ids = sorted({*"1234"} - {old})
        # Without pruning, the old node still runs when the new one is placed.
        pool.apply(f"--set=node.ids={{{','.join(ids)}}}")
        assert workers.zones[pool.settle("1234")["4"]["spec"]["nodeName"]] == "c"

    def test_a_lost_zone_leaves_a_quorum_and_its_node_can_be_replaced(self, workers):
        pool = installed(workers, THREE_ZONES)
        nodes = pool.settle()
        left = [it for it in nodes if workers.zones[nodes[it]["spec"]["nodeName"]] != "a"]
        assert "a" in pool.zones("balancer")
        pool.lose_zone("a")
        pool.settle(left)
        assert pool.zones("node") == pool.zones("balancer") == "bc"
        pool.helm("upgrade", f"--set=node.ids={{{','.join(left)},4}}")
        pool.settle([*left, "4"])
        assert pool.zones("node") in ("bbc", "bcc")

    def test_a_strict_constraint_waits_for_the_third_zone(self, workers):
        pool = workers.add_pool("aabb")
        strict = {"topologyKey": ZONE, "maxSkew": 1, "minDomains": 3}
        strict["whenUnsatisfiable"] = "DoNotSchedule"
        pool.helm("install", f"--set-json=node.topologySpreadConstraints={json.dumps([strict])}")
        eventually(lambda: "spread constraints" in json.dumps(pool.get("pods")))
        eventually(lambda: pool.zones("node") == "ab")

    def test_affinity_and_priority_add_to_the_charts_rules(self, workers):
        workers.kubectl("create", "priorityclass", "licensing", "--value=1000")
        required = "requiredDuringSchedulingIgnoredDuringExecution"
        outside_a = {"matchExpressions": [{"key": ZONE, "operator": "NotIn", "values": ["a"]}]}
        noisy = {"topologyKey": HOST, "labelSelector": {"matchLabels": {"noisy": "true"}}}
        affinity = {
            "nodeAffinity": {required: {"nodeSelectorTerms": [outside_a]}},
            "podAntiAffinity": {required: [noisy]},
        }
        values = "--set=priorityClassName=licensing,applications.cad.replicas=1"
        pool = installed(
            workers, THREE_ZONES, values, f"--set-json=affinity={json.dumps(affinity)}"
        )
        assert set(pool.zones("node")) == set(pool.zones("balancer")) == {"b", "c"}
        for pod in pool.settle().values():
            assert len(pod["spec"]["affinity"]["podAntiAffinity"][required]) == 2
        for pod in pool.get("pods"):
            is_trine = pod["metadata"]["labels"]["app.kubernetes.io/name"] == "trine"
            assert pod["spec"]["priority"] == (1000 if is_trine else 0)


def stand_ins(pool):
    """A directory with programs that stand in for `trine` and `kubectl exec`."""
    directory = pool.site.directory(pool.namespace, "stand-ins")
    if not (directory / "answers").exists():
        (directory / "answers").touch()
        for name, text in {"trine": MAY_STOP, "kubectl": KUBECTL}.items():
            (directory / name).write_text(text.format(shutil.which("kubectl")))
            (directory / name).chmod(0o755)
    return directory


def restart_nodes(pool):
    path = f"PATH={stand_ins(pool)}:{pool.site.env['PATH']}"
    script = DEPLOY / "helm/restart-nodes"
    return pool.site.network.start("restart", "env", path, script, pool.namespace)


@contextmanager
def rollout(pool):
    """Runs the current rollout pod's script with its own permissions. Yields its log's reader."""
    [deployment] = pool.get("deployments", "--selector=app.kubernetes.io/component=rollout")
    args = deployment["spec"]["template"]["spec"]["containers"][0]["args"]

    def current():
        pods = component(pool.sync(), "rollout")
        return [it for it in pods if it["spec"]["containers"][0]["args"] == args and state_of(it)]

    pool.kubectl("create", "secret", "generic", "trine-console", "--from-literal=a=b", code=None)
    manifest = eventually(current, 180)[0]
    manifest["spec"]["containers"][0]["env"].append({"name": "PATH", "value": "/dev/shm:/usr/bin"})
    pod = Pod(pool, manifest, [])
    for name in ("trine", "answers"):
        (pod.shared_memory / name).unlink(missing_ok=True)
        (pod.shared_memory / name).hardlink_to(stand_ins(pool) / name)
    pod.start()
    try:
        yield pod.main.log
        if DONE in pod.main.log():
            pod.wait_for("startupProbe")
    finally:
        pod.stop()


def one_at_a_time(pool, is_done):
    """Plays the kubelets until `is_done`, and checks that two nodes stay ready."""

    def step():
        states = [state_of(it) for it in nodes_of(pool.sync()).values()]
        assert states.count(READY) >= 2, states
        return is_done()

    eventually(step, 300)


def roll(pool):
    with rollout(pool) as log:
        one_at_a_time(pool, lambda: DONE in log())
    return pool.settle()


class TestRollout:
    @pytest.mark.parametrize("version", RELEASES)
    def test_a_released_chart_upgrades_in_place(self, workers, tmp_path, version):
        pool = installed(workers, "abc", chart=released_chart(tmp_path, version))
        before = volumes(pool)
        pool.helm("upgrade", "--reuse-values", "--set=image.tag=next")
        assert {image(it) for it in roll(pool).values()} == {"trine:next"}
        assert volumes(pool) == before

    def test_applied_manifests_roll_forward_and_back(self, workers):
        pool = workers.add_pool("abc")
        pool.apply("--set=image.tag=old")
        first = uids(pool.settle())
        assert uids(roll(pool)) == first
        for tag in ("new", "old"):
            pool.apply(f"--set=image.tag={tag}")
            assert {image(it) for it in roll(pool).values()} == {f"trine:{tag}"}

    @pytest.mark.parametrize("fault", [CRASHING, UNREADY])
    def test_a_bad_upgrade_stops_at_one_node_and_a_rollback_repairs_it(self, workers, fault):
        pool = installed(workers, "abc")
        before = uids(pool.settle())
        pool.state = lambda pod: fault if node_id(pod) and image(pod) == "trine:bad" else READY
        pool.helm("upgrade", "--set=image.tag=bad")
        with rollout(pool) as log:
            one_at_a_time(pool, lambda: "ready: trine-node-1\n" in log())
            pool.settle()
        pool.site.run("helm", "-n", pool.namespace, "rollback", "trine")
        after = uids(roll(pool))
        assert [it for it in "123" if before[it] != after[it]] == ["1"]

    def test_a_restarting_node_does_not_get_a_revision_that_fails(self, workers):
        pool = installed(workers, "abc")
        before = uids(pool.settle())
        pool.state = lambda pod: CRASHING if node_id(pod) and image(pod) == "trine:bad" else READY
        pool.helm("upgrade", "--set=image.tag=bad")
        with rollout(pool) as log:
            one_at_a_time(pool, lambda: "ready: trine-node-1\n" in log())
            pool.state = lambda pod: CRASHING if node_id(pod) in ("1", "2") else READY
            eventually(lambda: pool.sync() and "ready: trine-node-1 trine-node-2\n" in log(), 60)
        assert uids(pool.settle())["2"] == before["2"]

    def test_hosted_seats_do_not_remove_a_releases_nodes(self, workers):
        pool = installed(workers, "abc")
        with pytest.raises(AssertionError, match="would remove this release's nodes"):
            pool.helm("upgrade", "--set=external.signInSecret=sign-in")

    @pytest.mark.parametrize(
        "sidecars", [(), ("istio-proxy", "vault-agent")], ids=["alone", "mesh"]
    )
    def test_an_upgrade_repairs_three_crashing_nodes(self, workers, sidecars):
        pool = workers.add_pool("abc")
        pool.sidecars = dict.fromkeys(sidecars, True)
        pool.state = lambda pod: CRASHING if node_id(pod) and image(pod) == "trine:bad" else READY
        pool.helm("install", "--set=image.tag=bad")
        pool.settle()
        pool.helm("upgrade", "--set=image.tag=good")
        with rollout(pool) as log:
            eventually(lambda: pool.sync() and DONE in log(), 300)

    @pytest.mark.parametrize(
        "sidecars", [(), ("istio-proxy", "vault-agent")], ids=["alone", "mesh"]
    )
    def test_no_serving_node_restarts_while_another_is_down(self, workers, sidecars):
        pool = workers.add_pool("abc")
        pool.sidecars = dict.fromkeys(sidecars, False)
        pool.helm("install")
        pool.state = lambda pod: UNREADY if node_id(pod) == "3" else READY
        before = uids(pool.settle())
        pool.helm("upgrade", "--set=image.tag=next")
        with rollout(pool) as log:
            one_at_a_time(pool, lambda: "ready: trine-node-3\n" in log())
            after = uids(pool.settle())
            assert [it for it in "123" if before[it] != after[it]] == ["3"]
            pool.state = lambda pod: READY
            one_at_a_time(pool, lambda: DONE in log())

    def test_a_ready_node_restarts_only_once_it_may_stop(self, workers):
        pool = installed(workers, "abc")
        before, answers = uids(pool.settle()), stand_ins(pool) / "answers"
        answers.write_text("node-1 may not stop now\n")
        script = restart_nodes(pool)
        pool.helm("upgrade", "--set=image.tag=next")
        with rollout(pool) as log:
            one_at_a_time(pool, lambda: log().endswith("now\n") and "ing trine-node-3" in log())
            assert uids(pool.settle())["1"] == before["1"] and DONE not in log()
            answers.write_text("")
            one_at_a_time(pool, lambda: DONE in log() and script.poll() is not None)
        assert script.returncode == 0

    def test_a_replacement_restarts_no_other_node(self, workers):
        pool = installed(workers, "abc")
        before = uids(pool.settle())
        pool.helm("upgrade", "--set=node.ids={1,2,4},node.activationId=7")
        pool.settle("124")
        with rollout(pool) as log:
            one_at_a_time(pool, lambda: DONE in log())
        after = uids(pool.settle("124"))
        assert [before[it] for it in "12"] == [after[it] for it in "12"]

    def test_restart_nodes_can_run_during_a_rollout(self, workers):
        pool = installed(workers, "abc")
        pool.helm("upgrade", "--set=image.tag=next")
        with rollout(pool) as log:
            script = restart_nodes(pool)
            one_at_a_time(pool, lambda: DONE in log() and script.poll() is not None)
        assert script.returncode == 0

    def test_restart_nodes_does_the_work_without_a_rollout_pod(self, workers):
        pool = installed(workers, "abc", "--set=rollout.enabled=false")
        pool.helm("upgrade", "--set=rollout.enabled=false,image.tag=next")
        assert not pool.get("roles")
        script = restart_nodes(pool)
        one_at_a_time(pool, lambda: script.poll() is not None)
        assert script.returncode == 0
        assert {image(it) for it in pool.settle().values()} == {"trine:next"}


def test_a_drain_ends_without_a_quorum(workers):
    pool = workers.add_pool("abc")
    pool.state = lambda pod: UNREADY
    pool.helm("install")
    pool.settle()
    machine = component(pool.get("pods"), "balancer")[0]["spec"]["nodeName"]
    drain = pool.site.network.start("drain", "kubectl", "drain", machine)
    eventually(lambda: pool.sync() and drain.poll() is not None, 120)
    assert drain.returncode == 0


@pytest.mark.parametrize("name", ["rollout", "console", "bootstrap", "backup"])
def test_a_plain_drain_moves_trines_pods(workers, name):
    pool = installed(workers, "abc", BACKUP)
    pool.kubectl("create", "-f-", input=BACKUP_CLAIM.format(pool.namespace))
    pool.kubectl("create", "job", "backup", "--from=cronjob/trine-backup")
    [pod] = eventually(lambda: [it for it in component(pool.sync(), name) if state_of(it)])
    drain = pool.site.network.start("drain", "kubectl", "drain", pod["spec"]["nodeName"])
    eventually(lambda: pool.sync() and drain.poll() is not None, 120)
    assert drain.returncode == 0
    assert pod["metadata"]["uid"] not in [it["metadata"]["uid"] for it in pool.get("pods")]


@pytest.mark.parametrize("tool", ["helm", "client-side helm", "kubectl"])
def test_an_upgrade_adds_the_claim_templates_type(workers, tmp_path, tool):
    pool = workers.add_pool("abc")

    def deploy(**options):
        if tool == "kubectl":
            return pool.apply(**options)
        flag = f"--server-side={str(tool == 'helm').lower()}"
        return pool.helm("upgrade", "--install", flag, **options)

    deploy(chart=released_chart(tmp_path, "0.1.4"))
    before = uids(pool.settle()), volumes(pool)
    deploy()
    assert (uids(pool.settle()), volumes(pool)) == before
    rendered = yaml.safe_load_all(pool.helm("template"))
    sets = [it for it in rendered if it["kind"] == "StatefulSet"] + pool.get("statefulsets")
    claims = [it["spec"]["volumeClaimTemplates"][0] for it in sets]
    types = [(it.get("apiVersion"), it.get("kind")) for it in claims]
    assert types == [("v1", "PersistentVolumeClaim")] * 6


def inject(pool, owner, field):
    """Puts a container first in a pod template, as `istioctl kube-inject` may."""
    context = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    proxy = {"name": "istio-proxy", "image": "proxy", "securityContext": context}
    pool.kubectl(
        "patch", owner, "-p", json.dumps({"spec": {"template": {"spec": {field: [proxy]}}}})
    )


@pytest.mark.parametrize("name", ["console", "rollout"])
def test_kubectl_chooses_trines_container_beside_an_injected_one(workers, name):
    pool = installed(workers, "abc")
    inject(pool, f"deploy/trine-{name}", "containers")

    def first_containers():
        return [it["spec"]["containers"][0]["name"] for it in component(pool.sync(), name)]

    eventually(lambda: first_containers() == ["istio-proxy"])
    # No kubelet answers, but the request names the container.
    command = ("kubectl", "-n", pool.namespace, "-v=6", "logs", f"deploy/trine-{name}")
    assert f"/log?container={name}" in pool.site.run(*command, code=None).stderr


class TestRestoreBesideInjectedContainers:
    """Runs the script on the real API server. Stand-ins replace Trine and the kubelet's streams."""

    def start(self, pool):
        home = pool.site.directory(f"{pool.namespace}-restore")
        (home / "context.toml").touch()
        scripts = {
            "trine": 'while (($#)); do [ "$1" != --unpack ] || mkdir "$2"; shift; done',
            "kubectl": f"""case $3 in
                attach) echo "$6" >>{home}/attached ;;
                port-forward) echo 'Forwarding from 127.0.0.1:1 -> 22450' && exec sleep 600 ;;
                *) exec {shutil.which("kubectl")} "$@" ;;
            esac""",
        }
        for name, text in scripts.items():
            (home / name).write_text(f"#!/bin/bash\n{text}\n")
            (home / name).chmod(0o755)
        self.attached = home / "attached"
        self.attached.touch()
        self.log = pool.site.home / f"{home.name}.log"
        return pool.site.network.start(
            *(home.name, "env", f"PATH={home}:{pool.site.env['PATH']}", DEPLOY / "helm/restore"),
            *("-n", pool.namespace, "--dir", home, "--identity=key", "file"),
        )

    def test_each_node_gets_its_part(self, workers):
        pool = installed(workers, "abc", "--set=restore=true")
        running = {"running": {"startedAt": "2026-01-01T00:00:00Z"}}

        def report(pod, started):
            status = {
                "containerStatuses": [
                    {"name": "istio-proxy", "started": not started},
                    {"name": "node", "started": started},
                ],
                "initContainerStatuses": [
                    {"name": "istio-init", "state": {"terminated": {"exitCode": 0}}},
                    {"name": "restore", "state": running},
                ],
            }
            path = f"/api/v1/namespaces/{pool.namespace}/pods/{pod}/status"
            workers.request("PATCH", path, {"status": status})

        pods = [f"trine-node-{it}-0" for it in "123"]
        for pod in pods:
            report(pod, False)
        script = self.start(pool)
        for pod in pods:
            eventually(lambda pod=pod: pod in self.attached.read_text(), 30)
            report(pod, True)
        assert script.wait(60) == 0

    def test_another_init_container_is_not_taken_for_a_restore(self, workers):
        pool = installed(workers, "abc")
        for number in "123":
            inject(pool, f"statefulset/trine-node-{number}", "initContainers")
        assert self.start(pool).wait(60) == 2
        assert "is not installed with restore=true" in self.log.read_text()


def test_volumes_grow_without_a_restart(workers):
    pool = installed(workers, "abc")
    before = uids(pool.settle()), volumes(pool)
    claims = (f"data-trine-node-{it}-0" for it in "123")
    pool.kubectl(
        "patch", "pvc", *claims, '-p={"spec":{"resources":{"requests":{"storage":"20Gi"}}}}'
    )
    pool.kubectl(
        "delete", "statefulset", "-l", "app.kubernetes.io/instance=trine", "--cascade=orphan"
    )
    pool.helm("upgrade", "--reset-then-reuse-values", "--set=node.storage.size=20Gi")
    assert (uids(roll(pool)), volumes(pool)) == before
    assert {it["spec"]["resources"]["requests"]["storage"] for it in pool.get("pvc")} == {"20Gi"}
    assert all(it["metadata"]["ownerReferences"] for it in pool.settle().values())
