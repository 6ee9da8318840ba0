"""A vendor, and the user of a machine that knows no server."""

import json
import os
import subprocess
from contextlib import contextmanager
from pathlib import Path

from conftest import TRINE

FAKETIME = str(next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")))


def at(offset):
    """A command prefix that moves the wall clock, such as `+3d`.

    The `faketime` command fails if a killed process with the same id has left its semaphore.
    """
    return ["env", f"LD_PRELOAD={FAKETIME}", f"FAKETIME={offset}", "FAKETIME_DONT_FAKE_MONOTONIC=1"]


class User:
    """Runs `trine` in `home`. With a `machine` from hosts.py, it runs there."""

    def __init__(self, home, machine=None):
        self.home, self.machine, self.trine = home, machine, TRINE
        self.store = home / ".local/share/trine/local"
        home.mkdir(exist_ok=True)
        self.env = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("TRINE_", "CODEMETER_", "XDG_"))
        } | {"HOME": str(home), "TRINE_VENDOR_PASSPHRASE": "development"}

    def command(self, args, via=()):
        prefix = self.machine.prefix if self.machine else []
        return [str(word) for word in (*prefix, *via, self.trine, *args)]

    def run(self, *args, code=0, via=()):
        options = {"env": self.env, "cwd": self.home, "timeout": 120, "text": True}
        done = subprocess.run(self.command(args, via), capture_output=True, check=False, **options)
        assert code in (None, done.returncode), (args, done.returncode, done.stdout, done.stderr)
        return done

    def json(self, *args, **options):
        return json.loads(self.run("--json", *args, **options).stdout)

    def error(self, *args, code=3, **options):
        stderr = self.run("--json", *args, code=code, **options).stderr
        return json.loads(stderr.splitlines()[-1])["error"]

    def refusal(self, *wish, **options):
        """Why `trine run` gets no seat."""
        return self.error("run", *wish, "--", "true", **options)["reason"]

    def uses(self, *wish, **options):
        """Takes a seat, and returns its feature text."""
        program = ["--", "printenv", "TRINE_FEATURE_TEXT"]
        return self.run("run", *wish, *program, **options).stdout.strip()

    def status(self, **options):
        return self.json("local", "status", **options)["licenses"]

    def files(self):
        return {file.name: file.read_bytes() for file in self.store.iterdir()}

    @contextmanager
    def job(self, *wish, via=()):
        """Holds a seat until the block ends."""
        command = self.command(["run", *wish, "--", "cat"], via)
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        with subprocess.Popen(command, env=self.env, cwd=self.home, text=True, **pipes) as process:
            try:
                assert echoes(process), process.stderr.read()
                yield process
            finally:
                process.stdin.close()


def echoes(job):
    print("running", file=job.stdin, flush=True)
    return job.stdout.readline() == "running\n"


class Vendor(User):
    """Issues by file, with the keys in `keys` or with new ones."""

    def __init__(self, home, keys=None, name="ACME"):
        super().__init__(home)
        self.keys = keys or home / "keys"
        self.root = self.keys / "vendor.root"
        self.pin = ["--vendor-root", self.root]
        if not keys:
            self.run("vendor", "init", "--dir", self.keys, "--name", name, "--firm", 6000042)

    def answer(self, user, product, *terms, drive=None, via=()):
        """Issues a license for a new request, and returns its file."""
        request, answer = user.home / "request", user.home / f"{os.urandom(4).hex()}.license"
        place = ["--drive", drive] if drive else []
        user.run("local", "request", *self.pin, "-o", request, "--force", *place)
        self.run(
            *("vendor", "issue", "--dir", self.keys, "--request", request, "-o", answer),
            *("--product", product, "--hosting", "drive" if drive else "machine", *terms),
            via=via,
        )
        return answer

    def license(self, user, product, *terms, **options):
        answer = self.answer(user, product, *terms, **options)
        user.run("local", "install", answer)
        return answer
