"""`scancel` and `systemctl stop` with the real managers. It needs root, `slurmd` and cgroups."""

import os
import re
import shlex
import socket
import subprocess
import sys
import time
import uuid
from contextlib import suppress
from pathlib import Path

import pytest
import requests
from run_support import SUBJECT

from conftest import TRINE, eventually, free_port

BATCH = shlex.join([*SUBJECT, "batch"])
RUN = f"{TRINE} run demo --grace 1s --"
# The solver saves for longer than the grace period.
COMMANDS = {
    "program": f"{RUN} {BATCH} 2",
    "start script": f"{RUN} sh -c '{BATCH} 2; exit'",
}


def start(cluster, command, env):
    process = cluster.stack.enter_context(subprocess.Popen(command, env=env))
    cluster.stack.callback(process.terminate)


def has_saved(folder):
    return (folder / "log").exists() and (folder / "log").read_text() == "saved\n"


@pytest.fixture(scope="module")
def slurm(cluster):
    """Returns the output of a command of Slurm."""
    (home := cluster.home / "slurm").mkdir()
    (home / "slurm.conf").write_text(f"""
ClusterName=test
SlurmctldHost={socket.gethostname().split(".")[0]}(127.0.0.1)
SlurmctldPort={free_port()}
SlurmdPort={free_port()}
AuthType=auth/none
CredType=cred/none
StateSaveLocation={home}
SlurmdSpoolDir={home}
SlurmctldPidFile={home}/slurmctld.pid
SlurmdPidFile={home}/slurmd.pid
ProctrackType=proctrack/linuxproc
MailProg=/bin/true
MpiDefault=none
NodeName=n1 NodeAddr=127.0.0.1
PartitionName=all Nodes=n1 Default=YES
""")
    env = cluster.env | {"SLURM_CONF": str(home / "slurm.conf")}
    start(cluster, ["/usr/sbin/slurmctld", "-D"], env)
    start(cluster, ["/usr/sbin/slurmd", "-D", "-N", "n1"], env)
    return lambda *words: subprocess.check_output(words, env=env, text=True).strip()


@pytest.mark.parametrize("launcher", ["exec", "srun"])
@pytest.mark.parametrize("name", COMMANDS)
def test_scancel_lets_a_job_save(slurm, tmp_path, name, launcher):
    job = slurm("sbatch", "--parsable", "-D", tmp_path, "--wrap", f"{launcher} {COMMANDS[name]}")
    eventually((tmp_path / "pid").exists)
    slurm("scancel", job)
    eventually(lambda: not slurm("squeue", "--noheader"))
    assert has_saved(tmp_path)


@pytest.fixture(scope="module")
def systemd(cluster):
    """Returns the output of a command for a user's manager, which has a cgroup of its own."""
    (runtime := cluster.home / "runtime").mkdir(mode=0o700)
    env = cluster.env | {"XDG_RUNTIME_DIR": str(runtime)}
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    group = Path(next(it[1] for it in mounts if it[2] == "cgroup2")) / f"trine-{uuid.uuid4()}"
    group.mkdir()

    def remove():
        with suppress(OSError):
            for folder, _, _ in os.walk(group, topdown=False):
                os.rmdir(folder)
        return not group.exists()

    cluster.stack.callback(eventually, remove)
    # It refuses to start on a machine that systemd has not booted.
    script = f"""echo $$ >{group}/cgroup.procs
        mount -t tmpfs none /run; mkdir -p /run/systemd/system
        mount -t cgroup2 none /sys/fs/cgroup; exec /lib/systemd/systemd --user"""
    start(cluster, ["unshare", "--mount", "sh", "-c", script], env)
    eventually((runtime / "systemd/private").exists)
    return lambda *words: subprocess.run(words, env=env, stdout=subprocess.PIPE, text=True).stdout


@pytest.mark.parametrize("name", COMMANDS)
def test_systemctl_stop_lets_a_job_save_and_leaves_no_failed_unit(systemd, tmp_path, name):
    lines = f"WorkingDirectory={tmp_path}\nExecStart={COMMANDS[name]}\nSuccessExitStatus=7"
    install(systemd, "job.service", f"[Service]\n{lines}\n")
    systemd("systemctl", "--user", "start", "job")
    eventually((tmp_path / "pid").exists)
    systemd("systemctl", "--user", "stop", "job")
    assert has_saved(tmp_path)
    assert systemd("systemctl", "--user", "is-active", "job") == "inactive\n"


def install(systemd, name, text):
    units = Path(systemd("sh", "-c", "echo $XDG_RUNTIME_DIR").strip()) / "systemd/user"
    units.mkdir(exist_ok=True)
    (units / name).write_text(text)
    systemd("systemctl", "--user", "daemon-reload")


def test_the_manuals_unit_waits_for_its_seat_and_serves_its_socket(cluster, systemd, tmp_path):
    page = (Path(__file__).parents[3] / "docs/integrate/services.md").read_text()
    unit = page.split("```ini\n")[1].split("```")[0].replace("/srv/shop", str(tmp_path))
    unit = unit.replace("/usr/bin/trine", str(TRINE)).replace("/usr/bin/", f"{sys.executable} -m ")
    unit = re.sub("Environment=.*", "TimeoutStartSec=2", unit)
    (tmp_path / "app.py").write_text(
        "def application(_, start):\n    start('200 OK', [])\n    return [b'ok']\n"
    )
    install(systemd, "shop.service", unit)
    install(systemd, "shop.socket", f"[Socket]\nListenStream=127.0.0.1:{(port := free_port())}\n")
    taken = cluster.json("acquire", "demo:50")
    systemd("systemctl", "--user", "start", "--no-block", "shop.socket", "shop.service")
    time.sleep(5)
    assert systemd("systemctl", "--user", "is-active", "shop") == "activating\n"
    cluster.run("release", taken["lease"], "--token", taken["token"])
    eventually(lambda: systemd("systemctl", "--user", "is-active", "shop") == "active\n")
    systemd("systemctl", "--user", "reload", "shop")
    assert requests.get(f"http://127.0.0.1:{port}", timeout=60).text == "ok"
    systemd("systemctl", "--user", "stop", "shop.socket", "shop")
    shown = systemd("systemctl", "--user", "show", "shop", "-pActiveState,NRestarts")
    assert sorted(shown.split()) == ["ActiveState=inactive", "NRestarts=0"]


@pytest.mark.parametrize(("beats", "result"), [(20, "success"), (0, "watchdog")])
def test_the_watchdog_watches_the_program(systemd, tmp_path, beats, result):
    (tmp_path / "beat").write_text(
        f"""test $WATCHDOG_PID = $$ || exit 1
        for _ in $(seq {beats}); do systemd-notify WATCHDOG=1; sleep 0.2; done
        test {beats} != 0 || exec sleep 99"""
    )
    line = f"ExecStart={RUN} sh {tmp_path}/beat"
    install(systemd, "beat.service", f"[Service]\nWatchdogSec=2\nLimitCORE=0\n{line}\n")
    systemd("systemctl", "--user", "start", "--wait", "beat")
    assert systemd("systemctl", "--user", "show", "beat", "-pResult") == f"Result={result}\n"
