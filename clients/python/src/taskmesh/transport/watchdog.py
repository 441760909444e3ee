"""Monitors a call only once it is slow, so that a fast one needs no second task."""

import asyncio
from collections.abc import Awaitable, Callable


class Watchdog:
    """Starts `watch` if its block lasts `after_seconds`. If `watch` returns an exception before the
    block exits, the block is cancelled and raises that exception.
    """

    def __init__(self, after_seconds: float, watch: Callable[[], Awaitable[Exception]]) -> None:
        self._after_seconds, self._watch = after_seconds, watch
        self._failure: Exception | None = None

    def __enter__(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task, self._cancellations = task, task.cancelling()
        self._pending: asyncio.TimerHandle | asyncio.Task[None]
        self._pending = task.get_loop().call_later(self._after_seconds, self._start)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._pending.cancel()
        # A cancellation from elsewhere takes precedence.
        if self._failure is None or self._task.uncancel() > self._cancellations:
            return
        if kind is asyncio.CancelledError:
            raise self._failure from self._failure.__cause__

    def _start(self) -> None:
        self._pending = asyncio.create_task(self._run())

    async def _run(self) -> None:
        try:
            self._failure = await self._watch()
        except Exception as error:
            self._failure = error
        self._task.cancel()
