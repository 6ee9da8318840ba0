"""What only the Python API has, from the installed wheel."""

import asyncio
import importlib
import queue
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import date, datetime, timedelta, timezone
from pathlib import Path
from unittest import mock

import pytest
import sdk_support as sdk

from conftest import eventually

sys.path.insert(0, str(sdk.BUILT / "python"))
trine = importlib.import_module("trine")
NODES = ("node-1", "node-2", "node-3")


@pytest.fixture(scope="module", autouse=True)
def environment(cluster):
    sdk.license_single(cluster)
    with mock.patch.dict("os.environ", cluster.app_env, clear=True):
        yield


@pytest.fixture(autouse=True)
def client(cluster):
    with trine.Client() as client:
        yield client
    sdk.expect_usage(cluster)


def raises(error, reason):
    return pytest.raises(error, check=lambda raised: raised.reason == reason)


def test_a_with_block_holds_the_seat_and_releases_it_on_an_exception():
    with pytest.raises(KeyError), trine.seat("Single", ttl=timedelta(hours=1)) as seat:
        assert (seat.info.feature_map, seat.info.feature_text, seat.info.proof) == (5, "Büro", None)
        assert seat.check() > timedelta(minutes=30)
        with raises(trine.NoSeatError, "NO_SEAT_FREE"):
            trine.seat("single")
        raise KeyError
    assert seat.state is trine.State.RELEASED
    seat.release()
    with raises(trine.SeatLostError, "RELEASED"), seat:
        pytest.fail("the block ran without a seat")


def test_a_block_that_cannot_start_releases_its_other_seats(client):
    seats = client.seats("demo", "single")
    seats[0].release()
    with pytest.raises(trine.SeatLostError), seats:
        pytest.fail("the block ran without a seat")
    assert seats[1].state is trine.State.RELEASED


@pytest.mark.parametrize(
    ("name", "value", "error"),
    [
        ("product", "two words", trine.InvalidError),
        ("product", "demo\0", trine.InvalidError),
        ("ttl", 0.5, trine.InvalidError),
        ("wait", -1, trine.InvalidError),
        ("wait", float("nan"), trine.InvalidError),
        ("wait", timedelta.max, trine.InvalidError),
        ("count", 0, trine.InvalidError),
        ("count", 2**32 + 1, trine.InvalidError),
        ("holder", "x" * 129, trine.InvalidError),
        ("release_date", "2020", TypeError),
        ("on_lost", 1, TypeError),
        ("wiat", 1, TypeError),
    ],
)
def test_an_invalid_argument_is_named(name, value, error):
    with pytest.raises(error, match=f"(?i){name}"):
        trine.seat(**{"product": "demo", name: value})


def test_arguments_of_the_wrong_kind_are_refused():
    with pytest.raises(TypeError, match="list of products"):
        trine.seat("single", alternatives="demo")
    with pytest.raises(TypeError, match="on_approval"):
        trine.Local("https://portal.example").sign_in()
    with pytest.raises(trine.InvalidError, match="portal"):
        trine.Local().sign_out()
    with trine.seat("single") as seat, pytest.raises(trine.InvalidError, match="1 MiB"):
        seat.call("reverse", bytes(2**20 + 1))


def test_a_credentials_file_replaces_the_other_settings(cluster, tmp_path, monkeypatch):
    file = tmp_path / "app.credentials"
    blocks = "".join(Path(path).read_text() for path in (*cluster.application, cluster.ca))
    file.write_text(f"Trine-Hosts: {','.join(cluster.hosts)}\n{blocks}")
    for name in ("TRINE_HOST", "TRINE_CA", "TRINE_CERT", "TRINE_KEY"):
        monkeypatch.setenv(name, "not valid")
    with trine.Client(credentials=file) as client:
        assert client.products()
    with pytest.raises(trine.ConfigError, match="not a complete credentials file"):
        trine.Client(credentials=cluster.ca)


def test_settings_override_the_environment(cluster, tmp_path):
    with pytest.raises(trine.ConfigError, match="missing.pem"):
        trine.Client(ca=tmp_path / "missing.pem")
    (tmp_path / "token").write_text("unknown")
    with pytest.raises(trine.AuthenticationError):
        trine.Client(token_file=tmp_path / "token").seat("demo")
    for root in (b"", b"junk", [], cluster.vendor_root, Path(cluster.vendor_root)):
        with pytest.raises(trine.InvalidError):
            trine.Client(vendor_root=root)


def test_closing_releases_seats_and_ends_waits(client):
    seat, places = client.seat("single"), queue.Queue()
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(client.seat, "single", wait=60, on_queue=lambda *at: places.put(at))
        assert places.get(timeout=60) == (1, 1)
        client.close()
        assert isinstance(waiter.exception(), trine.ClosedError)
    assert seat.wait_lost().reason == "RELEASED"
    with pytest.raises(trine.ClosedError):
        client.seat("demo")


@pytest.mark.parametrize(
    "name",
    [
        *("exit_while_holding_and_waiting", "fork", "daemon", "pool fork", "pool spawn"),
        *("hold_the_gil", "notebook", "idle_threads blocking", "idle_threads asyncio"),
        *("logs_after_fork", "thread_outlives_worker fork", "thread_outlives_worker spawn"),
        *("worker_ends_although_a_thread_waits", "exit_without_handlers"),
        *("orphan", "terminated pool", "terminated busy"),
    ],
)
def test_process_scenario(cluster, name):
    # Python 3.12 warns about any fork in a process with threads.
    python = [sys.executable, "-W", "ignore::DeprecationWarning"]
    done = sdk.run([*python, sdk.SOURCE / "tests/programs/processes.py", *name.split()])
    assert done.stdout + done.stderr == ""


@pytest.mark.parametrize("name", ["exit_in_on_lost", "blocked_event_loop"])
def test_each_sleep_is_reported_and_the_seat_comes_back(cluster, name):
    program = [sys.executable, sdk.SOURCE / "tests/programs/processes.py", name]
    with sdk.started(program, cluster.app_env) as process:
        for _ in range(2):
            assert process.stdout.readline() == "licensed\n"
            with sdk.asleep(cluster, process):
                pass
        assert (process.stdout.read(), process.wait()) == ("", 0)


def test_the_proxy_setting_is_used(cluster):
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        proxy.settimeout(60)
        url = f"http://127.0.0.1:{proxy.getsockname()[1]}"
        with trine.Client(proxy=url, timeout=1) as client, pytest.raises(trine.UnavailableError):
            client.products()
        with proxy.accept()[0] as connection:
            method, target = connection.recv(1000).decode().split()[:2]
    assert method == "CONNECT" and target in cluster.hosts


@pytest.mark.parametrize("library", ["gevent", "eventlet"])
def test_other_greenlets_run_during_waits_and_on_lost(cluster, library):
    program = [sys.executable, sdk.SOURCE / "tests/programs/greenlets.py", library]
    with sdk.started(program, cluster.app_env) as process:
        token = process.stdout.readline().strip()
        assert token.isdigit(), token + process.stdout.read()
        cluster.run("seats", "revoke", token)
        assert (process.stdout.read(), process.wait()) == ("", 0)


def test_asyncio_cancellation_at_any_moment_leaks_no_seat():
    async def job():
        async with trine.aio.seat("demo", wait=60, ttl=3600):
            await asyncio.Event().wait()

    async def main():
        jobs = [asyncio.wait_for(job(), number / 200) for number in range(1, 100)]
        return await asyncio.gather(*jobs, return_exceptions=True)

    assert {type(result) for result in asyncio.run(main())} == {asyncio.TimeoutError}


def test_any_of_several_roots_verifies_a_proof(cluster):
    root = Path(cluster.vendor_root).read_bytes()
    other = sdk.other_vendor_root(cluster).read_bytes()
    with trine.Client(vendor_root=[other, root]).seat("single") as seat:
        proof = seat.info.proof
    assert (proof.token, proof.license, proof.license_seats) == (
        seat.info.token,
        seat.info.license,
        1,
    )
    assert trine.verify_proof(proof.data, vendor_root=root, product="single") == proof
    with pytest.raises(trine.ProofError):
        trine.verify_proof(proof.data[:-1], vendor_root=root, product="single")


def test_license_models(cluster, client):
    sdk.license_suite(cluster)
    with raises(trine.RefusedError, "MAINTENANCE_EXPIRED"):
        client.seat("suite", release_date=date(2021, 1, 1))
    options = {"user": "zoë", "machine": "ws7", "release_date": date(2019, 12, 31)}
    with trine.seats(trine.Item("suite", count=2, version="3.1"), "single", **options) as seats:
        suite, single = (seat.info for seat in seats)
        assert (suite.display_name, suite.count, single.product) == ("Suite", 2, "single")
        assert suite.trial and not suite.overdraft and suite.ends > datetime.now(timezone.utc)
        with pytest.raises(trine.NoSeatError):
            client.seats("demo", "single")
        assert [(s["user"], s["machine"]) for s in sdk.held(cluster)] == [("zoë", "ws7")] * 2
        assert client.seat("suite").info.overdraft
    assert client.consume("suite", 7) == 3
    with raises(trine.RefusedError, "UNITS_EXHAUSTED"):
        asyncio.run(trine.aio.Client().consume("suite", 4))
    eventually(
        lambda: ("suite", 2, 3) in [(p.name, p.total, p.units_left) for p in client.products()]
    )


@pytest.mark.failover
def test_a_consume_with_an_unknown_outcome_is_retried_by_its_id(cluster, client):
    cluster.license("render", "--seats", 1, "--units", 100)
    with trine.Client(timeout=2) as impatient:
        assert impatient.consume("render", 10) == 90
        with cluster.frozen(*NODES), pytest.raises(trine.UnavailableError) as raised:
            impatient.consume("render", 5, id="job 1")
    assert raised.value.outcome_unknown
    assert client.consume("render", 5, id="job 1") == 85
    assert asyncio.run(trine.aio.Client().consume("render", 5, id="job 1")) == 85
    with raises(trine.Error, "ID_REUSED"):
        client.consume("render", 6, id="job 1")
    for id in ("", "x" * 256):
        with pytest.raises(trine.InvalidError, match="1 to 255"):
            client.consume("render", 5, id=id)
    # The command line reads an id in the same way.
    for id, left in (("job 2", 84), ("0123456789abcdef" * 2, 83)):
        cluster.run("units", "consume", "render", 1, "--id", id, env=cluster.app_env)
        assert client.consume("render", 1, id=id) == left


def test_a_charge_is_proved_under_a_pinned_root(cluster, client):
    cluster.license("proved", "--seats", 1, "--units", 10)
    with open(cluster.vendor_root, "rb") as file:
        root = file.read()
    with trine.Client(vendor_root=root) as pinned, trine.Client() as unpinned:
        assert pinned.consume_with_proof("proved", 1) == (9, True)
        assert unpinned.consume_with_proof("proved", 1, required=False) == (8, False)
        with pytest.raises(trine.InvalidError, match="vendor root"):
            unpinned.consume_with_proof("proved", 1)


def test_emergency_mode_is_flagged(cluster, client):
    cluster.license("plant", "--seats", 1, "--allow-emergency")
    with client.seat("plant") as seat:
        before = seat.info
        cluster.run("license", "emergency", before.license, "--yes")
        assert client.seat("plant").info.emergency and not before.emergency


@pytest.mark.failover
def test_an_outage_stops_only_seats_without_tolerance(cluster, client):
    cluster.license("tolerant", "--seats", 1, "--outage-tolerance", "1h")
    losses = queue.Queue()
    tolerant, strict = client.seats("tolerant", "single", ttl=3, on_lost=losses.put)
    with cluster.frozen(*NODES):
        assert isinstance(losses.get(timeout=60), trine.SeatLostError)
        eventually(lambda: tolerant.info.in_outage)
        assert (tolerant.state, strict.state) == (trine.State.AT_RISK, trine.State.OVERDUE)
        with pytest.raises(trine.SeatLostError, match="not renewed"):
            strict.wait_usable(0.1)
        with pytest.raises(trine.UnavailableError):
            trine.Client(timeout=0.5).seat("demo")
        assert losses.empty()
    eventually(lambda: tolerant.state is trine.State.HELD)
