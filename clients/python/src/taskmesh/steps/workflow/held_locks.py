"""Looks for a lock that a blocking handler may hold, without running application code.

A thread that waits for a lock cannot be released, so a rollback must know this beforehand.
"""

from __future__ import annotations

import gc
import queue
import re
import threading
from collections import deque
from collections.abc import Iterable
from inspect import CO_GENERATOR
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any

from ..introspection import is_sdk_frame, module_of

MAX_OBJECTS, MAX_DEPTH = 50_000, 8
LOCK = type(threading.Lock())
#: The locks inside their objects are not the handler's.
SKIPPED_MODULES = ("taskmesh.", "threading", "concurrent.", "asyncio.", "logging")
#: The state of a lock in a file or on a server is not visible.
LOCKING_CALL = re.compile(r"(.*_)?lock|flock|lockf|.*[a-z]Lock")


def may_hold_lock(frames: Iterable[FrameType]) -> bool:
    names: set[str] = set()
    found: deque[tuple[Any, int]] = deque()
    for frame in frames:
        if not (is_sdk_frame(frame) or module_of(frame).startswith(SKIPPED_MODULES)):
            if _takes_lock(code := frame.f_code):
                return True
            names.update(code.co_names)
            found.extendleft((one, 0) for one in frame.f_locals.values())
            found.extend((frame.f_globals.get(name), 1) for name in code.co_names)
    seen: dict[int, Any] = {}
    while found and len(seen) < MAX_OBJECTS:
        value, depth = found.popleft()
        if id(value) not in seen:
            seen[id(value)] = value
            if _is_taken(value, depth):
                return True
            if depth < MAX_DEPTH:
                found += ((one, depth + 1) for one in _parts_of(value, names))
    return False


def _takes_lock(code: CodeType) -> bool:
    return any(map(LOCKING_CALL.fullmatch, code.co_names))


def _is_taken(value: Any, depth: int) -> bool:
    kind = type(value)
    if kind is FunctionType:
        # The generator of a context manager that the handler names.
        code = value.__code__
        return depth <= 3 and bool(code.co_flags & CO_GENERATOR) and _takes_lock(code)
    if issubclass(kind, threading.Semaphore):
        # Other branches may take its remaining slots.
        return depth <= 2 or not value._value
    if issubclass(kind, queue.Queue):
        # A pool whose connections are all in use. A local queue without a limit holds work.
        return bool((depth or value.maxsize) and value.unfinished_tasks and not value.queue)
    return kind is LOCK and bool(value.locked())


def _parts_of(value: Any, names: set[str]) -> list[Any]:
    """Of a module or class, only the attributes that the code seen so far has named."""
    kind = type(value)
    if str(value.__module__ if kind is FunctionType else kind.__module__).startswith(
        SKIPPED_MODULES
    ):
        return []
    if kind is FunctionType:
        names.update(used := value.__code__.co_names)
        return [*(value.__closure__ or ()), *map(value.__globals__.get, used)]
    if kind is ModuleType or issubclass(kind, type):
        owners = [value] if kind is ModuleType else value.__mro__
        return [one for owner in owners for key, one in vars(owner).copy().items() if key in names]
    parts = gc.get_referents(value)
    return [one for one in parts if gc.is_tracked(one) or type(one) in (LOCK, dict, tuple)]
