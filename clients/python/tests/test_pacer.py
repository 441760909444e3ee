"""A burst of calls starts in order, as fast as earlier calls finish."""

import asyncio

import pytest

from taskmesh.transport import pacer
from taskmesh.transport.pacer import MAX_RUNNING_CALLS, Pacer

CALLS = 3 * MAX_RUNNING_CALLS


def test_a_burst_starts_in_order() -> None:
    own, started = Pacer(), list[int]()

    async def work(number: int) -> None:
        started.append(number)
        await asyncio.sleep(0)

    async def call(number: int) -> None:
        await own.run(lambda: work(number))

    async def run() -> int:
        calls = [asyncio.create_task(call(number)) for number in range(CALLS)]
        await asyncio.sleep(0)
        count = len(started)
        calls.pop().cancel()
        await asyncio.gather(*calls, call(CALLS))
        return count

    assert asyncio.run(run()) == MAX_RUNNING_CALLS
    assert started == [*range(CALLS - 1), CALLS]


def test_all_calls_start_if_none_finishes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pacer, "CHECK_SECONDS", 0.001)

    async def run() -> list[int]:
        own, barrier = Pacer(), asyncio.Barrier(CALLS)
        async with asyncio.timeout(60):
            return await asyncio.gather(*(own.run(barrier.wait) for _ in range(CALLS)))

    assert len(asyncio.run(run())) == CALLS
