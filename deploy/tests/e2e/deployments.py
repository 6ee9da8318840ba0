"""Trine, deployed as docs/operate/kubernetes.md and compose.md describe."""

import json
import os
import re
import shutil

from containers import DEPLOY, Container
from control_plane import Release

APPLICATION = "--set=applications.cad.args={run,cad,--wait=1m,--ttl=20s,--,sleep,infinity}"
IMAGE_USER = re.search(r"^USER (.+)", (DEPLOY / "docker/Dockerfile").read_text(), re.MULTILINE)[1]


def create_secrets(site, *args, **options):
    script = DEPLOY / "helm/create-secrets"
    return site.run(script, "--vendor-root=vendor/vendor.root", *args, **options)


class Chart(Release):
    def __init__(self, kubernetes):
        create_secrets(kubernetes.site, "-n", "licensing")
        super().__init__(kubernetes, "licensing")
        self.install()
        self.site.license(self.trine)
        self.app.start()

    def install(self, *args):
        self.helm("install", APPLICATION, *args)
        self.find_pods()
        # The Job starts first and has to wait.
        for pod in (self.bootstrap, self.console, *self.balancers, *self.nodes):
            pod.start()
        assert self.bootstrap.main.process.wait(180) == 0
        for pod in self.nodes + self.balancers:
            for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
                pod.wait_for(probe)

    def stop(self) -> None:
        for pod in (self.app, self.bootstrap, self.console, *self.balancers, *self.nodes):
            pod.stop()

    def find_pods(self):
        # The ninth is the rollout pod, which test_scheduling.py runs.
        self.all = self.pods(9)
        self.nodes, self.balancers, [self.console], [self.bootstrap], [self.app] = (
            [pod for pod in self.all if pod.labels.get("app.kubernetes.io/component") == component]
            for component in ("node", "balancer", "console", "bootstrap", None)
        )

    def trine(self, *args):
        """Like `kubectl port-forward`, connects to the loopback address inside a balancer's pod."""
        done = self.balancers[0].network.run("trine", "--json", "--context=pki/context.toml", *args)
        return json.loads(done.stdout)

    def upgrade(self, *args):
        self.helm("upgrade", APPLICATION, *args)
        for node in self.nodes:
            node.sync_volumes()

    def rest(self, token, path="products", node=1):
        """The status and body of a request to one node."""
        url = f"https://trine-node-{node}.licensing.svc:22450/v1/{path}"
        flags = ("-sSw%{http_code}", "--cacert", "/etc/trine/ca.pem", "--oauth2-bearer", token)
        answer = self.console.main.exec("curl", *flags, url).stdout
        return int(answer[-3:]), answer[:-3]


class Compose:
    """Runs the services that `docker compose config` reports."""

    def __init__(self, site):
        self.site = site
        env = site.env | {"VENDOR_ROOT": str(site.home / "vendor/vendor.root")}
        file = DEPLOY / "compose.yaml"
        config = site.run("docker-compose", "-f", file, "config", "--format=json", env=env)
        self.services = json.loads(config.stdout)["services"]
        self.servers = {name: self.container(name, it) for name, it in self.services.items()}
        self.setup, self.operator = self.servers.pop("setup"), self.servers.pop("operator")
        self.up()
        shutil.copytree(site.home / "volumes/operator", site.home / "operator")
        site.license(self.trine)

    def container(self, name, service):
        address = (service.get("networks", {}).get("trine") or {}).get("ipv4_address")
        return Container(
            name,
            self.site.attach(address),
            (service["entrypoint"] or ["trine"]) + (service["command"] or []),
            user=service.get("user", IMAGE_USER),
            env=service.get("environment", {}),
            mounts=[
                (self.source(it), it["target"], it.get("read_only")) for it in service["volumes"]
            ],
            capabilities=service.get("cap_add", []),
        )

    def source(self, volume):
        if volume["type"] == "bind":
            return volume["source"]
        path = self.site.directory("volumes", volume["source"])
        # A new volume takes the owner of the image's directory.
        if volume["target"] == "/var/lib/trine/node":
            os.chown(path, *map(int, IMAGE_USER.split(":")))
        return path

    def up(self):
        self.setup.complete()
        for server in self.servers.values():
            server.start()
        self.operator.complete()

    def down(self):
        for server in self.servers.values():
            server.stop()

    def trine(self, *args):
        network = self.servers["balancer-1"].network
        return json.loads(
            network.run("trine", "--json", "--context=operator/context.toml", *args).stdout
        )
