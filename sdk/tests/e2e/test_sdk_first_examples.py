"""The first example of each library's page keeps its work through an outage and a shutdown."""

import select
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from subprocess import Popen
from types import SimpleNamespace

import pytest
import sdk_support as sdk
from sdk_programs import code_blocks, install_example
from test_outages import Network

from conftest import Cluster, eventually

Command = list[str | Path]
Start = Callable[[Command, dict[str, str]], Popen[str]]

SEATS = 100
# Docker kills a container that takes longer to stop.
STOP_SECONDS = 10
# Each handler does a last unit of work at a shutdown, as a server finishes its requests. It is
# inserted before the first text, where it would run after the library's handler or beside it.
EXIT_HANDLERS = {
    "java": (
        "for (var jobs",
        """
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
          seat.whenLost().exceptionally(canceled -> null).join();
          seat.waitUsable();
          System.out.println("saved");
        }));
        """,
    ),
    "dotnet": (
        "while (Console.ReadLine()",
        """
        AppDomain.CurrentDomain.ProcessExit += (_, _) =>
        {
            seat.WaitUsableAsync().Wait();
            Console.WriteLine("saved");
        };
        """,
    ),
    "node": (
        "for await",
        """
        process.on('SIGTERM', () => process.exit());
        process.on('exit', () => console.log(seat.usable ? 'saved' : seat.state));
        """,
    ),
    "python": (
        "import trine",
        "import atexit, signal\n"
        "signal.signal(signal.SIGTERM, lambda *_: sys.exit())\n"
        'atexit.register(lambda: client.seat("cad-pro").check() and print("saved"))\n',
    ),
}
# Each handler ends only when the seat does, which releases up to 0.1.4 brought about at once.
ENDLESS_HANDLERS = {
    "java": """
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
          while (seat.isUsable()) java.util.concurrent.locks.LockSupport.parkNanos(100_000_000);
        }));
        """,
    "dotnet": """
        AppDomain.CurrentDomain.ProcessExit += (_, _) =>
        {
            while (seat.IsUsable) System.Threading.Thread.Sleep(100);
        };
        """,
    "python": "import atexit, signal, time\n"
    "signal.signal(signal.SIGTERM, lambda *_: sys.exit())\n"
    "@atexit.register\n"
    "def work():\n"
    '    own = client.seat("cad-pro")\n'
    "    while own.usable: time.sleep(0.1)\n",
}
# These two run their handlers while the loop of work is still waiting for its seat.
CONCURRENT_EXITS = [it for it in ("java", "dotnet") if it in sdk.LANGUAGES]


def build(cluster: Cluster, language: str, name: str, at: str = "", addition: str = "") -> Command:
    """Builds the first example, with `addition` before the text `at`."""
    example, directory = code_blocks(language)[0], cluster.home / name / language
    assert at in example
    command = install_example(cluster, language, example.replace(at, addition + at, 1), directory)
    # Both would buffer their output.
    unbuffered = {
        "c": ["stdbuf", "-oL", *command],
        "python": [sys.executable, directory / "project/main.py"],
    }
    return unbuffered.get(language, command)


def rust_example(cluster: Cluster) -> Command:
    """Replacing the root in the built program takes the place of compiling it again."""
    source = sdk.SOURCE.parent / "client/examples/first_seat"
    assert (source / "main.rs").read_text().endswith(code_blocks("rust")[1])
    roots = (source / "vendor.root").read_bytes(), Path(cluster.vendor_root).read_bytes()
    assert len(roots[0]) == len(roots[1])
    program = cluster.home / "first_seat"
    program.write_bytes((sdk.BUILT / "rust/first_seat").read_bytes().replace(*roots))
    program.chmod(0o755)
    return [program]


@pytest.fixture(scope="module")
def examples(cluster: Cluster) -> dict[str, Command]:
    cluster.license("cad-pro", "--seats", SEATS)
    commands = {
        it: rust_example(cluster) if it == "rust" else build(cluster, it, "first")
        for it in sdk.LANGUAGES
    }
    if "go" in sdk.LANGUAGES:
        [recipe] = [it for it in code_blocks("go") if "WithCancelCause" in it]
        commands["go with a context"] = build(cluster, "go", "context", "seat, err :=", recipe)
    if "python" in sdk.LANGUAGES:
        others = 'others = [trine.Client().seat("cad-pro") for _ in range(2)]\n'
        commands["python with three clients"] = build(cluster, "python", "three", "with ", others)
        many = 'stack = __import__("contextlib").ExitStack()\n'
        many += 'for _ in range(12): stack.enter_context(client.seat("cad-pro"))\n'
        many += '__import__("atexit").register(stack.close)\n'
        commands["python with many seats"] = build(cluster, "python", "many", "with ", many)
    return commands


@pytest.fixture(scope="module")
def with_handler(cluster: Cluster, examples: dict[str, Command]) -> dict[str, Command]:
    languages = [it for it in EXIT_HANDLERS if it in examples]
    return {it: build(cluster, it, "handler", *EXIT_HANDLERS[it]) for it in languages}


@pytest.fixture
def start() -> Iterator[Start]:
    """Starts a program, and lets it do its first job."""
    with ExitStack() as stack:

        def start(command: Command, env: dict[str, str]) -> Popen[str]:
            program = stack.enter_context(sdk.started(command, env, seconds=300))
            print("first", file=program.stdin, flush=True)
            assert program.stdout.readline().startswith("licensed"), command
            assert program.stdout.readline() == "done: first\n", command
            return program

        yield start


def running_after(seconds: float, programs: list[Popen[str]]) -> list[Popen[str]]:
    deadline = time.monotonic() + seconds
    while (running := [it for it in programs if it.poll() is None]) and time.monotonic() < deadline:
        time.sleep(0.1)
    return running


def test_an_outage_pauses_work_until_a_colleague_returns_the_seat(
    cluster: Cluster, examples: dict[str, Command], with_handler: dict[str, Command], start: Start
) -> None:
    port = int(cluster.hosts[0].split(":")[1])
    network = Network(SimpleNamespace(port=port, stack=cluster.stack, as_user=cluster.app_env.copy))
    working = {name: start(command, network.env) for name, command in examples.items()}
    finishing = [start(command, network.env) for command in examples.values()]
    terminated = [start(command, network.env) for command in examples.values()]
    stopping = [start(with_handler[it], network.env) for it in CONCURRENT_EXITS]
    network.is_down = True

    for program in finishing:
        program.stdin.close()
    for program in terminated:
        program.terminate()
    assert not running_after(STOP_SECONDS, finishing + terminated)
    for program in finishing:
        assert program.returncode == 0, program.stdout.read()

    eventually(lambda: not sdk.held(cluster))
    colleague = cluster.json("acquire", f"cad-pro:{SEATS}", "--ttl", "5m")
    for program in [*working.values(), *stopping]:
        print("second", file=program.stdin, flush=True)
    network.is_down = False
    for program in stopping:
        program.terminate()
    assert not running_after(60, stopping)
    for program in stopping:
        assert "saved" not in program.stdout.read()

    # Two of the Python programs have further seats.
    seats = len(working) + (2 + 12 if "python" in sdk.LANGUAGES else 0)
    eventually(lambda: len(cluster.json("seats")["waiting"]) == seats)
    for name, program in working.items():
        assert not select.select([program.stdout], [], [], 0)[0], (name, program.stdout.readline())
    cluster.run("release", colleague["lease"], "--token", colleague["token"])
    for name, program in working.items():
        assert (program.communicate()[0], program.returncode) == ("done: second\n", 0), name
    sdk.expect_usage(cluster)


@pytest.mark.parametrize("language", [it for it in EXIT_HANDLERS if it in sdk.LANGUAGES])
def test_a_shutdown_releases_the_seat_after_the_last_work(
    cluster: Cluster, with_handler: dict[str, Command], start: Start, language: str
) -> None:
    program = start(with_handler[language], cluster.app_env)
    program.terminate()
    assert program.stdout.read() == "saved\n"
    assert not sdk.held(cluster)


def test_an_exit_handler_that_works_until_its_seat_ends_does_not_hang(
    cluster: Cluster, examples: dict[str, Command], start: Start
) -> None:
    programs = [
        start(build(cluster, it, "endless", EXIT_HANDLERS[it][0], handler), cluster.app_env)
        for it, handler in ENDLESS_HANDLERS.items()
        if it in examples
    ]
    for program in programs:
        program.terminate()
    assert running_after(STOP_SECONDS, programs) == programs
    assert not running_after(120, programs)
    eventually(lambda: not sdk.held(cluster))
