"""Usage: processes.py NAME [ARGUMENT]. Scenarios that need an interpreter of their own."""

import asyncio
import ctypes
import gc
import logging.handlers
import multiprocessing
import os
import queue
import signal
import socket
import sys
import threading
import time
import warnings
from contextlib import suppress

import trine


def is_taken(product):
    try:
        trine.seat(product).release()
    except trine.NoSeatError:
        return True
    return False


def exit_while_holding_and_waiting():
    trine.Client().seat("single", ttl=3600, on_lost=print)
    gc.collect()
    warnings.filterwarnings("ignore", "seat .* is still held")
    assert is_taken("single")
    queued = threading.Event()

    def wait():
        try:
            trine.seat("single", wait=3600, ttl=3600, on_queue=lambda *_: queued.set())
        except trine.ClosedError:
            pass

    threading.Thread(target=wait, daemon=True).start()
    queued.wait()
    asyncio.run(trine.aio.seat("demo", ttl=3600))


def fork():
    asyncio.run(trine.aio.seat("demo"))
    with trine.seat("single", on_lost=print) as seat:
        if os.fork() == 0:
            seat.wait_usable()
            assert seat.usable and not trine.held()
            own = (trine.seat("demo"), asyncio.run(trine.aio.seat("demo")))
            assert trine.held() == own and all(seat.usable for seat in own)
            sys.exit()
        assert os.wait()[1] == 0
        assert seat.usable and is_taken("single")


def orphan():
    """A child's seat ends with its parent, although the lease lasts."""
    report, reporter = os.pipe()
    if os.fork() == 0:
        seat = trine.seat("demo", ttl=8)
        if os.fork() == 0:
            os.write(reporter, f"{seat.wait_lost().reason} {seat.state.value}".encode())
        os._exit(0)
    assert os.read(report, 99) == b"LEASE_ENDED lost"


def terminated(how):
    """Neither `Pool.terminate` nor SIGTERM waits for a long call, and both free the seat."""
    if how == "pool":
        for _ in range(5):
            with multiprocessing.Pool(2) as workers:
                workers.map(worker, ["demo"] * 4)
        return
    report, reporter = os.pipe()
    if (child := os.fork()) == 0:
        worker("single")
        os.write(reporter, b"1")
        sum(range(10**15))
    os.read(report, 1)
    os.kill(child, signal.SIGTERM)
    assert os.wait()[1] == signal.SIGTERM and not is_taken("single")


def logs_after_fork():
    def expect_a_record():
        with socket.socket() as closed, suppress(trine.UnavailableError):
            closed.bind(("127.0.0.1", 0))
            host = f"127.0.0.1:{closed.getsockname()[1]}"
            trine.Client(host, timeout=0.5).products()
        while host not in logged.get().getMessage():
            pass

    logged = queue.SimpleQueue()
    logging.basicConfig(level=logging.DEBUG, handlers=[logging.handlers.QueueHandler(logged)])
    expect_a_record()
    if os.fork() == 0:
        expect_a_record()
        sys.exit()
    assert os.wait()[1] == 0


def daemon():
    trine.seat("single").release()
    for pairs in (0, 16):
        if os.fork() == 0:
            os.closerange(3, 1024)
            ends = [end for _ in range(pairs) for end in socket.socketpair()]
            for end in ends:
                end.send(b"data")
            gc.collect()
            trine.seat("single").release()
            assert all(end.recv(8, socket.MSG_DONTWAIT) == b"data" for end in ends)
            sys.exit()
        assert os.wait()[1] == 0


def notebook():
    sys.ps1 = "In : "  # IPython sets this.
    cell, variables = compile('seat = trine.seat("demo")', "cell", "exec"), {"trine": trine}
    with warnings.catch_warnings(record=True) as warned:
        for _ in range(3):
            exec(cell, variables)
        first, second, third = trine.held()
        assert third == variables["seat"] != first
        assert [(w.filename, str(w.message).split(" is ")[0]) for w in warned] == [
            ("cell", f"seat {seat.info.token} of demo") for seat in (first, second)
        ]
        trine.held().release()
        assert not trine.held() and variables["seat"].state is trine.State.RELEASED

        # A seat without a reference is fine until the program asks for another.
        trine.seat("single")
        assert len(warned) == 2
        assert is_taken("Single") and len(warned) == 3


def idle_threads(api):
    async def main():
        async with trine.aio.seat("demo", on_lost=print):
            return os.listdir("/proc/self/task")

    if api == "asyncio":
        assert len(asyncio.run(main())) <= 3
    else:
        with trine.seat("demo", on_lost=print):
            assert len(os.listdir("/proc/self/task")) <= 3


kept = []


def worker(product):
    kept.append(trine.seat(product, ttl=3600))
    return kept[-1].info


def pool(method):
    with trine.seat("single"), multiprocessing.get_context(method).Pool(2) as workers:
        assert len({info.token for info in workers.map(worker, ["demo"] * 4)}) == 4
        errors = []
        workers.apply_async(worker, ["single"], error_callback=errors.append)
        workers.close()
        workers.join()
        assert [(type(e), e.reason) for e in errors] == [(trine.NoSeatError, "NO_SEAT_FREE")]
        assert is_taken("single")


def start_late_thread():
    def work():
        threading.main_thread().join()
        seat.check()

    seat = trine.seat("single", ttl=3600)
    threading.Thread(target=work).start()


def thread_outlives_worker(method):
    worker = multiprocessing.get_context(method).Process(target=start_late_thread)
    worker.start()
    worker.join()
    assert not is_taken("single")


def start_watching_thread():
    def watch():
        with suppress(trine.ClosedError):
            seat.wait_lost()

    seat = trine.seat("single", ttl=3600)
    threading.Thread(target=watch).start()


def worker_ends_although_a_thread_waits():
    worker = multiprocessing.get_context("fork").Process(target=start_watching_thread)
    worker.start()
    worker.join()
    assert not is_taken("single")


def exit_without_handlers():
    """As the workers of Celery do."""
    if (child := os.fork()) == 0:
        trine.seat("single", ttl=3600)
        multiprocessing.util._exit_function()
        os._exit(0)
    os.waitpid(child, 0)
    assert not is_taken("single")


def exit_in_on_lost():
    logged = queue.Queue()
    logging.getLogger("trine").addHandler(logging.handlers.QueueHandler(logged))
    with trine.seat("single", ttl=4, reacquire=True, on_lost=sys.exit) as seat:
        for _ in range(2):
            print("licensed")
            assert "SystemExit" in logged.get().getMessage()
            seat.wait_usable()


def blocked_event_loop():
    async def main():
        losses = asyncio.Queue()
        async with trine.aio.seat(
            "single", ttl=4, reacquire=True, on_lost=losses.put_nowait
        ) as seat:
            for _ in range(2):
                token = seat.info.token
                print("licensed")
                # The loop is blocked until the seat is back, and must still learn of the loss.
                while seat.info.token == token:
                    time.sleep(0.05)
                assert isinstance(await losses.get(), trine.SeatLostError)
                await seat.wait_usable()

    asyncio.run(main())


def hold_the_gil():
    with trine.seat("single", ttl=4) as seat:
        ctypes.PyDLL(None).sleep(5)
        seat.check()


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
