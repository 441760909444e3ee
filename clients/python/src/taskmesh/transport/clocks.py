"""Clocks that keep calls correct if this machine's time is wrong, or a test has frozen it."""

import time

from ..times import now_ms

#: Smaller changes are ignored, because they would reorder tasks that are due together.
TOLERANCE_MS = 500
#: The source of `time.monotonic`, on macOS and on other systems. Windows has neither.
_MONOTONIC = getattr(time, "CLOCK_UPTIME_RAW", getattr(time, "CLOCK_MONOTONIC", None))


def monotonic() -> float:
    """Equals `time.monotonic`, but freezegun does not stop it."""
    return time.monotonic() if _MONOTONIC is None else time.clock_gettime(_MONOTONIC)


class LogClock:
    """Estimates the mesh's log time. It follows the local clock until it has a reading."""

    def __init__(self) -> None:
        #: Log time minus monotonic time, and the margin of error of that offset.
        self._sample: tuple[float, float] | None = None
        self._correction_ms = 0

    def observe(self, log_time_ms: int, sent_at: float) -> None:
        """:param sent_at: when the request was sent, on the monotonic clock"""
        error_ms = (monotonic() - sent_at) * 1000 / 2
        self._sample = log_time_ms - (sent_at * 1000 + error_ms), error_ms

    def log_time_of(self, local_ms: int) -> int:
        if self._sample is not None:
            origin_ms, error_ms = self._sample
            ahead_ms = round(origin_ms + monotonic() * 1000 - now_ms())
            if abs(ahead_ms - self._correction_ms) > TOLERANCE_MS + error_ms:
                self._correction_ms = ahead_ms
        return local_ms + self._correction_ms

    def now_ms(self) -> int:
        return self.log_time_of(now_ms())
