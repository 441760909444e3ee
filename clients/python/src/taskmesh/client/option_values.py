"""Conversions that several calls share."""

from typing import Literal

from ..errors import converting
from ..times import Duration, milliseconds, seconds_of

Priority = Literal["high", "normal", "low"] | int
PRIORITIES = {"high": 8, "normal": 5, "low": 2}


def wire_priority(priority: Priority) -> int:
    if isinstance(priority, str) and priority not in PRIORITIES:
        raise ValueError("not a priority")
    return PRIORITIES[priority] if isinstance(priority, str) else priority


def optional_ms(duration: Duration | None) -> int | None:
    return None if duration is None else milliseconds(duration)


def limited_ms(field: str, duration: Duration, max_seconds: int) -> int:
    with converting(field, duration, f"0 to {max_seconds} seconds, or a timedelta"):
        if not 0 <= seconds_of(duration) <= max_seconds:
            raise ValueError("out of range")
    return milliseconds(duration)
