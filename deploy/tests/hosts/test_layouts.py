"""Three machines and a single server."""

import pytest
from machines import reboot
from sites import new_site

from conftest import eventually


@pytest.mark.parametrize("balancers", [0, 2], ids=["host list", "shared balancers"])
def test_three_machines_serve_without_any_one_of_them(balancers):
    with new_site() as site:
        hosts = site.boot(n1=11, n2=12, n3=13)
        site.create(hosts, hosts[:balancers])
        for host in hosts:
            host.power_off()
            site.await_seat()
            reboot([host])
            site.await_health()


def test_a_single_server_survives_a_power_cut_and_a_late_address():
    with new_site() as site:
        [host] = site.boot(server=11)
        host.write("/etc/trine/server.env", f"TRINE_SERVE_FLAGS=--listen {host.address}:22450\n")
        host.write("vendor.root", site.operator.read("vendor.root"))
        host.run("sudo systemctl enable --now trine-server")
        eventually(lambda: host.succeeds("sudo trine trust add vendor.root"))
        site.license(host, terms="--hosting server")
        host.run("sudo trine serve credentials alice")
        site.operator.write("alice.credentials", host.read("alice.credentials"), 600)
        site.await_seat("alice.credentials")

        reboot([host], clean=False, with_address=False)
        eventually(lambda: int(host.unit("trine-server", "NRestarts")) > 5)
        host.add_address()
        site.await_seat("alice.credentials")
        host.run("trine cluster backup-key -o backup.key >/etc/trine/backup.pub")
        host.run("systemctl start trine-server-backup; ls /var/lib/trine-server-backup/*.backup")
        files = host.trine("cluster support-bundle")["files"]
        assert {"host/etc/trine/server.env", "cluster/cluster-doctor.json"} <= set(files)

        # The unit's sandbox lets the server write its marker.
        host.run("systemctl stop trine-server; mv /var/lib/trine /var/lib/volume")
        host.run("systemctl start trine-server")
        eventually(lambda: host.unit("trine-server", "ExecMainStatus") == "6")
        host.run("rmdir /var/lib/trine; mv /var/lib/volume /var/lib/trine")
        host.run("systemctl restart trine-server")
        site.await_seat("alice.credentials")
