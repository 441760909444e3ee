"""A clock for timeouts, which stops while a large message is in transit.

On a slow link, every call waits behind such a message. A resend would only add to the queue.
"""

import asyncio
from collections.abc import Awaitable, Callable

from .clocks import monotonic
from .watchdog import Watchdog

#: The slowest link that timeouts allow for in advance: 512 kbit/s.
SLOW_LINK_BYTES_PER_SECOND = 64_000
#: A link that is always saturated must not postpone a timeout forever.
MAX_EXTENSION_SECONDS = 300.0


class TransferClock:
    def __init__(self) -> None:
        self.stopped_seconds = 0.0
        self._stopped_until = 0.0

    def now(self) -> float:
        return monotonic() - self.stopped_seconds

    def transferred(self, since: float) -> None:
        """Data was in transit from the monotonic time `since` until now. Transfers may overlap."""
        now = monotonic()
        self.stopped_seconds += now - max(since, self._stopped_until)
        self._stopped_until = now

    async def wait_for[T](
        self, work: Awaitable[T], seconds: float, now: Callable[[], float] = monotonic
    ) -> T:
        """:raises TimeoutError: after `seconds` by `now`, without the time of transfers"""
        stopped_before, deadline = self.stopped_seconds, now() + seconds

        async def watch() -> Exception:
            while True:
                extension = min(self.stopped_seconds - stopped_before, MAX_EXTENSION_SECONDS)
                if (remaining_seconds := deadline + extension - now()) <= 0:
                    return TimeoutError()
                await asyncio.sleep(remaining_seconds)

        with Watchdog(seconds, watch):
            return await work
