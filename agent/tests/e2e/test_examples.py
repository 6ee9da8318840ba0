"""The shipped examples, with faults between them and a real agent."""

import json
import signal
import socketserver
import subprocess
import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest
from agent_support import Agent, seats, tokens

from conftest import eventually

EXAMPLES = Path(__file__).parents[2] / "examples"
FILES = {"sh": "seat.sh", "node": "seat.mjs", "java": "Seat.java"}


class Relay(BaseHTTPRequestHandler):
    """Passes each request to the agent, through the next fault for its operation."""

    def do_POST(self):
        example = self.server.example
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))

        def forward():
            names = ("Content-Type", "Idempotency-Key")
            headers = {name: self.headers[name] for name in names if name in self.headers}
            with example.agent.connect() as connection:
                connection.request(self.command, self.path, body, headers)
                response = connection.getresponse()
                return response.status, response.read()

        operation = "renew" if self.path.endswith("/renew") else "acquire"
        operation = "release" if self.command == "DELETE" else operation
        faults = example.faults.get(operation)
        reply = faults.pop(0)(forward) if faults else forward()
        example.answered.append(operation)
        if reply:
            with suppress(ConnectionError):
                self.send_response(reply[0])
                self.send_header("Content-Length", str(len(reply[1])))
                self.send_header("Connection", "close")
                self.end_headers()
                self.wfile.write(reply[1])

    do_DELETE = do_POST

    def log_message(self, *_):
        pass


def lose_reply(forward):
    forward()


def problem(status, outcome):
    body = json.dumps({"detail": "injected", "outcome": outcome}, separators=(",", ":"))
    return lambda _: (status, body.encode())


class Example:
    def __init__(self, agent, tool, product):
        self.agent, self.tool, self.product = agent, tool, product
        self.faults, self.answered = {}, []

    @contextmanager
    def running(self, **faults):
        self.faults = faults
        if self.tool == "sh":
            path = self.agent.cluster.home / f"{self.product}.sock"
            server, host = socketserver.ThreadingUnixStreamServer(str(path), Relay), f"unix:{path}"
        else:
            server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay)
            host = f"127.0.0.1:{server.server_address[1]}"
        server.example = self
        threading.Thread(target=server.serve_forever).start()
        with server, self.start(self.agent.env() | {"TRINE_HOST": host}) as process:
            try:
                yield process
            finally:
                process.kill()
                server.shutdown()

    def start(self, env):
        # A test run in the background would pass on an ignored SIGINT.
        command = ["env", "--default-signal", self.tool, EXAMPLES / FILES[self.tool], self.product]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        return subprocess.Popen(command, env=env, text=True, **pipes)

    def seats(self):
        return seats(self.agent.cluster, self.product)

    def await_release(self):
        eventually(lambda: not self.seats())


def await_work(process):
    assert process.stdout.readline().startswith("working"), process.stderr.read()


@pytest.fixture(scope="module")
def agent(cluster):
    return Agent(cluster, "examples")


@pytest.fixture(params=FILES)
def example(request, cluster, agent):
    """An example with two seats of its own. The agent keeps an unreleased one for 10 minutes."""
    product = f"p{len(list(cluster.home.glob('*.license')))}"
    cluster.license(product, "--seats", 2)
    return Example(agent, request.param, product)


@pytest.mark.parametrize("end", [None, signal.SIGINT, signal.SIGTERM])
def test_enter_or_a_signal_releases_the_seat(agent, example, end):
    with example.start(agent.env(tcp=example.tool != "sh")) as process:
        try:
            await_work(process)
            assert len(example.seats()) == 1
            if end:
                process.send_signal(end)
            else:
                print(file=process.stdin, flush=True)
            assert process.wait(60) == (128 + end if end else 0)
        finally:
            process.kill()
    example.await_release()


def test_a_signal_during_the_acquire_releases_the_seat(example):
    signaled = threading.Event()

    def delay_reply(forward):
        reply = forward()
        signaled.wait(60)
        return reply

    with example.running(acquire=[delay_reply]) as process:
        eventually(example.seats)
        process.terminate()
        signaled.set()
        assert process.wait(60) == 143
    example.await_release()


def test_lost_replies_and_outages_are_retried_with_one_seat(example):
    acquire = [lose_reply, problem(503, "not-done"), problem(429, "not-done")]
    renew, release = [problem(503, "refused"), lose_reply], [problem(503, "unknown")]
    with example.running(acquire=acquire, renew=renew, release=release) as process:
        await_work(process)
        # The fourth renewal shows that the third has moved the deadline.
        eventually(lambda: example.answered.count("renew") >= 4 or process.poll() is not None)
        assert len(example.seats()) == 1
        _, errors = process.communicate("\n", 60)
        assert process.returncode == 0, errors
    example.await_release()


@pytest.mark.parametrize("status", [409, 503])
def test_a_refused_key_is_not_sent_again(example, status):
    with example.running(acquire=[problem(status, "refused")]) as process:
        assert process.wait(60) == 1 and "injected" in process.stderr.read()
    assert example.answered == ["acquire"]


def test_work_stops_when_renewals_fail(example):
    with example.running(renew=[problem(503, "not-done")] * 100) as process:
        assert process.wait(60) == 1 and "not renewed in time" in process.stderr.read()
    example.await_release()


def test_work_stops_when_the_seat_is_revoked(cluster, example):
    with example.running() as process:
        await_work(process)
        cluster.run("seats", "revoke", *tokens(cluster, example.product))
        assert process.wait(60) == 1 and "revoked" in process.stderr.read()
    example.await_release()
