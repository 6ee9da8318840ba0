"""Runs three asyncio jobs, each with its own seat. A job pauses during an outage."""

import asyncio

import trine


async def job(number: int) -> None:
    async with trine.aio.seat("demo", wait=60) as seat:
        for _ in range(3):
            await seat.wait_usable()
            await asyncio.sleep(0.1)  # A unit of work.
        print(f"licensed: job {number}")


async def main() -> None:
    await asyncio.gather(job(1), job(2), job(3))


asyncio.run(main())
