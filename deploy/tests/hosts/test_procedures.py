"""Replacement, CA rotation, scheduled backups and restores, each followed by a reboot."""

import pytest
from machines import reboot
from sites import addresses, new_site

from conftest import eventually

NOT_READY = 4


@pytest.fixture
def site():
    with new_site() as site:
        site.create(site.boot(n1=11, n2=12, n3=13), site.boot(b1=21, b2=22))
        yield site


def plan_again_and_reboot(site, numbers=(1, 2, 3)):
    """The plan must describe the cluster as it is now."""
    site.operator.run("trine cluster plan")
    site.install_all("node", site.nodes, numbers)
    site.install_all("balancer", site.balancers)
    reboot(site.nodes + site.balancers)
    site.await_health()


def test_replace_a_node_and_rotate_the_ca(site):
    site.operator.run("cp cluster/node-1.bundle cluster/old.bundle")
    site.nodes[2].power_off()
    site.nodes[2:] = [new] = site.boot(n4=14)
    replace = f"trine cluster replace 3 --with {new.address} --repair-shares"
    site.operator.run(f"{replace} --wait 0s", code=NOT_READY)
    site.install(new, "node-4")
    site.operator.run(replace)
    plan_again_and_reboot(site, (1, 2, 4))
    assert b"STALE_BUNDLE" in site.install(site.nodes[0], "old", code=None).stderr

    old_ca = site.nodes[0].read("/etc/trine/tls/ca.pem")
    site.operator.run("trine cluster rotate-ca --wait 0s", code=NOT_READY)
    site.install_all("node", site.nodes, (1, 2, 4))
    site.operator.run("trine cluster rotate-ca")
    plan_again_and_reboot(site, (1, 2, 4))
    assert old_ca not in site.nodes[0].read("/etc/trine/tls/ca.pem")


def test_the_timers_backup_restores_the_cluster_on_new_hosts(site):
    [vault] = site.boot(vault=30)
    site.operator.run("trine cluster credentials nightly --role backup")
    credentials = site.operator.read("cluster/backup-nightly.credentials")
    vault.write("/var/lib/trine-backup/backup.credentials", credentials, 600)
    vault.write("/etc/trine/backup.pub", site.operator.read("cluster/backup.pub"))
    vault.run("systemctl enable --now trine-backup.timer")
    assert vault.unit("trine-backup.timer", "NextElapseUSecRealtime")
    vault.write("/run/systemd/system/trine-backup.timer.d/lab.conf", SOON)
    vault.run("systemctl daemon-reload; systemctl restart trine-backup.timer")
    newest = "ls /var/lib/trine-backup/backups/*.backup | tail -n 1"
    backup = vault.read(eventually(lambda: vault.text(newest)))

    # Only the file, its key and an application's credentials are left.
    kept = {
        name: site.operator.read(f"cluster/{name}") for name in ("backup.key", "app.credentials")
    }
    for host in [*site.nodes, site.operator]:
        host.power_off()
    site.operator, *site.nodes = site.boot(laptop=6, m1=41, m2=42, m3=43)
    for name, content in (kept | {"last.backup": backup}).items():
        site.operator.write(name, content, 600)
    restore = "trine cluster restore last.backup --identity backup.key --dir cluster --quiet 1s"
    restore += f" --nodes {addresses(site.nodes)}"
    site.operator.run(f"{restore} --wait 0s", code=NOT_READY)
    site.install_all("restore/node", site.nodes)
    site.operator.run(restore)
    site.install_all("balancer", site.balancers)
    site.await_seat("app.credentials")
    plan_again_and_reboot(site)
    vault.run("systemctl start trine-backup")


SOON = "[Timer]\nOnActiveSec=1\nAccuracySec=1\nRandomizedDelaySec=0\n"
