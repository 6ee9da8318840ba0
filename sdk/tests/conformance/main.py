"""The conformance program of the Python package. README.md describes the protocol.

With the argument `asyncio` it uses `trine.aio`. Otherwise each command blocks the main thread, and
`cancel` is Ctrl-C.
"""

import _thread
import asyncio
import gc
import inspect
import logging
import os
import sys
import threading
import time
from pathlib import Path

import trine

api = trine.aio if sys.argv[1:] == ["asyncio"] else trine
client = seats = running = None
roots = []
started = threading.Semaphore(0)


def say(*fields):
    os.write(1, ("\t".join(map(str, fields)) + "\n").encode())


class Log(logging.Handler):
    def emit(self, record):
        say("log", record.levelname, record.getMessage())


def local(portal=None):
    return api.Local(portal, vendor_root=roots or None)


async def done(result):
    return await result if inspect.isawaitable(result) else result


def seconds(milliseconds):
    return int(milliseconds) / 1000


def read(path):
    return Path(path).read_bytes()


def keywords(words):
    known = {
        "root": ("vendor_root", read),
        "timeout": ("timeout", seconds),
        "user": ("user", str),
        "discover": ("discover", bool),
        "auto_sync": ("auto_sync", lambda value: value == "1"),
        "features": ("features", int),
        "others": ("others", int),
        "wait": ("wait", seconds),
        "ttl": ("ttl", seconds),
        "count": ("count", int),
        "version": ("version", str),
        "or": ("alternatives", str.split),
        "pause": ("pause_limit", seconds),
        "reacquire": ("reacquire", bool),
    }
    pairs = (word.split("=") for word in words)
    return {known[name][0]: known[name][1](value) for name, value in pairs}


async def run(words):
    global client, seats
    match words:
        case ["client", *options]:
            client = api.Client(**keywords(options))
        case ["close"]:
            await done(client.close())
        case ["acquire", products, *options]:
            (first, *others), options = products.split(","), keywords(options)
            item = {it: options.pop(it) for it in ("count", "version", "features") if it in options}
            first, features = trine.Item(first, **item), options.pop("others", 0)
            others, options["alternatives"] = (
                [trine.Item(name, features=features) for name in names]
                for names in (others, options.get("alternatives", []))
            )
            options["on_queue"] = lambda *place: say("queued", *place)
            options["on_lost"] = lambda error: say("lost", error.reason, error.code)
            seats = await done(client.seats(first, *others, **options))
            return [seat.info.product for seat in seats]
        case ["info"]:
            it = seats[0].info
            return it.product, it.count, it.token, it.feature_map, it.feature_text, int(it.borrowed)
        case ["labels", name]:
            it = seats[0].info
            return it.licensee, it.fields[name], it.valid_through
        case ["risk"]:
            return seats[0].risk or "", seats[0].risk_code or ""
        case ["check"]:
            seats[0].check()
        case ["wait-usable"]:
            await done(seats[0].wait_usable())
        case ["activity"]:
            seats[0].report_activity()
        case ["release"]:
            await done(seats.release())
        case ["forget"]:
            client = seats = None
            gc.collect()
        case ["verify", root, product]:
            data = seats[0].info.proof.data
            return [trine.verify_proof(data, vendor_root=read(root), product=product).token]
        case ["open", path, out]:
            with await done(seats[0].open(path)) as file:
                Path(out).write_bytes(file.read())
        case ["call", function, text, *portal]:
            call = seats[0].call(function, text.encode(), portal=next(iter(portal), None))
            return [(await done(call)).decode()]
        case ["consume", product, units, *id]:
            return [await done(client.consume(product, int(units), id=next(iter(id), None)))]
        case ["products"]:
            return [f"{product.name}={product.total}" for product in await done(client.products())]
        case ["holders", product]:
            return [holder.user for holder in await done(client.holders(product))]
        case ["borrow", product, period, features]:
            await done(client.borrow(product, seconds(period), features=int(features)))
        case ["extend", product, period]:
            await done(client.extend_borrowed(product, seconds(period)))
        case ["return", product]:
            await done(client.return_borrowed(product))
        case ["borrowed", root, product]:
            return [trine.check_borrowed(product, vendor_root=read(root)).count]
        case ["activate", portal, ticket]:
            await done(local(portal).activate(ticket))
        case ["trial", portal, product, email]:
            await done(local(portal).start_trial(product, email=email))
        case ["replace", portal, ticket]:
            await done(local(portal).replace_machine(ticket))
        case ["sync"]:
            await done(local().sync())
        case ["deactivate", product]:
            await done(local().deactivate(product))
        case ["request", root, out]:
            Path(out).write_bytes(await done(local().request(read(root))))
        case ["install", path]:
            await done(local().install(read(path)))
        case ["receipt", product, out]:
            Path(out).write_bytes(await done(local().deactivate_offline(product)))
        case ["licenses"]:
            return [license.product for license in await done(local().status())]
        case ["problems"]:
            return [f"{it.reason or ''}/{it.code or ''}" for it in await done(local().status())]
        case ["pin", root]:
            roots.append(read(root))
        case ["log"]:
            logging.getLogger("trine").addHandler(Log())
            logging.getLogger("trine").setLevel(logging.DEBUG)
        case ["sign-in", portal, ticket]:
            await done(local(portal).sign_in(ticket))
        case ["sign-in", portal]:
            await done(local(portal).sign_in(on_approval=lambda *at: say("approve", *at)))
        case ["join", code, *everyone]:
            await done(local().join(code, all_users=bool(everyone)))
        case ["sign-out", portal]:
            await done(local(portal).sign_out())
        case ["bench", product, rounds]:
            return [await time_acquire(product) for _ in range(int(rounds))]
        case _:
            sys.exit(f"unknown command {words}")
    return []


async def time_acquire(product):
    start = time.perf_counter_ns()
    seat = client.seat(product) if api is trine else await client.seat(product)
    elapsed = time.perf_counter_ns() - start
    await done(seat.release())
    return elapsed // 1000


async def reply(line):
    try:
        started.release()
        say("ok", *await run(line.split("\t")))
    except (KeyboardInterrupt, asyncio.CancelledError):
        say("error", "CANCELED", "CANCELED", "interrupted")
    except (ValueError, trine.Error) as error:
        cause = ["INVALID"] * 2 if isinstance(error, ValueError) else [error.reason, error.code]
        say("error", *cause, error)


def handle(line):
    global running
    if line == "ping":
        say("pong")
    elif line == "cancel":
        running.cancel()
    else:
        running = loop.create_task(reply(line))


def read_commands():
    for line in map(bytes.decode, sys.stdin.buffer):
        if api is trine and line == "ping\n":
            say("pong")
        elif api is trine and line == "cancel\n":
            _thread.interrupt_main()
        else:
            loop.call_soon_threadsafe(handle, line.removesuffix("\n"))
            # Ctrl-C must not arrive before the command runs.
            if api is trine:
                started.acquire()
    loop.call_soon_threadsafe(loop.stop)


loop = asyncio.new_event_loop()
threading.Thread(target=read_commands).start()
loop.run_forever()
