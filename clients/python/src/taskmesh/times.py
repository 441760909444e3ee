"""Durations and the clock."""

import time
from datetime import datetime, timedelta

#: Numbers are seconds.
Duration = float | timedelta
#: What an error message asks for, if `epoch_ms` fails.
AWARE_DATETIME = "a datetime with a time zone, such as datetime.now(UTC)"


def seconds_of(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def milliseconds(duration: Duration) -> int:
    """A positive duration never rounds to 0, which often means "no limit"."""
    seconds = seconds_of(duration)
    return round(seconds * 1000) or int(seconds > 0)


def epoch_ms(moment: datetime) -> int:
    """A naive datetime could be in UTC or in local time, so it raises `ValueError`."""
    if moment.utcoffset() is None:
        raise ValueError("no time zone")
    return round(moment.timestamp() * 1000)


def now_ms() -> int:
    return time.time_ns() // 1_000_000
