"""Lets the calls of one operation take turns. Used only in the background loop."""

import asyncio
from collections.abc import Awaitable, Callable

from ..errors import RefusedError
from .clocks import monotonic
from .delivery import current_delivery

MAX_CALLS_IN_FLIGHT = 128


class CallLine:
    """A call's default timeout stops while it waits, for as long as earlier calls are served."""

    def __init__(self) -> None:
        self._slots = asyncio.Semaphore(MAX_CALLS_IN_FLIGHT)
        #: A call that gives up frees a slot too, but is no progress.
        self._served_at = 0.0

    async def run[T](self, call: Callable[[], Awaitable[T]]) -> T:
        await self._wait_for_turn()
        try:
            response = await call()
            self._served_at = monotonic()
            return response
        except RefusedError:
            self._served_at = monotonic()
            raise
        finally:
            self._slots.release()

    async def _wait_for_turn(self) -> None:
        delivery = current_delivery.get()
        if delivery is None or not self._slots.locked():
            await self._slots.acquire()
            return
        since = monotonic()
        with delivery.waiting(lambda: max(0.0, self._served_at - since)):
            await self._slots.acquire()
