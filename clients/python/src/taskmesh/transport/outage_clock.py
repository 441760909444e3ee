"""A clock for default timeouts, which stops while the mesh waits for Redis."""

from .clocks import monotonic


class OutageClock:
    """:param is_fixed: whether it never stops, because the application has set the timeout"""

    def __init__(self, is_fixed: bool = False) -> None:
        self.is_fixed = is_fixed
        self._earlier_seconds = 0.0
        #: The latest stop, by the monotonic clock.
        self._stopped_from = self._stopped_until = 0.0

    def stopped_seconds(self) -> float:
        latest_seconds = min(monotonic(), self._stopped_until) - self._stopped_from
        return self._earlier_seconds + latest_seconds

    def now(self) -> float:
        return monotonic() - self.stopped_seconds()

    def announce(self, wait_seconds: float) -> None:
        """:param wait_seconds: how much longer a node waits for Redis; 0 if it is not waiting"""
        if not self.is_fixed:
            self._earlier_seconds = self.stopped_seconds()
            self._stopped_from = monotonic()
            self._stopped_until = self._stopped_from + wait_seconds
