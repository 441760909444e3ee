"""Encodes Python values as plain JSON, and restores them from type annotations."""

from __future__ import annotations

import base64
import dataclasses
import functools
import inspect
import json
import logging
import math
import re
import sys
import typing
from collections import abc, deque
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path, PurePath
from types import NoneType, SimpleNamespace, UnionType
from typing import Any, get_args, get_origin
from uuid import UUID

logger = logging.getLogger(__package__)

MAX_SAFE_INTEGER = 2**53 - 1
LONG_INTEGER = re.compile(r"-?[0-9]{16,}")
DIGITS_TO_ZERO = bytes.maketrans(b"123456789", b"0" * 9)
COLLECTIONS: dict[Any, Any] = {
    **{kind: kind for kind in (list, tuple, set, frozenset, deque)},
    **dict.fromkeys((abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    **dict.fromkeys((abc.Set, abc.MutableSet), set),
}
#: Linters move these imports under `if TYPE_CHECKING`, where annotations cannot find them.
COMMON_NAMES = {
    kind.__name__: kind
    for kind in (UUID, Decimal, Path, datetime, date, time, timedelta, abc.Mapping, *COLLECTIONS)
}

_encode = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode


class MismatchError(ValueError):
    """A value cannot be converted between its Python type and JSON."""


def json_of(value: Any, path: str = "data") -> str:
    """:raises ValueError: naming the part of the value that cannot be encoded"""
    try:
        # Most values need no conversion, and the native encoder is much faster.
        with suppress(TypeError, ValueError):
            text = _encode(value)
            if b"0" * 16 not in text.encode().translate(DIGITS_TO_ZERO):
                return text
        text = _encode(_plain(value, path))
        text.encode()
    except RecursionError:
        raise ValueError(f"{path} contains itself or is nested too deeply") from None
    except UnicodeEncodeError:
        raise ValueError(f"{path} contains invalid Unicode; send it as bytes") from None
    return text


def _plain(value: Any, path: str) -> Any:
    match value:
        case Enum():
            return _plain(value.value, path)
        case None | bool() | str():
            return value
        case int():
            return value if _survives_double(value) else str(value)
        case float():
            if not math.isfinite(value):
                raise ValueError(f"{path} is {value}, which JSON cannot represent; use None")
            return value
        case abc.Mapping():
            return {_key(key, path): _plain(item, f"{path}.{key}") for key, item in value.items()}
        case list() | tuple() | deque():
            return [_plain(item, f"{path}.{at}") for at, item in enumerate(value)]
        case abc.Set():
            return sorted(_plain(list(value), path), key=_encode)
        case UUID() | Decimal() | PurePath():
            return str(value)
        case date() | time():
            return value.isoformat()
        case timedelta():
            return value.total_seconds()
        case bytes() | bytearray():
            return base64.b64encode(value).decode()
    kind = type(value)
    if _is_model(kind):
        dumped = value.model_dump(mode="json", by_alias=True, round_trip=True)
        _reject_masked(value.model_dump(by_alias=True, round_trip=True), dumped, path)
        return _plain(dumped, path)
    if dataclasses.is_dataclass(kind):
        names = [field.name for field in dataclasses.fields(kind)]
        return _plain({name: getattr(value, name) for name in names}, path)
    raise ValueError(f"{path} has the unsupported type {kind.__name__}; convert it to a JSON value")


def _key(key: Any, path: str) -> Any:
    plain = _plain(key, f"a key of {path}")
    if isinstance(plain, list | dict):
        raise MismatchError(f"{path} has a {type(key).__name__} as a key; use a string")
    return plain


def _survives_double(number: int) -> bool:
    """Whether JavaScript prints the same digits, which is the mesh's rule for integers."""
    size = abs(number)
    return size <= MAX_SAFE_INTEGER or (size < 10**21 and Decimal(repr(float(size))) == size)


def _is_model(kind: type) -> bool:
    return hasattr(kind, "model_validate_json")


def _reject_masked(value: Any, dumped: Any, path: str) -> None:
    """Pydantic replaces secrets with asterisks, which the handler would take for the value."""
    if hasattr(value, "get_secret_value") and dumped == "*" * 10:
        raise ValueError(f"{path} is a secret that pydantic masks; give it a field serializer")
    if isinstance(value, dict) and isinstance(dumped, dict):
        for item, (key, plain) in zip(value.values(), dumped.items(), strict=False):
            _reject_masked(item, plain, f"{path}.{key}")
    elif isinstance(value, abc.Collection) and isinstance(dumped, list):
        for at, (item, plain) in enumerate(zip(value, dumped, strict=False)):
            _reject_masked(item, plain, f"{path}.{at}")


def restore(value: Any, annotation: Any, path: str, strict: bool = False) -> Any:
    """Converts parsed JSON to the annotated type. JSON's own types are not validated.

    :param strict: reject any mismatch, in order to choose among the members of a union
    :raises MismatchError:
    """
    if annotation is Any or annotation is type(value) or (value is None and not strict):
        return value
    try:
        return _restore(value, annotation, path, strict)
    except MismatchError:
        raise
    except (TypeError, ValueError, ArithmeticError, AttributeError) as error:
        name = getattr(annotation, "__name__", annotation)
        raise MismatchError(f"{path} is not a valid {name}: {error}") from error


def _restore(value: Any, annotation: Any, path: str, strict: bool) -> Any:
    kind: Any = get_origin(annotation) or annotation
    args = get_args(annotation)
    if kind is typing.Union or kind is UnionType:
        return _restore_union(value, args, path, strict)
    if kind is typing.Annotated:
        return restore(value, args[0], path, strict)
    if kind is typing.Literal:
        for choice in args:
            if _plain(choice, path) == value:
                return choice
    elif kind is object or not isinstance(kind, type):
        # A NewType or a `type` alias.
        target = getattr(kind, "__supertype__", None) or getattr(kind, "__value__", Any)
        return restore(value, target, path, strict)
    elif parse := _parser(kind):
        return parse(value)
    elif isinstance(value, dict) and (dataclasses.is_dataclass(kind) or hasattr(kind, "__total__")):
        return _restore_record(value, kind, path, strict)
    elif isinstance(value, dict) and issubclass(kind, abc.Mapping):
        keys, items = (*args, Any, Any)[:2]
        return {
            _restore_key(key, keys, f"a key of {path}"): restore(
                item, items, f"{path}.{key}", strict
            )
            for key, item in value.items()
        }
    elif isinstance(value, list) and (kind in COLLECTIONS or hasattr(kind, "_fields")):
        return _restore_items(value, kind, args, path, strict)
    elif kind is int and isinstance(value, str) and LONG_INTEGER.fullmatch(value):
        return int(value)
    elif kind is float and isinstance(value, int):
        return value
    if strict:
        raise MismatchError(f"{path} is not a valid {annotation}")
    return value


@functools.lru_cache(maxsize=1024)
def _parser(kind: Any) -> abc.Callable[[Any], Any] | None:
    if issubclass(kind, Enum | UUID | PurePath):
        return typing.cast(abc.Callable[[Any], Any], kind)
    if issubclass(kind, Decimal):
        return lambda value: kind(str(value))
    if issubclass(kind, date | time):
        return lambda value: kind.fromisoformat(value)
    if issubclass(kind, timedelta):
        return lambda value: kind(seconds=value)
    if issubclass(kind, bytes | bytearray):
        return lambda value: kind(base64.b64decode(value, validate=True))
    if _is_model(kind):
        # A strict model would reject the strings that hold its 64-bit integers.
        options = {"strict": False}
        if "by_name" in inspect.signature(kind.model_validate_json).parameters:
            options["by_name"] = True
        return lambda value: kind.model_validate_json(_encode(value), **options)
    return None


def _restore_union(value: Any, members: tuple[Any, ...], path: str, strict: bool) -> Any:
    if type(value) in members:
        return value
    for member in members:
        with suppress(MismatchError):
            return restore(value, member, path, strict=True)
    return restore(value, next(one for one in members if one is not NoneType), path, strict)


def _restore_key(key: str, annotation: Any, path: str) -> Any:
    """JSON turns numeric keys into strings."""
    with suppress(MismatchError):
        return restore(key, annotation, path, strict=True)
    with suppress(ValueError):
        return restore(json.loads(key), annotation, path, strict=True)
    return restore(key, annotation, path)


def _restore_items(
    value: list[Any], kind: Any, args: tuple[Any, ...], path: str, strict: bool
) -> Any:
    is_named = kind not in COLLECTIONS
    if is_named:
        args = tuple(_field_types(kind).values())
    if is_named or (kind is tuple and ... not in args):
        types = [*args, *[Any] * len(value)]
    else:
        types = [args[0] if args else Any] * len(value)
    items = [restore(item, types[at], f"{path}.{at}", strict) for at, item in enumerate(value)]
    return kind(*items) if is_named else COLLECTIONS[kind](items)


def _restore_record(value: dict[str, Any], kind: Any, path: str, strict: bool) -> Any:
    """Restores a dataclass or TypedDict. Stored values may have fields that were since removed."""
    types = _field_types(kind)
    if strict and value.keys() - types.keys():
        raise MismatchError(f"{path} has fields that {kind.__name__} lacks")
    items = {
        name: restore(item, types.get(name, Any), f"{path}.{name}", strict)
        for name, item in value.items()
    }
    if hasattr(kind, "__total__"):
        return items
    given = [field for field in dataclasses.fields(kind) if field.name in items]
    record = kind(**{field.name: items[field.name] for field in given if field.init})
    for field in given:
        if not field.init:
            object.__setattr__(record, field.name, items[field.name])
    return record


@functools.lru_cache(maxsize=1024)
def _field_types(kind: Any) -> dict[str, Any]:
    with suppress(Exception):
        return typing.get_type_hints(kind)
    return {
        name: _resolve(annotation, getattr(sys.modules.get(base.__module__), "__dict__", {}))
        for base in reversed(kind.__mro__)
        for name, annotation in inspect.get_annotations(base).items()
    }


def annotation_of(function: Any, name: str) -> Any:
    """The type of a parameter, or of the result for "return". Any if there is none."""
    function = inspect.unwrap(function)
    if isinstance(function, functools.partial):
        return annotation_of(function.func, name)
    if isinstance(function, type):
        return function if name == "return" else Any
    try:
        annotation = getattr(function, "__annotations__", {}).get(name, Any)
    except NameError as error:  # Python 3.14 evaluates annotations on first access.
        _warn_unresolved(f"in {function.__qualname__}", str(error))
        return Any
    return _resolve(annotation, getattr(function, "__globals__", {}))


def _resolve(annotation: Any, names: dict[str, Any]) -> Any:
    """Resolves one annotation at a time, so that a missing name does not affect the others."""
    if isinstance(annotation, type):
        return annotation
    holder = SimpleNamespace(__annotations__={"value": annotation})
    try:
        return typing.get_type_hints(holder, dict(COMMON_NAMES), names)["value"]
    except Exception as error:
        _warn_unresolved(str(annotation), str(error))
        return Any


@functools.lru_cache(maxsize=1024)
def _warn_unresolved(annotation: str, reason: str) -> None:
    logger.warning(
        "values annotated %s stay plain JSON (%s); import the type at module level to restore them",
        annotation,
        reason,
    )
