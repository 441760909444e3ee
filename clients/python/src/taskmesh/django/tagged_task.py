"""Tasks whose arguments keep their types without annotations, as in Celery."""

import base64
import inspect
import json
from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any
from uuid import UUID

from django.utils.functional import Promise

from ..type_hints import signature_of
from ..values import MAX_SAFE_INTEGER, MismatchError, json_of
from .registry import DjangoTask

TAG_KEYS = {"$type", "$value"}
#: By tag: the class, and its conversions to and from JSON. A datetime is also a date.
CODECS: dict[str, tuple[type, Callable[[Any], Any], Callable[[Any], Any]]] = {
    "datetime": (datetime, datetime.isoformat, datetime.fromisoformat),
    "date": (date, date.isoformat, date.fromisoformat),
    "time": (time, time.isoformat, time.fromisoformat),
    "decimal": (Decimal, str, Decimal),
    "uuid": (UUID, str, UUID),
    "bytes": (bytes, lambda value: base64.b64encode(value).decode(), base64.b64decode),
    "int": (int, str, int),
    # A dict that would otherwise be mistaken for a tagged value.
    "dict": (
        dict,
        lambda value: [[key, tagged(item)] for key, item in value.items()],
        lambda pairs: {key: untagged(item) for key, item in pairs},
    ),
}


def tagged(value: Any) -> Any:
    if isinstance(value, Promise):
        return str(value)
    if isinstance(value, list | tuple):
        return [tagged(item) for item in value]
    if isinstance(value, dict) and value.keys() != TAG_KEYS:
        return {_key_text(key): tagged(item) for key, item in value.items()}
    if isinstance(value, int) and abs(value) <= MAX_SAFE_INTEGER:
        return value
    for tag, (kind, encode, _) in CODECS.items():
        if isinstance(value, kind):
            return {"$type": tag, "$value": encode(value)}
    return value


def _key_text(key: Any) -> Any:
    """Celery and Django also turn these keys into strings."""
    return json.dumps(key) if isinstance(key, int | float | None) else key


def untagged(value: Any) -> Any:
    """:raises MismatchError: if a tagged value is malformed"""
    if isinstance(value, list):
        return [untagged(item) for item in value]
    if not isinstance(value, dict):
        return value
    if value.keys() != TAG_KEYS:
        return {key: untagged(item) for key, item in value.items()}
    try:
        return CODECS[value["$type"]][2](value["$value"])
    except (KeyError, TypeError, ValueError, ArithmeticError) as error:
        raise MismatchError(f"{value!r:.200} is not a valid tagged value") from error


class TaggedTask[**P, R](DjangoTask[P, R]):
    def _signature_of(self, function: Callable[..., Any]) -> inspect.Signature:
        """A decorator may take other arguments than the function that it wraps."""
        return signature_of(function, follow_wrapped=False)

    def _parameter_type(self, key: str) -> Any:
        return Any

    def _result_json(self, value: Any) -> str:
        """Tags the values that the return annotation does not preserve."""
        try:
            return super()._result_json(value)
        except ValueError:
            return json_of(tagged(value), "result")

    def _data_of(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        return {key: tagged(value) for key, value in super()._data_of(args, kwargs).items()}

    def _restore_arguments(self, data: dict[str, Any]) -> dict[str, Any]:
        return {key: untagged(value) for key, value in super()._restore_arguments(data).items()}
