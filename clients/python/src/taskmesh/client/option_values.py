"""Conversions that submissions and edits share."""

from __future__ import annotations

from typing import Literal

from ..times import Duration, milliseconds

Priority = Literal["high", "normal", "low"] | int
PRIORITIES = {"high": 8, "normal": 5, "low": 2}


def wire_priority(priority: Priority) -> int:
    if isinstance(priority, str) and priority not in PRIORITIES:
        raise ValueError("not a priority")
    return PRIORITIES[priority] if isinstance(priority, str) else priority


def optional_ms(duration: Duration | None) -> int | None:
    return None if duration is None else milliseconds(duration)
