"""Usage: hold.py [PRODUCT]

Waits for a seat, then works on each line of input while it is licensed. Ctrl-C ends the wait.
After a sleep or an outage, it pauses until it has a seat again.
"""

import sys

import trine

try:
    with trine.seat(
        sys.argv[1] if len(sys.argv) > 1 else "demo",
        ttl=10,
        wait=600,
        on_queue=lambda position, length: print(f"waiting: {position} of {length}"),
        on_lost=lambda error: print(f"paused or lost: {error.reason}: {error}"),
    ) as seat:
        print("licensed")
        for line in sys.stdin:
            seat.wait_usable()
            print("done:", line, end="")
except trine.Error as error:
    sys.exit(str(error))
except KeyboardInterrupt:
    sys.exit("canceled")
