"""Checks, before a value is sent, that its annotation will restore it unchanged."""

import dataclasses
import json
from collections import abc, deque
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime, time
from types import NoneType
from typing import Any, NamedTuple

from .values import (
    MismatchError,
    ModelStyle,
    find_disguised,
    has_bytes,
    is_disguised,
    is_model,
    is_native,
    json_of,
    native_json,
    restore,
)

SCALARS = (NoneType, bool, int, float, str)
JSON_TYPES = (*SCALARS, list, dict)
#: In order of preference. Readers in other languages do not know a model's defaults.
FOR_ANY_READER = (ModelStyle(), ModelStyle(by_alias=False))
FOR_PYTHON = (*(style._replace(omit_unset=True) for style in FOR_ANY_READER), *FOR_ANY_READER)


class Change(NamedTuple):
    message: str
    #: False if the value only stays in its JSON form, for lack of an annotation.
    is_loss: bool


def argument_json(value: Any, annotation: Any, path: str) -> str:
    """:raises ValueError: if a parameter with this annotation would get another value"""
    return _unchanged(*encode_as(value, annotation, path, FOR_PYTHON))


def result_json(value: Any, annotation: Any) -> str:
    """Like `argument_json`, but a record that holds only JSON values may become a dict."""
    text, change = encode_as(value, annotation, "result", FOR_ANY_READER)
    if change and not change.is_loss:
        fields = _replace_records(value, "result", lambda record, _: fields_of(record))
        change = None if fields == json.loads(text) else change
    return _unchanged(text, change)


def untyped_json(value: Any, path: str = "data") -> str:
    """For a reader whose annotations are unknown. Only a record brings its own.

    :raises ValueError: if the value needs an annotation
    """
    if text := native_json(value):
        return text
    json_of(value, path)  # Reports a cycle.
    if found := find_disguised(value, path):
        raise MismatchError(
            f"{found[0]} is a {type(found[1]).__name__}; convert it to a dict or a list"
        )
    text, change = encode_as(_replace_records(value, path, _as_dict), Any, path, FOR_ANY_READER)
    if change:
        raise MismatchError(f"{change.message.rpartition(';')[0]}; convert it to a JSON value")
    return text


def _as_dict(record: Any, path: str) -> Any:
    return json.loads(_unchanged(*encode_as(record, type(record), path, FOR_ANY_READER)))


def _replace_records(value: Any, path: str, replace: Callable[[Any, str], Any]) -> Any:
    """A record is a dataclass or a pydantic model."""
    value = value if fields_of(value) is None else replace(value, path)
    if isinstance(value, dict | frozendict):
        return {key: _replace_records(one, f"{path}.{key}", replace) for key, one in value.items()}
    if isinstance(value, list | tuple):
        return [_replace_records(one, f"{path}.{at}", replace) for at, one in enumerate(value)]
    return value


def _unchanged(text: str, change: Change | None) -> str:
    if change:
        raise MismatchError(change.message)
    return text


def encode_as(
    value: Any, annotation: Any, path: str, styles: Sequence[ModelStyle]
) -> tuple[str, Change | None]:
    """Returns the JSON that preserves the value best, and the worst remaining change.

    :raises ValueError: if the value cannot be encoded
    """
    if is_native(value) and not has_bytes(annotation):
        return json_of(value, path), None
    tried: dict[str, Change] = {}
    for style in styles:
        text = json_of(value, path, style)
        if text in tried:
            continue
        try:
            found = find_changes(value, restore(json.loads(text), annotation, path), path)
            change = max(found, key=lambda one: one.is_loss, default=None)
        except MismatchError as error:
            change = Change(str(error), is_loss=True)
        if change is None:
            return text, None
        tried[text] = change
    complete = [json_of(value, path, style) for style in FOR_ANY_READER]
    text = min(complete, key=lambda one: tried[one].is_loss)
    return text, tried[text]


def find_changes(sent: Any, restored: Any, path: str, exact: bool = False) -> Iterator[Change]:
    """:param exact: also report another container class, a lost zone name, and conversions that
    an annotation asks for, such as from a string to a UUID
    """
    if type(sent) is not type(restored) and (exact or not _is_equivalent(sent, restored)):
        if isinstance(sent, str) and isinstance(restored, bytes | bytearray):
            yield Change(f"{path} is a str, which would be read as Base64; pass bytes", True)
        elif exact or type(sent) not in JSON_TYPES or type(restored) in JSON_TYPES:
            yield _type_change(sent, restored, path)
        return
    sent_parts, restored_parts = _parts(sent), _parts(restored)
    if (
        sent_parts is not None
        and restored_parts is not None
        and len(sent_parts) == len(restored_parts)
    ):
        for (key, item), (restored_key, restored_item) in zip(
            sent_parts, restored_parts, strict=True
        ):
            if type(key) is not type(restored_key) or key != restored_key:
                yield from find_changes(key, restored_key, f"a key of {path}", exact)
            yield from find_changes(item, restored_item, f"{path}.{key}", exact)
    elif not _is_equal(sent, restored, exact):
        yield _value_change(path)


def fields_of(value: Any) -> dict[str, Any] | None:
    """The fields of a dataclass or pydantic model."""
    kind = type(value)
    if is_model(kind):
        fields = {name: vars(value).get(name) for name in kind.model_fields}
        return {**fields, **(value.model_extra or {})}
    if dataclasses.is_dataclass(kind):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(kind)}
    return None


def _parts(value: Any) -> list[tuple[Any, Any]] | None:
    if type(value) in SCALARS:
        return None
    if isinstance(value, list | tuple | deque):
        return list(enumerate(value))
    if isinstance(value, abc.Set):
        return list(enumerate(sorted(value, key=_sort_key)))
    items = value if isinstance(value, abc.Mapping) else fields_of(value)
    return None if items is None else list(items.items())


def _sort_key(item: Any) -> str:
    try:
        return json_of(item)
    except ValueError:  # A type that only pydantic can encode.
        return str(item)


def _is_equivalent(sent: Any, restored: Any) -> bool:
    if is_disguised(sent):
        return False
    families = (abc.Mapping, abc.Set, list | tuple | deque, bytes | bytearray, int | float, str)
    if any(isinstance(sent, kind) and isinstance(restored, kind) for kind in (*families, datetime)):
        return True
    # Pydantic makes Page[int] a subclass of Page.
    return any(
        getattr(one, "__pydantic_generic_metadata__", {}).get("origin") is type(other)
        for one, other in ((restored, sent), (sent, restored))
    )


def _is_equal(sent: Any, restored: Any, exact: bool) -> bool:
    if isinstance(sent, datetime | time):
        has_zone = getattr(sent.tzinfo, "key", None) == getattr(restored.tzinfo, "key", None)
        return sent.isoformat() == restored.isoformat() and (has_zone or not exact)
    # The text covers values that never compare equal, such as Decimal("NaN").
    return (sent == restored) is True or _sort_key(sent) == _sort_key(restored)


def _type_change(sent: Any, restored: Any, path: str) -> Change:
    if restored is None:
        return _value_change(path)
    name = type(sent).__name__
    remedy = (
        f"convert it first, or annotate it as {name} in the task's signature, without a union, "
        "and import it at module level"
    )
    if fields_of(restored) is not None:
        remedy = f"annotate it as {name}; in a union, give each class a distinct Literal field"
    message = f"{path} would change from {name} to {type(restored).__name__}; {remedy}"
    return Change(message, is_loss=type(restored) not in JSON_TYPES)


def _value_change(path: str) -> Change:
    remedy = "remove the exclusion, serializer or validator that changes it, or send it separately"
    return Change(f"{path} would not keep its value; {remedy}", is_loss=True)
