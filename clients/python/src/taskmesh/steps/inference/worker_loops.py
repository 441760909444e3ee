"""Recognizes the code of a pool's worker. A replay can also recognize one by its recorded calls."""

from __future__ import annotations

import asyncio
import dis
import queue
import sys
from collections import abc
from functools import lru_cache
from itertools import pairwise
from types import CodeType
from typing import Any

from ..introspection import is_sdk_frame, module_of

QUEUE_METHODS = frozenset(("get_nowait", "task_done"))
TAKING_METHODS = QUEUE_METHODS | {"pop", "popleft", "popitem"}
READS = TAKING_METHODS | {"get"}
ENTRY_MODULES = ("asyncio.events", "concurrent.futures.thread")
QUEUES = (asyncio.Queue, queue.Queue, queue.SimpleQueue)
ITEM_SOURCES = (*QUEUES, abc.Iterator, abc.AsyncIterator)
MAX_CACHED_FUNCTIONS = 1_024


def takes_items(code: CodeType | None, inputs: list[Any]) -> bool:
    """Judges the function with which an asyncio task or a thread starts."""
    if code is None or not has_loop(code):
        return False
    has_source = any(issubclass(type(one), ITEM_SOURCES) for one in inputs)
    return has_source or not TAKING_METHODS.isdisjoint(code.co_names)


def reads_queue(entry: CodeType) -> bool:
    """Whether the current call comes from a loop over a queue, in `entry` or one of its helpers."""
    frame: Any = sys._getframe()
    while (frame := frame.f_back) and module_of(frame) not in ENTRY_MODULES:
        code = frame.f_code
        if not READS.isdisjoint(code.co_names) and not is_sdk_frame(frame) and has_loop(code):
            if not QUEUE_METHODS.isdisjoint(code.co_names) or _pops_outer_variable(code):
                return True
            values = *frame.f_locals.values(), *map(frame.f_globals.get, code.co_names)
            if "get" in code.co_names and any(issubclass(type(one), QUEUES) for one in values):
                return True
        if code is entry:
            break
    return False


@lru_cache(MAX_CACHED_FUNCTIONS)
def _pops_outer_variable(code: CodeType) -> bool:
    """A local list, such as a stack of pages, belongs to one branch."""
    return any(
        method.opcode in dis.hasname
        and method.argval in TAKING_METHODS
        and source.argval in code.co_freevars
        for source, method in pairwise(dis.get_instructions(code))
    )


@lru_cache(MAX_CACHED_FUNCTIONS)
def has_loop(code: CodeType) -> bool:
    # Every `await` has a backward jump too, of the kind NO_INTERRUPT.
    names = (dis.opname[operation] for operation in code.co_code[::2])
    return any("JUMP_BACKWARD" in name and "NO_INTERRUPT" not in name for name in names)
