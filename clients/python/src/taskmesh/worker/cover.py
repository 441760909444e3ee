"""The worker's half of crash detection: it must abort before the leader can mistake it for dead.

A witness is a node to which the worker holds a presence stream. The durations are part of the
protocol. See "Crash detection" in docs/reference/worker-protocol.md.
"""

import math
from typing import NamedTuple

WITNESSES = 3
COVER_SECONDS = 8.0


class Grace(NamedTuple):
    #: How long a witness may report the closed stream.
    exposure_seconds: float
    #: An exposed worker that has had no cover for this long aborts its tasks.
    reconnect_seconds: float


SHORT_GRACE = Grace(6.0, 0.6)
#: For a stream through a proxy, which may be restarting.
LONG_GRACE = Grace(10.0, 4.5)


class Exposure(NamedTuple):
    since: float
    until: float


class Cover:
    """A worker is exposed while a witness may report one of its streams as closed, and covered
    while another would report it as present. Times are from the monotonic clock."""

    def __init__(self) -> None:
        self._covered_until = [-math.inf] * WITNESSES
        self._exposures: dict[Grace, Exposure] = {}

    def extend(self, slot: int, sent_at: float) -> None:
        self._covered_until[slot] = sent_at + COVER_SECONDS

    def on_stream_closed(self, slot: int, now: float) -> None:
        self._covered_until[slot] = min(now, self._covered_until[slot])

    def expose(self, grace: Grace, now: float) -> None:
        """An established stream ended with a status other than OK."""
        current = self._exposures.get(grace)
        since = current.since if current is not None and now < current.until else now
        self._exposures[grace] = Exposure(since, now + grace.exposure_seconds)

    def is_exposed(self, now: float) -> bool:
        return any(now < exposure.until for exposure in self._exposures.values())

    def is_reconnecting(self, now: float) -> bool:
        """The worker has lost its cover, and can still save its tasks by reconnecting."""
        return self.is_exposed(now) and now >= max(self._covered_until) and not self.must_abort(now)

    def must_abort(self, now: float) -> bool:
        return any(
            now < until and now - max(since, *self._covered_until) >= grace.reconnect_seconds
            for grace, (since, until) in self._exposures.items()
        )
