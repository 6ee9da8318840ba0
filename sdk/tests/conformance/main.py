"""The conformance program of the Python package. README.md describes the protocol.

With the argument `asyncio` it uses `trine.aio`. Otherwise each command blocks the main thread, and
`cancel` is Ctrl-C.
"""

import _thread
import asyncio
import gc
import inspect
import os
import sys
import threading
import time
from pathlib import Path

import trine

api = trine.aio if sys.argv[1:] == ["asyncio"] else trine
client = seats = running = None
started = threading.Semaphore(0)


def say(*fields):
    os.write(1, ("\t".join(map(str, fields)) + "\n").encode())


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
        "wait": ("wait", seconds),
        "ttl": ("ttl", seconds),
        "count": ("count", int),
        "version": ("version", str),
        "or": ("alternatives", str.split),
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
            first = trine.Item(first, options.pop("count", 1), options.pop("version", None))
            options["on_queue"] = lambda *place: say("queued", *place)
            options["on_lost"] = lambda error: say("lost", error.reason)
            seats = await done(client.seats(first, *others, **options))
            return [seat.info.product for seat in seats]
        case ["info"]:
            it = seats[0].info
            return it.product, it.count, it.token, it.feature_map, it.feature_text, int(it.borrowed)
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
        case ["borrow", product, period]:
            await done(client.borrow(product, seconds(period)))
        case ["extend", product, period]:
            await done(client.extend_borrowed(product, seconds(period)))
        case ["return", product]:
            await done(client.return_borrowed(product))
        case ["borrowed", root, product]:
            return [trine.check_borrowed(product, vendor_root=read(root)).count]
        case ["activate", portal, ticket]:
            await done(api.Local(portal).activate(ticket))
        case ["sync"]:
            await done(api.Local().sync())
        case ["deactivate", product]:
            await done(api.Local().deactivate(product))
        case ["request", root, out]:
            Path(out).write_bytes(await done(api.Local().request(read(root))))
        case ["install", path]:
            await done(api.Local().install(read(path)))
        case ["receipt", product, out]:
            Path(out).write_bytes(await done(api.Local().deactivate_offline(product)))
        case ["licenses"]:
            return [license.product for license in await done(api.Local().status())]
        case ["sign-in", portal, ticket]:
            await done(api.Local(portal).sign_in(ticket))
        case ["sign-in", portal]:
            await done(api.Local(portal).sign_in(on_approval=lambda *at: say("approve", *at)))
        case ["sign-out", portal]:
            await done(api.Local(portal).sign_out())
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
        say("error", "CANCELED", "interrupted")
    except (ValueError, trine.Error) as error:
        say("error", "INVALID" if isinstance(error, ValueError) else error.reason, error)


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
