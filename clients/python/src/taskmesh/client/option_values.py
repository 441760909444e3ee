"""Conversions that submissions and edits share, and warnings about their values."""

from __future__ import annotations

import sys
import traceback
import warnings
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


def warn_caller(message: str) -> None:
    """Attributes a warning to the first frame outside this package. Call it on the caller's thread."""
    for level, (frame, _) in enumerate(traceback.walk_stack(sys._getframe()), start=1):
        if not frame.f_globals.get("__name__", "").startswith(("taskmesh.", "contextlib")):
            warnings.warn(message, stacklevel=level)
            return
