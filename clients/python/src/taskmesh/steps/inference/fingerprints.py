"""Digests the values that a function or coroutine is given, without running application code."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from itertools import islice
from pathlib import PurePath
from types import FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple
from uuid import UUID

from ..replay.branches import digest

MAX_DEPTH, MAX_PARTS, MAX_LEAVES, MAX_TEXT_LENGTH = 4, 24, 64, 2_048
#: Further IDs share one digest.
MAX_IDS = 4
SCALARS = (int, float, UUID, Decimal, date, timedelta, PurePath)
ID_FIELD = re.compile(r"(.*_)?(id|pk|key|uuid|name)|.*Id")
#: A time of day, or the seconds to nanoseconds since the epoch.
CLOCK_READING = re.compile(r"\d\d:\d\d:\d\d|^[12]\d{9}(\d{3}){0,3}(\.\d+)?$")


class Fingerprint(NamedTuple):
    #: The digest of all simple values, or "" if there are none.
    values: str
    #: The digests of those that rarely change between runs: no times, and no mutable state.
    ids: tuple[str, ...]


def fingerprint(inputs: Iterable[Any]) -> Fingerprint:
    leaves: list[tuple[str, bool]] = []
    for value in islice(inputs, MAX_PARTS):
        # Another thread may be changing a container, or an integer may be too long to print.
        with suppress(RuntimeError, ValueError):
            leaves += islice(_leaves(value, MAX_DEPTH, True), MAX_LEAVES)
    values = digest("\0".join(text for text, _ in leaves)) if leaves else ""
    return Fingerprint(values, tuple(digest(text) for text, is_id in leaves if is_id))


def describe(function: Any) -> tuple[str, str, str]:
    """The `values`, `ids` and `shape` of an `Identity`."""
    values, ids = fingerprint(inputs := inputs_of(function))
    if len(ids) > MAX_IDS:
        ids = (*ids[:MAX_IDS], digest(str(ids)))
    code = getattr(getattr(function, "func", None), "__code__", None)
    return values, " ".join(ids), digest(f"{getattr(code, 'co_name', '')} {len(inputs)}")[:4]


def inputs_of(function: Any, depth: int = MAX_DEPTH) -> list[Any]:
    """Its bound arguments, defaults and closure."""
    kind = type(function)
    if kind is partial:
        found = [*function.args, *function.keywords.values(), function.func]
    elif kind is MethodType:
        found = [function.__self__]
    elif kind is FunctionType:
        found = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
        for cell in function.__closure__ or ():
            with suppress(ValueError):  # The variable is not assigned yet.
                found.append(cell.cell_contents)
    else:
        return [function]
    return [one for part in found[:MAX_PARTS] if depth for one in inputs_of(part, depth - 1)]


def _leaves(value: Any, depth: int, is_id: bool) -> Iterator[tuple[str, bool]]:
    # `isinstance` would evaluate a lazy proxy.
    kind = type(value)
    if issubclass(kind, Enum):
        yield str(value._name_), is_id
    elif issubclass(kind, (str, bytes)):
        text = f"{value[:MAX_TEXT_LENGTH]}{value[MAX_TEXT_LENGTH:][-MAX_TEXT_LENGTH:] or ''}"
        yield text, is_id and not CLOCK_READING.search(text)
    elif issubclass(kind, SCALARS):
        is_id = is_id and not issubclass(kind, (float, datetime, timedelta))
        yield str(value), is_id and not CLOCK_READING.search(str(value))
    elif depth and issubclass(kind, (list, tuple)):
        items = list.__iter__(value) if issubclass(kind, list) else tuple.__iter__(value)
        for item in islice(items, MAX_PARTS):
            yield from _leaves(item, depth - 1, is_id and issubclass(kind, tuple))
    elif depth:
        for name, item in islice(_fields_of(value).items(), MAX_PARTS):
            is_id_field = is_id and type(name) is str and ID_FIELD.fullmatch(name) is not None
            yield from _leaves(item, depth - 1, is_id_field)


def _fields_of(value: Any) -> dict[Any, Any]:
    kind = type(value)
    if issubclass(kind, dict):
        return dict(islice(dict.items(value), MAX_PARTS))
    if issubclass(kind, type | ModuleType):
        return {}
    fields: dict[Any, Any] = {}
    with suppress(AttributeError, TypeError):
        fields |= object.__getattribute__(value, "__dict__")
    for name in vars(kind).get("__slots__", ()):
        with suppress(AttributeError):
            fields[name] = object.__getattribute__(value, name)
    if str(kind.__module__).startswith("taskmesh."):
        # The rest of a context or handle differs between runs.
        return {"id": fields.get("id")}
    return {name: one for name, one in fields.items() if name == "_id" or str(name)[:1] != "_"}
