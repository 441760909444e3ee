"""Monitoring of slow calls."""

import asyncio

import pytest

from taskmesh.transport.watchdog import Watchdog


@pytest.mark.parametrize("expected", [TimeoutError, asyncio.CancelledError])
def test_a_block_raises_the_failure_unless_it_is_also_cancelled(expected):
    async def call():
        task = asyncio.current_task()

        async def watch():
            if expected is asyncio.CancelledError:
                task.cancel()
            return TimeoutError()

        with pytest.raises(expected), Watchdog(0, watch):
            await asyncio.Future()
        return task.cancelling()

    assert asyncio.run(call()) == (expected is asyncio.CancelledError)


def test_watching_stops_with_the_block():
    async def call():
        started, failure = asyncio.Event(), asyncio.Future()

        async def watch():
            started.set()
            return await failure

        with Watchdog(0, watch):
            await started.wait()
        return failure.cancelled()

    assert asyncio.run(call())
