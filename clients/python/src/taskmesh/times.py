"""Durations and the clock."""

import re
import time
from datetime import UTC, datetime, timedelta
lazy from email.utils import parsedate_to_datetime

#: Numbers are seconds.
Duration = float | timedelta
#: A duration, or a Retry-After header as it is: seconds, an HTTP date, or None.
Delay = Duration | str | None
#: The mesh's maximum for the delay of a retry, and for a block.
MAX_DELAY_SECONDS = 86_400
#: What an error message asks for, if `epoch_ms` fails.
AWARE_DATETIME = "a datetime with a time zone, such as datetime.now(UTC)"


def seconds_of(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def delay_seconds(delay: Delay) -> float:
    """At most a day. A header never yields 0, and one that is missing or invalid yields a second."""
    if not isinstance(delay, str | None):
        return min(seconds_of(delay), MAX_DELAY_SECONDS)
    text = (delay or "").strip()
    try:
        if re.fullmatch(r"[0-9]+(\.[0-9]+)?", text):
            seconds = float(text)
        else:
            moment = parsedate_to_datetime(text)
            seconds = moment.replace(tzinfo=moment.tzinfo or UTC).timestamp() - time.time()
    except ValueError:
        seconds = 1
    return min(max(0.001, seconds), MAX_DELAY_SECONDS)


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
