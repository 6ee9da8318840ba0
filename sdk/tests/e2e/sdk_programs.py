"""Runs the conformance programs. ../conformance/README.md describes their protocol."""

import functools
import queue
import re
import tempfile
import threading
from contextlib import contextmanager
from pathlib import Path

import sdk_support as sdk

SOURCES = {
    "c": "main.cpp",
    "python": "main.py",
    "java": "Main.java",
    "dotnet": "Program.cs",
    "node": "main.mjs",
    "go": "main.go",
}
# Python has two APIs.
PROGRAMS = sdk.LANGUAGES + ["asyncio"] * ("python" in sdk.LANGUAGES)
PROJECTS = tempfile.TemporaryDirectory(prefix="trine-projects-")


class Refusal(Exception):
    def __init__(self, language, reason, code, *message):
        super().__init__(f"{language}: {reason}: {code}: {message}")
        self.reason, self.code = reason, code


class App:
    """A running program. Calling it runs a command, and returns its fields or raises Refusal."""

    def __init__(self, language, process):
        self.language, self.process, self.unexpected = language, process, []
        self.replies = queue.Queue()
        self.events = {kind: queue.Queue() for kind in ("queued", "lost", "approve", "pong", "log")}
        self.events |= {"ok": self.replies, "error": self.replies}
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def __call__(self, *words, **options):
        self.send(*words, **options)
        return self.reply()

    def __repr__(self):
        return self.language

    def send(self, *words, **options):
        fields = [*words, *(f"{name}={value}" for name, value in options.items())]
        print(*fields, sep="\t", file=self.process.stdin, flush=True)

    def reply(self):
        kind, *fields = self.next(self.replies)
        if kind == "error":
            raise Refusal(self.language, *fields)
        return fields

    def event(self, kind):
        """Waits for the next event of this kind, and returns its fields."""
        return self.next(self.events[kind])[1:]

    def token(self):
        return int(self("info")[2])

    def exit(self):
        self.process.stdin.close()
        self.process.wait()
        self.reader.join()
        assert (self.process.returncode, self.unexpected) == (0, []), self

    def next(self, lines):
        while True:
            is_running = self.reader.is_alive()
            try:
                return lines.get(timeout=0.5)
            except queue.Empty:
                assert is_running, (self, self.process.wait(), self.unexpected)

    def read(self):
        for line in self.process.stdout:
            fields = line.removesuffix("\n").split("\t")
            if fields[0] in self.events:
                self.events[fields[0]].put(fields)
            else:
                self.unexpected.append(line)


@functools.cache
def command(language):
    if language == "rust":
        return sdk.command_for(sdk.BUILT / "rust/conformance")
    if language == "asyncio":
        return [*command("python"), "asyncio"]
    source = sdk.SOURCE / "tests/conformance" / SOURCES[language]
    return sdk.install(language, source, Path(PROJECTS.name) / language)


def code_blocks(page):
    """The code blocks of a page in docs/integrate, in order."""
    text = (sdk.SOURCE.parent / f"docs/integrate/{page}.md").read_text()
    return re.findall(r"```\S+\n(.*?)```", text, re.DOTALL)


def install_example(cluster, language, example, directory):
    """Builds a page's program with the cluster's root, and returns its command."""
    source, project = directory / SOURCES[language].replace(".cpp", ".c"), directory / "project"
    project.mkdir(parents=True)
    source.write_text(sdk.with_root(cluster, example, directory if language == "c" else project))
    program = sdk.install(language, source, project)
    (project / "vendor.root").unlink(missing_ok=True)
    return program


@contextmanager
def running(language, env, seconds=120):
    """Runs a program, which must then exit cleanly."""
    with sdk.started(command(language), env, seconds) as process:
        app = App(language, process)
        yield app
        app.exit()
