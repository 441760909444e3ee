"""Decides where undos run, without running application code.

A paused handler keeps its clients open, but also its locks, which may be on a server.
"""

from __future__ import annotations

import dis
import gc
import re
from collections import deque
from collections.abc import Iterable
from contextvars import ContextVar
from types import FrameType, FunctionType, ModuleType
from typing import Any

from ..introspection import module_of
from .interface import Handler, UndoPlan

MAX_OBJECTS, MAX_DEPTH = 50_000, 8
#: Their objects are not clients, and their frames hold none of the handler's locks.
SKIPPED_MODULES = (
    "taskmesh.",
    "threading",
    "_thread",
    "asyncio.",
    "_asyncio",
    "logging",
    "pathlib",
)
CLOSING_METHODS = ("close", "aclose", "__exit__", "__aexit__")
LOCKING_CALL = re.compile(r"(?i)(?<![bc])lock|acquire|release|begin|commit|rollback|execute|enter_")


def plan_undos(undos: list[Any], stack: Iterable[FrameType], has_hung: bool) -> UndoPlan:
    if not (clients := _clients_of(undos)):
        return UndoPlan(Handler.UNWIND)
    if has_hung:
        return UndoPlan(Handler.WATCH)  # The handler may hold more than it appears to.
    needs_loop = any(_has_method(one, "aclose", "__aexit__") for one in clients.values())
    if _holds_more(clients, stack):
        return UndoPlan(Handler.WATCH, needs_loop=needs_loop)
    return UndoPlan(Handler.PAUSE, any(_has_method(one, "rollback") for one in clients.values()))


def _clients_of(undos: Iterable[Any]) -> dict[int, Any]:
    """The objects that the functions can reach and that can be closed, by identity."""
    names: set[str] = set()
    found = deque((one, 0) for one in undos)
    seen: dict[int, Any] = {}
    while found and len(seen) < MAX_OBJECTS:
        value, depth = found.popleft()
        if id(value) not in seen:
            seen[id(value)] = value
            if depth < MAX_DEPTH:
                found += ((one, depth + 1) for one in _parts_of(value, names))
    return {key: one for key, one in seen.items() if _has_method(one, *CLOSING_METHODS)}


def _holds_more(clients: dict[int, Any], stack: Iterable[FrameType]) -> bool:
    frames = [one for one in stack if not module_of(one).startswith(SKIPPED_MODULES)]
    values = [one for frame in frames for one in frame.f_locals.values()]
    opened = {id(one) for one in values if _has_method(one, *CLOSING_METHODS)}
    connections = {id(one) for one in values if _has_method(one, "rollback")}
    if connections and connections <= clients.keys():
        # A connection does not wait for its own locks, and may be bound to its thread.
        return False
    codes = {frame.f_code for frame in frames}
    blocks = sum(code.co_code[::2].count(dis.opmap["WITH_EXCEPT_START"]) for code in codes)
    takes_lock = any(LOCKING_CALL.search(name) for code in codes for name in code.co_names)
    return takes_lock or blocks > len(opened) or not opened <= clients.keys()


def _has_method(value: Any, *names: str) -> bool:
    kind = type(value)
    if str(kind.__module__).startswith((*SKIPPED_MODULES, "builtins")):
        return False
    return any(name in vars(owner) for owner in kind.__mro__ for name in names)


def _parts_of(value: Any, names: set[str]) -> list[Any]:
    """Of a module or class, only the attributes that the code seen so far has named."""
    kind = type(value)
    module = value.__module__ if kind is FunctionType else kind.__module__
    if str(module).startswith(SKIPPED_MODULES):
        return []
    if kind is ContextVar:
        return [value.get(None)]
    if kind is FunctionType:
        codes = [value.__code__]
        for code in codes:
            codes += (one for one in code.co_consts if type(one) is type(code))
        names.update(used := [name for code in codes for name in code.co_names])
        bound = value.__closure__, value.__defaults__, value.__kwdefaults__
        return [*bound, *map(value.__globals__.get, used)]
    if kind is ModuleType or issubclass(kind, type):
        owners = [value] if kind is ModuleType else value.__mro__
        return [one for owner in owners for key, one in vars(owner).copy().items() if key in names]
    return [one for one in gc.get_referents(value) if type(one) not in (str, int, float, bytes)]
