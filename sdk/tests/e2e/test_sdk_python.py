"""The Python API, from the installed wheel."""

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
from portal_fixtures import Portal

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
        with raises(trine.NoSeatError, "WAITED_IN_VAIN"):
            trine.seat("single", wait=1)
        raise KeyError
    assert seat.state is trine.State.RELEASED
    seat.release()
    with raises(trine.SeatLostError, "RELEASED"), seat:
        pytest.fail("the block ran without a seat")


def test_an_idle_seat_gets_notice_and_comes_back_with_its_user(cluster, client):
    sdk.license_shared(cluster)
    losses = queue.Queue()
    wish = {"ttl": 3600, "alternatives": ["demo"], "project": "bridge", "user": "ann"}
    with client.seat("shared", on_lost=losses.put, **wish) as seat:
        seat.report_activity()
        eventually(lambda: seat.risk == "SEAT_IDLE" or not seat.usable)
        eventually(lambda: seat.report_activity() or seat.state is trine.State.HELD)
        token = seat.info.token

        with client.seat("shared", wait=60, user="bob"):
            assert losses.get(timeout=60).reason == "SEAT_IDLE"
            assert [holder.user for holder in client.holders("shared")] == ["bob"]
            with client.seat("shared", **wish) as other:
                assert other.info.product == "demo"
            seat.report_activity()
            sdk.expect_usage(cluster, seats=1, waiting=1)
        seat.wait_usable(60)
        assert seat.info.token > token and seat.info.product == "shared"
    with pytest.raises(TypeError):
        client.seat("shared", alternatives="demo")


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


def test_asyncio_cancellation_leaves_the_queue(cluster):
    async def main():
        async with trine.aio.Client() as client, client.seat("single"):
            queued = asyncio.Event()
            request = client.seat("single", wait=600, on_queue=lambda *_: queued.set())
            waiter = asyncio.create_task(request)
            await queued.wait()
            waiter.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiter
            sdk.expect_usage(cluster, seats=1, waiting=0)

    asyncio.run(asyncio.wait_for(main(), 60))


def test_asyncio_cancellation_at_any_moment_leaks_no_seat():
    async def job():
        async with trine.aio.seat("demo", wait=60, ttl=3600):
            await asyncio.Event().wait()

    async def main():
        jobs = [asyncio.wait_for(job(), number / 200) for number in range(1, 100)]
        return await asyncio.gather(*jobs, return_exceptions=True)

    assert {type(result) for result in asyncio.run(main())} == {asyncio.TimeoutError}


def test_asyncio_reports_a_revoked_seat(cluster):
    async def main():
        losses = asyncio.Queue()
        async with trine.aio.seat("single", ttl=5, on_lost=losses.put_nowait) as seat:
            cluster.run("seats", "revoke", seat.info.token)
            assert (await seat.wait_lost()).reason == (await losses.get()).reason == "SEAT_REVOKED"
            assert not seat.usable
            with raises(trine.SeatLostError, "SEAT_REVOKED"):
                await seat.wait_usable()

    asyncio.run(asyncio.wait_for(main(), 60))


def test_proofs_verify_only_under_the_vendors_root(cluster):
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
    with pytest.raises(trine.ProofError):
        trine.Client(vendor_root=other).seat("single")


def test_a_seat_decrypts_protected_files(cluster, client):
    plain, protected = sdk.protected_file(cluster)
    seat = client.seat("single")
    with seat.open(protected) as file:
        assert file.read() == plain.read_bytes()
    protected.write_bytes(protected.read_bytes()[:-1])
    with pytest.raises(trine.ContentError), seat.open(protected) as file:
        file.read()
    seat.release()
    with pytest.raises(trine.SeatLostError):
        seat.open(protected)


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


def test_emergency_mode_is_flagged(cluster, client):
    cluster.license("plant", "--seats", 1, "--allow-emergency")
    with client.seat("plant") as seat:
        before = seat.info
        cluster.run("license", "emergency", before.license, "--yes")
        assert client.seat("plant").info.emergency and not before.emergency


def test_a_borrowed_seat_works_offline(cluster, client):
    cluster.license("field", "--seats", 2, "--borrow", "1d")
    root = Path(cluster.vendor_root).read_bytes()
    assert client.borrow("field", timedelta(hours=1), count=2).count == 2
    assert client.extend_borrowed("field", timedelta(hours=3)).remaining > timedelta(hours=2)
    with cluster.frozen(*NODES):
        assert trine.check_borrowed("field", vendor_root=root).remaining > timedelta(minutes=30)
        with trine.Client(vendor_root=root).seat("field") as seat:
            assert seat.info.borrowed
    client.return_borrowed("field")
    with pytest.raises(trine.NotBorrowedError):
        trine.check_borrowed("field", vendor_root=root)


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


@pytest.fixture
def no_server(cluster, tmp_path):
    env = cluster.bare_env | {"TRINE_LOCAL_DIR": str(tmp_path / "local")}
    with mock.patch.dict("os.environ", env, clear=True):
        yield


def test_a_node_locked_license_from_a_file_needs_no_server(cluster, tmp_path, no_server):
    local, root = trine.Local(), Path(cluster.vendor_root).read_bytes()
    (tmp_path / "request").write_bytes(local.request(root))
    answer = sdk.answer_single(cluster, tmp_path / "request").read_bytes()
    with raises(trine.RefusedError, "PACKAGE_REFUSED"):
        local.install(answer[:-1])
    [installed] = local.install(answer)
    assert (installed.product, installed.seats, installed.reason) == ("single", 1, None)
    plain, protected = sdk.protected_file(cluster)
    with trine.Client(vendor_root=root) as client, client.seat("single") as seat:
        proof = trine.verify_proof(seat.info.proof.data, vendor_root=root, product="single")
        assert (proof.feature_map, proof.subject) == (5, "node-locked")
        assert seat.open(protected).read() == plain.read_bytes()
        assert [client.consume("single", 3, id="job") for _ in range(2)] == [7, 7]
        [product] = client.products()
        assert (product.total, product.free, product.units_left) == (1, 0, 7)
        with raises(trine.NoSeatError, "NO_SEAT_FREE"):
            client.seat("single")
    assert local.deactivate_offline("single")
    assert [license.reason for license in local.status()] == ["DEACTIVATED"]


def test_asyncio_activates_a_ticket(cluster, tmp_path, no_server):
    async def activate(url, ticket, product):
        local = trine.aio.Local(url)
        with raises(trine.RefusedError, "PORTAL_REFUSED"):
            await local.activate("WRONG")
        assert await local.activate(ticket) == await local.status() == await local.sync(product)
        async with trine.aio.Client() as client, client.seat(product):
            with raises(trine.RefusedError, "LOCAL_IN_USE"):
                await local.deactivate(product)
        await local.deactivate(product)
        assert await local.status() == []

    with Portal(tmp_path) as portal:
        asyncio.run(activate(portal.url, *sdk.sell_node_locked(cluster, portal)))
