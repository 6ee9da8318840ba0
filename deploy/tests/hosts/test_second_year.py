"""Fourteen months of a planned cluster that asks for one-year certificates, by the manual.

Every host's wall clock is shifted by a preloaded library. systemd keeps the real time, so each
simulated day starts the units of the enabled timers.
"""

import re
import subprocess

from sites import SOURCE, addresses, block, new_site

from conftest import eventually

NOT_READY = 4
DAY = 24 * 60 * 60
BACKUPS = "/var/lib/trine-backup/backups"
# Nothing listens at the webhook's port, so messages stay in the queue.
WEBHOOK = "TRINE_NOTIFY_WEBHOOK=http://127.0.0.1:9/hook"
SHIFTED_CLOCK = """
echo /usr/lib/wrongclock.so >/etc/ld.so.preload
echo 'Defaults env_keep += WRONG_CLOCK' >/etc/sudoers.d/clock
mkdir -p /etc/systemd/system/trine-.service.d
printf '[Service]\\nEnvironment=WRONG_CLOCK=/etc/clock-shift\\n' \\
  >/etc/systemd/system/trine-.service.d/clock.conf
"""


class Year:
    """Three nodes, a host for backups and the notifier, and a desktop. The last two have agents."""

    def __init__(self, site, library):
        self.site, self.operator = site, site.operator
        *self.nodes, self.vault, self.desk = site.boot(n1=11, n2=12, n3=13, ws7=30, ws8=31)
        for host in site.hosts:
            host.write("/usr/lib/wrongclock.so", library)
            host.run(SHIFTED_CLOCK)
            host.env["WRONG_CLOCK"] = "/etc/clock-shift"
        self.operator.env["TRINE_CONTEXT"] = "/root/cluster/context.toml"

    def type(self, text, host=None):
        """Types lines of the manual on the operator's machine. `ssh host` leads to `host`."""
        for line in text.splitlines():
            if remote := re.fullmatch(r"ssh host (.*?)(?: < (\S+))?", line):
                host.run(remote[1], stdin=self.operator.read(remote[2]) if remote[2] else b"")
            else:
                self.operator.run(line)

    def hand_out_application(self):
        self.desk.write("app.credentials", self.operator.read("cluster/app.credentials"), 600)

    def copy_credentials(self):
        """What the manual says to repeat during a rotation."""
        self.hand_out_application()
        for page, host in [
            ("operate/backup.md", self.vault),
            ("operate/notifications.md", self.vault),
            ("integrate/agent.md", self.desk),
        ]:
            self.type(block(page, "trine cluster credentials").splitlines()[1], host)

    def issue_token(self):
        self.type(block("integrate/agent.md", "trine token issue"))
        self.vault.write("agent.token", self.operator.read("agent.token"))

    def set_up_services(self):
        self.type(block("operate/certificates.md", "trine-autorenew"))
        self.type(block("operate/backup.md", "trine-backup.timer"), self.vault)

        self.type(block("operate/notifications.md", "trine cluster credentials"), self.vault)
        settings = block("operate/notifications.md", "TRINE_NOTIFY_SMTP").splitlines()
        [credentials] = [line for line in settings if line.startswith("TRINE_CREDENTIALS")]
        settings = f"TRINE_HOST={addresses(self.nodes)}\n{credentials}\n{WEBHOOK}\n"
        self.vault.write("/etc/trine/notify.env", settings, 600)
        self.vault.run("systemctl enable --now trine-notify")

        agent = block("integrate/agent.md", "TRINE_TOKEN_FILE")
        self.issue_token()
        self.vault.write("ca.pem", self.operator.read("cluster/pki/ca.pem"))
        self.vault.run(agent.replace("licenses.example.com", addresses(self.nodes)))

        self.type(block("integrate/agent.md", "trine cluster credentials"), self.desk)
        self.desk.run(block("integrate/agent.md", "TRINE_CREDENTIALS=/var/lib/trine-agent"))
        self.hand_out_application()

    def live(self, day, findings=()):
        """Moves the clocks to `day`, and lets that day's timers and programs run."""
        print(f"day {day}")
        for host in self.site.hosts:
            host.run(f"echo {day * DAY} >/etc/clock-shift.new; mv /etc/clock-shift{{.new,}}")
        for host in (self.operator, self.vault):
            timers = host.text("systemctl list-units --plain --no-legend 'trine-*.timer'")
            [timer] = [line.split()[0] for line in timers.splitlines()]
            unit = host.unit(timer, "Triggers")
            # Days pass within seconds here, which would exceed the start limit.
            host.run(f"systemctl reset-failed {unit}; systemctl start {unit}")
        for host in (self.vault, self.desk):
            # These check for a renewal each hour of running time, and at their start.
            host.run("systemctl try-restart trine-agent trine-notify")
            seat = "TRINE_HOST=unix:/run/trine-agent/agent.sock trine run cad -- true"
            eventually(lambda host=host, seat=seat: host.succeeds(f"sudo -u nobody env {seat}"))
        self.desk.run("TRINE_CREDENTIALS=app.credentials trine run cad -- true")
        self.site.await_findings(findings)

    def outdated(self):
        """The clients whose certificate is not the CA's latest."""
        files = {
            "backup-nightly": (self.vault, "/var/lib/trine-backup/backup"),
            "viewer-notify": (self.vault, "/var/lib/trine-notify/notify"),
            "application-agent=ws8": (self.desk, "/var/lib/trine-agent/agent"),
            "application-app": (self.desk, "app"),
        }
        return [
            name
            for name, (host, file) in files.items()
            if self.operator.read(f"cluster/pki/{name}.pem") not in host.read(f"{file}.credentials")
        ]

    def rehearse_restore(self):
        newest = self.vault.text(f"ls {BACKUPS}/*.backup | tail -n 1")
        self.operator.write("today.backup", self.vault.read(newest))
        self.type(block("operate/backup.md", "--rehearse"))

    def rotate_ca(self):
        self.operator.run("trine cluster rotate-ca --wait 0s", code=NOT_READY)
        self.copy_credentials()
        self.vault.write("/etc/trine/ca.pem", self.operator.read("cluster/pki/both-cas.crt"))
        self.site.install_all("node", self.nodes)
        self.type(block("operate/rotate-ca.md", "trine cluster rotate-ca"))


def test_fourteen_months_need_only_the_manual(tmp_path):
    library = tmp_path / "wrongclock.so"
    source = SOURCE / "deploy/lab/wrongclock.c"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
    with new_site() as site:
        year = Year(site, library.read_bytes())
        # A disk of its own, as mkfs leaves it.
        data = "/var/lib/trine/node"
        year.nodes[0].run(f"mkdir -p {data}; mount -t tmpfs -o mode=755 tmpfs {data}")
        year.nodes[0].run(f"mkdir -m 700 {data}/lost+found")
        site.create(year.nodes, plan_flags="--days 365")
        site.operator.run("mv cluster/backup.key .")
        year.set_up_services()
        first = site.operator.read("cluster/pki/backup-nightly.pem")

        for day in range(30, 331, 30):
            year.live(day)
        assert site.operator.read("cluster/pki/backup-nightly.pem") != first
        assert year.outdated() == []

        year.live(360, [("CREDENTIAL_ENDING", "token app:agent=ws7")])
        year.issue_token()
        agent = block("integrate/agent.md", "TRINE_TOKEN_FILE")
        [install] = [line for line in agent.splitlines() if "-o trine-agent" in line]
        year.vault.run(install)

        # All the first certificates have expired.
        year.live(390)
        year.rehearse_restore()
        # A copy that belongs to root, of a file that was written in the first month.
        copy = site.operator.read("cluster/backup-nightly.credentials")
        year.vault.write("/var/lib/trine-backup/backup.credentials", copy, 600)
        year.live(391)

        old_ca = year.nodes[0].read("/etc/trine/tls/ca.pem")
        year.rotate_ca()
        year.live(392)
        year.live(428)
        assert old_ca not in year.nodes[0].read("/etc/trine/tls/ca.pem")
        assert year.outdated() == []
        assert len(year.vault.text(f"ls {BACKUPS}/*.backup").split()) == 14
        year.rehearse_restore()
        for host in site.hosts:
            assert host.text("systemctl --failed --no-legend") == ""

        site.operator.run("dpkg --purge trine")
        assert not site.operator.succeeds("systemctl is-active trine-autorenew@root.timer")
