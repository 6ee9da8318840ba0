"""Runs the shell blocks of the manual's pages as they are written."""

from machines import NET, reboot
from sites import SOURCE, VIRTUAL_IP, block, new_site, package

from conftest import eventually


def step(words):
    return block("operate/manual-install.md", words)


def copy(source, path, target, to=None, mode=644):
    target.write(to or path, source.read(path), mode)


def edited(operator, example, changes):
    text = operator.text(f"zcat -f /usr/share/doc/trine/deploy/{example}*")
    for old, new in changes.items():
        assert old in text, old
        text = text.replace(old, new)
    return text


def from_source(site, numbers):
    """Hosts without the package, but with a built source tree."""
    binary = site.operator.read("/usr/bin/trine")
    site.layers = site.layers[1:]
    hosts = site.boot(**numbers)
    for host in hosts:
        host.write("target/release/trine", binary, 755)
        for file in [*SOURCE.glob("deploy/systemd/*"), SOURCE / "deploy/sysctl.conf"]:
            host.write(file.relative_to(SOURCE), file.read_bytes())
        host.run(step("cp target/release/trine"))
    return hosts


def start_node(operator, host, number):
    changes = {"\nid = 1\n\n": f"\nid = {number}\n\n", "10.0.0.11:22452": f"{host.address}:22452"}
    host.write(
        "/etc/trine/node.toml", edited(operator, "node.example.toml", changes | {"10.0.0": NET})
    )
    copy(operator, "pki/ca.pem", host, "/etc/trine/tls/ca.pem")
    copy(operator, f"pki/node-{number}.pem", host, "/etc/trine/tls/node.pem")
    copy(operator, f"pki/node-{number}.key", host, "/etc/trine/tls/node.key")
    copy(operator, "vendor.root", host, "/etc/trine/trust/vendor.root")
    host.run(step("enable --now trine-node"))
    host.run(step("trine node enroll").replace("node-N", f"node-{number}"))
    copy(host, f"/tmp/node-{number}.enroll", operator, f"node-{number}.enroll")


def start_balancer(operator, host, peer):
    changes = {"127.0.0.1:22450": "0.0.0.0:22450", "127.0.0.2": host.address}
    for number, port in enumerate((2246, 2247, 2248), 11):
        changes |= {f"127.0.0.1:{port}{n}": f"{NET}.{number}:2245{n}" for n in (0, 2)}
    config = edited(operator, "balancer.example.toml", changes)
    host.write("/etc/trine/balancer.toml", config)
    host.run(step("enable --now trine-balancer"))
    config += f"""
        [keepalived]
        virtual_ip = "{VIRTUAL_IP}/24"
        interface = "eth0"
        router = 51
        address = "{host.address}"
        peer = "{peer.address}"
    """
    host.write("/etc/trine/balancer.toml", config)
    host.run(step("keepalived-config"))


def test_the_manual_installation_and_the_agent():
    with new_site() as site:
        operator, [desk] = site.operator, site.boot(ws7=50)
        hosts = from_source(site, {"n1": 11, "n2": 12, "n3": 13, "b1": 21, "b2": 22})
        nodes, site.balancers = hosts[:3], hosts[3:]
        names = [f"{host.address} node{n}.example.com" for n, host in enumerate(nodes, 1)]
        names = "\n".join([*names, f"{VIRTUAL_IP} licenses.example.com\n"]).encode()
        for host in (operator, desk):
            host.run("cat >>/etc/hosts", stdin=names)

        operator.run(step("trine pki init"))
        for number, host in enumerate(nodes, 1):
            start_node(operator, host, number)
        operator.run(step("trine pki enroll"))
        for number, host in enumerate(nodes, 1):
            copy(operator, f"pki/node-{number}.container.pem", host, "/etc/trine/tls/container.pem")
        operator.run(step("trine cluster init"))
        start_balancer(operator, *site.balancers)
        start_balancer(operator, *reversed(site.balancers))

        operator.write(
            "cluster/context.toml",
            'hosts = ["licenses.example.com"]\nca = "../pki/ca.pem"\n[operator]\n'
            'cert = "../pki/operator-alice.pem"\nkey = "../pki/operator-alice.key"\n',
        )
        site.await_findings([("LICENSE_NONE", "cluster")])
        site.license(operator, "--context cluster/context.toml")

        issue = block("integrate/agent.md", "trine token issue")
        operator.run(f"export TRINE_CONTEXT=cluster/context.toml\n{issue}")
        copy(operator, "agent.token", desk)
        copy(operator, "pki/ca.pem", desk, "ca.pem")
        desk.run(block("integrate/agent.md", "TRINE_TOKEN_FILE"))
        seat = "sudo -u nobody env TRINE_HOST=%s trine run cad -- true"
        eventually(lambda: desk.succeeds(seat % "localhost"))
        reboot([*hosts, desk])
        eventually(lambda: desk.succeeds(seat % "unix:/run/trine-agent/agent.sock"))
        site.await_findings([])


def test_the_agent_service_shares_a_node_locked_seat_with_other_programs():
    with new_site() as site:
        operator, [desk] = site.operator, site.boot(ws7=50)
        copy(operator, "vendor.root", desk)
        desk.run("trine local request --all-users --vendor-root vendor.root -o cad.request")
        copy(desk, "cad.request", operator)
        terms = "--product cad --seats 1 --hosting machine"
        operator.run(f"trine vendor issue --dir vendor {terms} --request cad.request -o license")
        copy(operator, "license", desk)
        desk.run("trine local install --all-users license")
        desk.run("mkdir -p /etc/trine\ntouch /etc/trine/agent.env\nsystemctl enable trine-agent")
        reboot([desk])
        # Without its own licenses, this program can get a seat only from the agent.
        agent = "TRINE_LOCAL_DIR=/nonexistent TRINE_HOST=unix:/run/trine-agent/agent.sock"
        through_agent = f"env {agent} trine run cad -- true"
        eventually(lambda: desk.succeeds(f"sudo -u nobody {through_agent}"))
        refused = desk.run(f"sudo -u nobody trine run cad -- {through_agent}", code=None)
        assert b"1 of 1 seats in use" in refused.stderr


def test_removing_the_package_stops_its_services_and_keeps_the_data():
    with new_site() as site:
        [host] = site.boot(server=11)
        host.run("systemctl enable --now trine-server")
        eventually(lambda: host.succeeds("trine cluster status"))
        cluster = host.trine("cluster status")["cluster"]["id"]
        host.run("dpkg --purge trine")
        assert not host.succeeds("pgrep -x trine")
        host.write("/run/trine.deb", package().read_bytes())
        host.run("dpkg -i /run/trine.deb; systemctl enable --now trine-server")
        eventually(lambda: host.succeeds("trine cluster status"))
        assert host.trine("cluster status")["cluster"]["id"] == cluster
