"""`scancel` and `systemctl stop` with the real managers. It needs root, `slurmd` and cgroups."""

import os
import shlex
import socket
import subprocess
import uuid
from contextlib import suppress
from pathlib import Path

import pytest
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
    units = Path(systemd("sh", "-c", "echo $XDG_RUNTIME_DIR").strip()) / "systemd/user"
    units.mkdir(exist_ok=True)
    (units / "job.service").write_text(
        f"[Service]\nWorkingDirectory={tmp_path}\nExecStart={COMMANDS[name]}\nSuccessExitStatus=7\n"
    )
    systemd("systemctl", "--user", "daemon-reload")
    systemd("systemctl", "--user", "start", "job")
    eventually((tmp_path / "pid").exists)
    systemd("systemctl", "--user", "stop", "job")
    assert has_saved(tmp_path)
    assert systemd("systemctl", "--user", "is-active", "job") == "inactive\n"
