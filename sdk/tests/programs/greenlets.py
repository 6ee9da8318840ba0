"""Usage: greenlets.py gevent | eventlet. No call may stop the other greenlets."""

import asyncio
import os
import queue
import sys
import threading
import time
import warnings

import trine

if sys.argv[1] == "gevent":
    from gevent import monkey

    monkey.patch_all()
else:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        import eventlet

    eventlet.monkey_patch()

events = queue.Queue()
seat = trine.seat("single", ttl=4, on_lost=events.put)

if os.fork() == 0:
    time.sleep(0.2)  # The inherited greenlet of on_lost runs here, and must report nothing.
    os._exit(events.qsize())
assert os.wait()[1] == 0


def wait_for_the_seat():
    with trine.seat("single", wait=600, on_queue=lambda *at: events.put(at)):
        events.put("granted")


threading.Thread(target=wait_for_the_seat).start()
assert events.get() == (1, 1)
print(seat.info.token)  # The test revokes it.
assert seat.wait_lost().reason == "SEAT_REVOKED"
assert {type(events.get()), type(events.get())} == {trine.SeatLostError, str}


async def main():
    async with trine.aio.seat("demo", on_lost=print) as seat:
        seat.check()


asyncio.run(main())
