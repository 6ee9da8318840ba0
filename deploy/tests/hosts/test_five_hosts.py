"""The installation of docs/operate/install.md, through reboots and stopped services."""

import io
import tarfile
import time

import pytest
from machines import reboot
from sites import VIRTUAL_IP, addresses, new_site

from conftest import eventually

ABOUT_IP = f"virtual IP {VIRTUAL_IP}"
NOTIFIER = """
trine pki issue viewer notify --dir cluster/pki
install -D -o trine-notify -t /etc/trine/notify cluster/pki/ca.pem cluster/pki/viewer-notify.*
cat >/etc/trine/notify.env <<END
TRINE_HOST=%s
TRINE_CA=/etc/trine/notify/ca.pem
TRINE_CERT=/etc/trine/notify/viewer-notify.pem
TRINE_KEY=/etc/trine/notify/viewer-notify.key
TRINE_NOTIFY_WEBHOOK=http://127.0.0.1:9/hook
TRINE_NOTIFY_EVERY=1s
TRINE_NOTIFY_START_AFTER=1s
END
systemctl enable --now trine-notify
"""


@pytest.fixture(scope="module")
def installed():
    with new_site() as site:
        site.create(site.boot(n1=11, n2=12, n3=13), site.boot(b1=21, b2=22))
        yield site


@pytest.fixture
def site(installed):
    """Every test must leave it healthy, with one holder of the virtual IP."""
    yield installed
    installed.await_health()
    assert len(installed.holders()) == 1


def backup_of(site):
    [backup] = set(site.balancers) - set(site.holders())
    return backup


def test_the_units_run_as_the_service_user(site):
    for host in site.nodes + site.balancers:
        assert host.text("systemctl --failed --no-legend") == ""
        assert set(host.text("ps -C trine -o user=").split()) - {"root"} == {"trine"}


@pytest.mark.parametrize("clean", [True, False], ids=["reboot", "power cut"])
def test_a_seat_survives_the_restart_of_every_host(site, clean):
    site.operator.run("TRINE_CREDENTIALS=cluster/app.credentials trine acquire cad --ttl 1h")
    live = site.trine("cluster status")["cluster"]["live"]
    reboot(site.nodes + site.balancers, clean)
    site.await_findings([])
    assert site.trine("cluster status")["cluster"]["live"] == live


def test_the_virtual_ip_comes_up_when_the_balancers_addresses_are_late(site):
    reboot(site.balancers, with_address=False)
    time.sleep(10)  # The fault under test.
    for host in site.balancers:
        host.add_address()
    eventually(site.holders)


def test_a_balancer_without_its_address_leaves_the_virtual_ip_alone(site):
    [master], late = site.holders(), backup_of(site)
    reboot([late], with_address=False)
    eventually(lambda: int(late.unit("keepalived", "NRestarts")) > 3)
    assert site.holders() == [master]
    site.await_seat()
    late.add_address()


def test_systemd_keeps_starting_a_node_whose_address_is_very_late(site):
    host = site.nodes[2]
    # Faster restarts stand in for a wait of many minutes.
    host.write("/etc/systemd/system/trine-node.service.d/lab.conf", "[Service]\nRestartSec=10ms\n")
    reboot([host], with_address=False)
    eventually(lambda: int(host.unit("trine-node", "NRestarts")) > 130, 300)
    host.add_address()
    host.run("rm -r /etc/systemd/system/trine-node.service.d; systemctl daemon-reload")


@pytest.mark.parametrize(
    ("unit", "code"), [("keepalived", "KEEPALIVED_DOWN"), ("trine-balancer", "BALANCER_DOWN")]
)
@pytest.mark.parametrize("role", ["master", "backup"])
def test_the_doctor_finds_a_stopped_service(site, unit, code, role):
    host = site.holders()[0] if role == "master" else backup_of(site)
    site.operator.run("trine cluster credentials bob --role viewer")
    host.run(f"systemctl stop {unit}")
    site.await_findings([(code, f"balancer {host.address}")])
    site.await_findings(
        [(code, f"balancer {host.address}")], flags="--context cluster/viewer-bob.credentials"
    )
    site.await_seat()
    host.run(f"systemctl start {unit}")


def test_the_doctor_finds_a_frozen_keepalived(site):
    host = backup_of(site)
    host.run("systemctl kill --signal=STOP keepalived")
    site.await_findings([("KEEPALIVED_DOWN", f"balancer {host.address}")])
    host.run("systemctl kill --signal=CONT keepalived")


@pytest.mark.parametrize("cause", ["blocked VRRP", "added by hand"])
def test_the_doctor_finds_two_holders(site, cause):
    [master], backup = site.holders(), backup_of(site)
    # Block both directions: a master that still hears a higher priority gives up the address.
    block = "ip neighbor %s {} dev eth0 lladdr 02:00:00:00:ff:ff"
    changes = {
        "blocked VRRP": [
            (backup, block.format(master.address)),
            (master, block.format(backup.address)),
        ],
        "added by hand": [(backup, f"ip address %s {VIRTUAL_IP}/32 dev lo")],
    }[cause]
    for host, change in changes:
        host.run(change % "replace")
    site.await_findings([("VIRTUAL_IP_DUPLICATE", ABOUT_IP)])
    for host, change in changes:
        host.run(change % "del")


def test_a_missing_virtual_ip_is_not_a_lost_quorum(site):
    for host in site.balancers:
        host.run("systemctl stop keepalived")
    stopped = [("KEEPALIVED_DOWN", f"balancer {host.address}") for host in site.balancers]
    closed = ("DOOR_CLOSED", f"{VIRTUAL_IP}:22450")
    site.await_findings([*stopped, closed, ("VIRTUAL_IP_MISSING", ABOUT_IP)])
    assert site.trine("cluster status")["quorum"]
    for host in site.balancers:
        host.run("systemctl start keepalived")


def test_the_notifier_reports_a_stopped_keepalived(site):
    host, balancer = site.operator, backup_of(site)
    host.run(NOTIFIER % addresses(site.nodes))
    balancer.run("systemctl stop keepalived")
    # Nothing listens at the webhook's port, so the message stays in the queue.
    eventually(lambda: "KEEPALIVED_DOWN" in host.text("trine --json notify status", code=None))
    host.run("systemctl disable --now trine-notify")
    balancer.run("systemctl start keepalived")


def test_a_stopped_cluster_gives_support_bundles_without_its_keys(site):
    for host in site.nodes:
        host.run("systemctl stop trine-node")
    keys = site.operator.text("cat cluster/pki/*.key | grep -v ^-----").split()
    for host, config, line in [
        (site.nodes[0], "trine/node.toml", "node is up"),
        (site.balancers[0], "keepalived/keepalived.conf", "Entering BACKUP STATE"),
    ]:
        output = host.run("sudo trine cluster support-bundle -o -").stdout
        with tarfile.open(fileobj=io.BytesIO(output)) as archive:
            files = {
                it.name.split("/", 1)[1]: archive.extractfile(it).read().decode() for it in archive
            }
        assert f"host/etc/{config}" in files
        assert line in files["host/journal.log"]
        assert "Id=trine-" in files["host/units.txt"]
        assert not [key for key in keys for text in files.values() if key in text]
    for host in site.nodes:
        host.run("systemctl start trine-node")


def test_the_watchdog_restarts_what_hangs_and_outlasts_a_pause_and_a_lost_quorum(site):
    units = {host: "trine-node" for host in site.nodes}
    units |= {host: "trine-balancer" for host in site.balancers}

    def pids():
        return {host: host.unit(unit, "MainPID") for host, unit in units.items()}

    def signal(name, hosts):
        for host in hosts:
            host.run(f"kill -{name} {before[host]}")

    before = pids()
    for host, unit in units.items():
        host.run("systemctl daemon-reload")
        eventually(lambda host=host, unit=unit: host.unit(unit, "WatchdogUSec") == "30s")
    signal("STOP", units)
    time.sleep(12)  # The fault under test.
    hung = [*site.nodes[1:], site.balancers[0]]
    resumed = [host for host in units if host not in hung]
    signal("CONT", resumed)
    eventually(lambda: all(pids()[host] not in ("0", before[host]) for host in hung))
    for host in hung:
        assert "Watchdog timeout" in host.journal(units[host])
    time.sleep(5)  # The others' timeouts would have come by now too.
    assert all(pids()[host] == before[host] for host in resumed)
