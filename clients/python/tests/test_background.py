"""Blocking calls into the background loop."""

import asyncio
import signal
import threading
from concurrent.futures import CancelledError, ThreadPoolExecutor

import pytest

from taskmesh.transport.background import CALLS_PER_ITERATION, BackgroundLoop

WAIT_SECONDS = 30


def test_an_exception_from_a_signal_handler_cancels_the_work() -> None:
    background, cancelled, interrupted = BackgroundLoop(), threading.Event(), threading.Event()
    caller = threading.get_ident()

    def interrupt(*_: object) -> None:
        if not interrupted.is_set():
            interrupted.set()
            raise KeyboardInterrupt

    async def work() -> None:
        try:
            # A signal that arrives just before the caller blocks does not wake it.
            while True:
                signal.pthread_kill(caller, signal.SIGUSR1)
                await asyncio.sleep(0.05)
        finally:
            cancelled.set()

    previous = signal.signal(signal.SIGUSR1, interrupt)
    try:
        with pytest.raises(KeyboardInterrupt):
            background.run(work())
        assert cancelled.wait(WAIT_SECONDS)
    finally:
        background.close(lambda: None)
        signal.signal(signal.SIGUSR1, previous)


def test_closing_the_loop_cancels_a_blocked_call() -> None:
    background, started = BackgroundLoop(), threading.Event()

    async def work() -> None:
        started.set()
        await asyncio.Future()

    with ThreadPoolExecutor(1) as thread:
        call = thread.submit(background.run, work())
        assert started.wait(WAIT_SECONDS)
        background.close(lambda: None)

    assert isinstance(call.exception(), CancelledError)


def test_a_burst_of_calls_starts_in_order_over_many_iterations() -> None:
    background, has_arrived = BackgroundLoop(), threading.Event()
    started: list[int] = []
    counts: list[int] = []

    async def work(n: int) -> None:
        started.append(n)
        await asyncio.sleep(0)
        counts.append(len(started))

    async def burst() -> None:
        background.loop.call_soon_threadsafe(has_arrived.wait)
        calls = asyncio.gather(*(background.arun(work(n)) for n in range(1_000)))
        await asyncio.sleep(0)
        has_arrived.set()
        await calls

    asyncio.run(burst())
    background.close(lambda: None)

    assert started == list(range(1_000))
    assert counts[0] <= 2 * CALLS_PER_ITERATION
