"""Recognizes the code of a pool's worker. A replay can also recognize one by its recorded calls."""

from __future__ import annotations

import asyncio
import dis
import queue
from collections import abc
from functools import lru_cache
from types import CodeType
from typing import Any

TAKING_METHODS = frozenset(("get_nowait", "task_done", "pop", "popleft", "popitem"))
ITEM_SOURCES = (asyncio.Queue, queue.Queue, queue.SimpleQueue, abc.Iterator, abc.AsyncIterator)
MAX_CACHED_FUNCTIONS = 1_024


def takes_items(code: CodeType | None, inputs: list[Any]) -> bool:
    """Judges the function with which an asyncio task or a thread starts."""
    if code is None or not has_loop(code):
        return False
    has_source = any(issubclass(type(one), ITEM_SOURCES) for one in inputs)
    return has_source or not TAKING_METHODS.isdisjoint(code.co_names)


@lru_cache(MAX_CACHED_FUNCTIONS)
def has_loop(code: CodeType) -> bool:
    # Every `await` has a backward jump too, of the kind NO_INTERRUPT.
    names = (dis.opname[operation] for operation in code.co_code[::2])
    return any("JUMP_BACKWARD" in name and "NO_INTERRUPT" not in name for name in names)
