"""Converts and validates the values of `CurrentTask.progress`."""

import math
from contextlib import suppress
from typing import Any, NamedTuple

from .round_trip import untyped_json

MAX_BYTES = 8_192


class Progress(NamedTuple):
    """A number outside 0 to 100 has both fields: it is clamped, and kept as data."""

    percent: float | None
    #: JSON text.
    data: str | None


def progress_of(value: Any) -> Progress:
    """:raises ValueError, TypeError: if the mesh cannot store the value"""
    percent = None
    # A percentage is whatever float() accepts, such as a Decimal or "50".
    with suppress(TypeError, ValueError, OverflowError):
        percent = None if isinstance(value, bool) else float(value)
    if percent is not None and not isinstance(value, str):
        if math.isnan(percent):
            raise ValueError("it is NaN")
        if 0 <= percent <= 100 or math.isinf(percent):
            return Progress(clamped(percent), None)
        value = value if isinstance(value, int) else percent
    data = untyped_json(value, "progress")
    if (size := len(data.encode())) > MAX_BYTES:
        raise ValueError(f"it has {size} bytes")
    return Progress(None if percent is None or math.isnan(percent) else clamped(percent), data)


def clamped(percent: float) -> float:
    return min(100.0, max(0.0, percent))


def ignored_warning(error: Exception) -> str:
    """The warning in the task's log."""
    return f"progress was ignored: {error}; pass a number, or JSON of at most {MAX_BYTES} bytes"
