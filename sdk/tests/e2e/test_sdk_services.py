"""The files of docs/integrate/services.md, with the real gunicorn and Celery."""

import shlex
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import requests
import sdk_support as sdk
from sdk_programs import code_blocks

from conftest import TRINE, eventually, free_port

APP, GUNICORN, TASKS, CELERY, _ = code_blocks("services")
# Sends a task from the worker's own process, where a broker in memory is enough.
SLOW_TASK = """
import pathlib, time
from celery.signals import worker_ready
from tasks import app, render

@app.task
def slow():
    pathlib.Path("started").touch()
    time.sleep(2)
    pathlib.Path("result").write_text(render("a"))

worker_ready.connect(lambda **_: slow.delay(), weak=False)
"""
SLOW_APP = """
import pathlib, time

def application(environ, start_response):
    pathlib.Path("started").touch()
    time.sleep(2)
    start_response("200 OK", [])
    return [b"done"]
"""
RUN = [TRINE, "run", "demo", "--"]
AS_PROCESS_1 = ["unshare", "--pid", "--mount-proc", "--kill-child"]


@pytest.fixture
def start(cluster, tmp_path):
    started = []

    def start(line, *flags, prefix=()):
        env = cluster.app_env | sdk.ENV | {"CELERY_BROKER_URL": "memory://", "HOME": str(tmp_path)}
        command = [*prefix, sys.executable, "-m", *shlex.split(line), *flags]
        started.append(subprocess.Popen(command, cwd=tmp_path, env=env, start_new_session=True))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.wait()
    sdk.expect_usage(cluster)


def get(port):
    def attempt():
        try:
            return [requests.get(f"http://127.0.0.1:{port}", timeout=60)]
        except requests.ConnectionError:
            return None

    return eventually(attempt)[0]


def test_gunicorns_workers_share_one_seat(cluster, start, tmp_path):
    (tmp_path / "app.py").write_text(APP.replace("wait=3600", "wait=3600, ttl=6"))
    service = start(GUNICORN, f"--bind=127.0.0.1:{(port := free_port())}")
    assert {get(port).text for _ in range(20)} == {"licensed"}
    service.send_signal(signal.SIGHUP)
    assert get(port).text == "licensed"
    [seat] = sdk.held(cluster)
    cluster.run("seats", "revoke", seat["seat"])
    eventually(lambda: get(port).status_code == 503)
    service.terminate()
    assert service.wait(60) == 0


def test_gunicorn_under_trine_run_finishes_a_request_at_a_reload_and_a_stop(start, tmp_path):
    (tmp_path / "app.py").write_text(SLOW_APP)
    service = start("gunicorn app", f"--bind=127.0.0.1:{(port := free_port())}", prefix=RUN)
    with ThreadPoolExecutor() as pool:
        for number in (signal.SIGHUP, signal.SIGTERM):
            reply = pool.submit(get, port)
            eventually((tmp_path / "started").exists)
            (tmp_path / "started").unlink()
            service.send_signal(number)
            assert reply.result().text == "done" and not (tmp_path / "started").exists()
    assert service.wait(60) == 0


@pytest.mark.parametrize("prefix", [[], RUN, AS_PROCESS_1 + RUN], ids=["alone", "run", "process 1"])
def test_celery_holds_one_seat_and_finishes_its_task_after_sigterm(
    cluster, start, tmp_path, prefix
):
    (tmp_path / "tasks.py").write_text(TASKS)
    (tmp_path / "slow.py").write_text(SLOW_TASK)
    service = start(CELERY, "--include=slow", prefix=prefix)
    eventually((tmp_path / "started").exists)
    assert len(sdk.held(cluster)) == 1 + bool(prefix)
    children = Path(f"/proc/{service.pid}/task/{service.pid}/children").read_text()
    subprocess.run(
        ["kill", children.strip() if "unshare" in prefix else str(service.pid)], check=True
    )
    assert service.wait(60) == 0
    assert (tmp_path / "result").read_text() == "rendered a"
