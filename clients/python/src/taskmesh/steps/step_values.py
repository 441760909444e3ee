"""Stores a step's result or error so that every run gets the same value, with the same types.

A result is plain JSON if the function's return annotation restores it. Otherwise its parts are
tagged with their classes: `{"$python": {"total": {"$Decimal": "9.99"}}}`. Reading imports only what
the application imports lazily. It constructs only the kinds of classes that an annotation could,
and exceptions.
"""

import dataclasses
import inspect
import json
import sys
from collections import Counter, OrderedDict, abc, deque
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from importlib import import_module
from itertools import accumulate
from pathlib import Path, PurePosixPath
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

from ..errors import NonRetryableError, message_of, warn_once
from ..round_trip import FOR_PYTHON, SCALARS, encode_as, fields_of, find_changes
from ..values import (
    MAX_SAFE_INTEGER,
    Match,
    MismatchError,
    build_dataclass,
    is_model,
    json_of,
    restore,
)

MAX_VALUE_BYTES = 16 * 1_048_576
#: Limits on the arguments, attributes and group members of a stored error.
MAX_ERROR_PARTS = 50
MAX_ERROR_PART_LENGTH = 4_096
MAX_CAUSES = 3
MAX_CAUSE_LENGTH = 16_384
#: Handlers branch on these. Other nested attributes may hold credentials, and are not stored.
CODE_ATTRIBUTES = ("code", "status", "status_code")
ENVELOPE = "$python"
MODEL_TAG = "$model"
SUBPACKAGES = ("client", "steps", "transport", "worker")
MAPPINGS = (dict, frozendict, OrderedDict, Counter)
SEQUENCES = (tuple, set, frozenset, deque)
LEAF_TYPES = (int, bytes, bytearray, UUID, Decimal, datetime, date, time, timedelta, PurePosixPath)
#: Tagged without their modules, some of which differ between Python versions.
STANDARD_TYPES: dict[str, type] = {
    kind.__name__: kind for kind in (*MAPPINGS, *SEQUENCES, *LEAF_TYPES, type(Path()))
}


class StatusCodes:
    """Replaces an attribute of a replayed error that could not be stored, such as a response."""

    def __init__(self, codes: dict[str, Any], is_truthy: bool) -> None:
        vars(self).update(codes)
        self._is_truthy = is_truthy

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(f"a replayed error does not have {name!r}; read it inside the step")

    def __bool__(self) -> bool:
        # A response of `requests` is false if its status is an error.
        return self._is_truthy


def step_json(value: Any, annotation: Any) -> str:
    """A serializer of the application can raise any error."""
    text = _encode(value, annotation)
    if (size := len(text.encode())) > MAX_VALUE_BYTES:
        raise ValueError(f"it has {size} bytes of JSON, and the limit is 16 MiB")
    return text


def stored_value(subject: str, text: str, annotation: Any) -> Any:
    """Restores plain JSON, such as a child's result."""
    try:
        return restore(json.loads(text or "null"), annotation, "value")
    except MismatchError as error:
        raise NonRetryableError(f"{subject} does not match its type: {error}") from None


def error_json(error: Exception, is_replayed: bool) -> str:
    stored = _describe(error, MAX_CAUSES)
    if is_replayed and (kind := type(stored_error(json.dumps(stored)))) is not type(error):
        warn_once(
            f"a replay will raise {kind.__name__} in place of {type(error).__qualname__}, which "
            "cannot be rebuilt; catch it inside the step, or raise a module-level exception class"
        )
    return json.dumps(stored)


def stored_error(text: str) -> Exception:
    return _rebuild(json.loads(text))


def _describe(error: Exception, causes: int) -> dict[str, Any]:
    kind = type(error)
    stored: dict[str, Any] = {
        "name": kind.__name__,
        "message": message_of(error)[:MAX_ERROR_PART_LENGTH],
        "classes": [_class_name(base) for base in kind.__mro__ if issubclass(base, Exception)],
    }
    if causes > 0 and isinstance(error.__cause__, Exception):
        cause = _describe(error.__cause__, causes - 1)
        if len(json.dumps(cause)) <= MAX_CAUSE_LENGTH:
            stored["cause"] = cause
    if isinstance(error, ExceptionGroup):
        # A large group keeps one member of each class, so that `except*` still matches.
        members = list(error.exceptions)
        if len(members) > MAX_ERROR_PARTS:
            members = list({type(one): one for one in members}.values())[:MAX_ERROR_PARTS]
        described = [_describe(one, causes) for one in members]
        return stored | {"message": error.message, "members": described}
    # Built-in classes keep attributes such as `errno` in slots.
    slots = {
        name: value
        for name, _ in inspect.getmembers(kind, inspect.ismemberdescriptor)
        if not name.startswith("__") and (value := getattr(error, name, None)) is not None
    }
    args = _small_values(dict(enumerate(error.args)))
    stored["args"] = list(args.values()) if len(args) == len(error.args) else [stored["message"]]
    attributes = slots | vars(error)
    stored["attributes"] = small = _small_values(attributes)
    stored["codes"] = {
        name: codes
        for name, value in list(attributes.items())[:MAX_ERROR_PARTS]
        if name not in small and (codes := _codes_of(value))
    }
    return stored


def _codes_of(value: Any) -> tuple[dict[str, Any], bool] | None:
    """The arguments of `StatusCodes`. Reading them runs application code that may raise."""
    found, is_truthy = {}, True
    for name in CODE_ATTRIBUTES:
        with suppress(Exception):
            found[name] = getattr(value, name)
    if not (codes := _small_values(found)):
        return None
    with suppress(Exception):
        is_truthy = bool(value)
    return codes, is_truthy


def _small_values(values: dict[Any, Any]) -> dict[Any, Any]:
    small = {}
    for key, value in list(values.items())[:MAX_ERROR_PARTS]:
        with suppress(Exception):
            if len(text := _encode(value, Any)) <= MAX_ERROR_PART_LENGTH:
                small[key] = json.loads(text)
    return small


def _rebuild(stored: dict[str, Any]) -> Exception:
    error = _rebuild_without_cause(stored)
    if "cause" in stored:
        object.__setattr__(error, "__cause__", _rebuild(stored["cause"]))
    return error


def _rebuild_without_cause(stored: dict[str, Any]) -> Exception:
    """Uses the nearest class that works. Skips `__init__`, whose parameters may not be `args`."""
    for kind in map(_find_class, stored.get("classes", ())):
        if kind is None or not issubclass(kind, Exception):
            continue
        with suppress(Exception):
            if issubclass(kind, ExceptionGroup):
                members = list(map(_rebuild, stored["members"]))
                return ExceptionGroup.__new__(kind, stored["message"], members)
            error = kind.__new__(kind)
            args = [step_result(json.dumps(one), Any) for one in stored["args"]]
            object.__setattr__(error, "args", args)
            for name, value in stored["attributes"].items():
                with suppress(AttributeError, ValueError):
                    object.__setattr__(error, name, step_result(json.dumps(value), Any))
            for name, (codes, is_truthy) in stored.get("codes", {}).items():
                with suppress(AttributeError, ValueError):
                    values = {key: step_result(json.dumps(one), Any) for key, one in codes.items()}
                    object.__setattr__(error, name, StatusCodes(values, is_truthy))
            return error
    return Exception(stored["message"])


def _encode(value: Any, annotation: Any) -> str:
    text = json_of(value, "result", FOR_PYTHON[0])
    with suppress(ValueError):
        if not any(find_changes(value, step_result(text, annotation), "result", exact=True)):
            return text
    try:
        text = json_of({ENVELOPE: _tag(value, "result")})
        for found in find_changes(value, step_result(text, Any), "result"):
            raise MismatchError(found.message)
    except ValueError:
        # The annotation may ask for a conversion, such as from a defaultdict to a dict.
        text, _ = encode_as(value, annotation, "result", FOR_PYTHON)
        if annotation is Any or any(find_changes(value, step_result(text, annotation), "result")):
            raise
    return text


def step_result(text: str, annotation: Any) -> Any:
    """:raises ValueError: if the classes have changed"""
    value = json.loads(text or "null")
    if isinstance(value, dict) and value.keys() == {ENVELOPE}:
        return _untag(value[ENVELOPE], "result")
    return restore(value, annotation, "result")


def _tag(value: Any, path: str) -> Any:
    kind = type(value)
    if kind in SCALARS and (kind is not int or abs(value) <= MAX_SAFE_INTEGER):
        return value
    if kind is list:
        return [_tag(item, f"{path}.{index}") for index, item in enumerate(value)]
    if kind is dict and all(type(key) is str for key in value) and not _is_tag(value):
        return {key: _tag(item, f"{path}.{key}") for key, item in value.items()}
    content: Any
    if kind in MAPPINGS:
        content = [[_tag(key, path), _tag(item, f"{path}.{key}")] for key, item in value.items()]
    elif _is_sequence(kind):
        content = _tag(list(value), path)
    elif dataclasses.is_dataclass(kind):
        content = _tag(fields_of(value), path)
    elif kind is datetime and isinstance(value.tzinfo, ZoneInfo) and value.tzinfo.key:
        content = [value.replace(tzinfo=None).isoformat(), value.tzinfo.key, value.fold]
    elif isinstance(value, abc.Mapping):
        raise MismatchError(f"{path} is a {kind.__name__}; convert it to a dict")
    else:
        text, change = encode_as(value, kind, path, FOR_PYTHON)
        if is_model(kind) and (change or _find_class(_class_name(kind)) is not kind):
            return {MODEL_TAG: _model_parts(value, path)}
        content = json.loads(text)
    return {f"${_class_name(kind)}": content}


def _untag(value: Any, path: str) -> Any:
    if isinstance(value, list):
        return [_untag(item, f"{path}.{index}") for index, item in enumerate(value)]
    if not isinstance(value, dict):
        return value
    if not _is_tag(value):
        return {key: _untag(item, f"{path}.{key}") for key, item in value.items()}
    ((tag, content),) = value.items()
    if tag == MODEL_TAG:
        return _build_model(content, path)
    kind = _require_class(tag[1:], path)
    try:
        return _construct(kind, content, path)
    except (TypeError, LookupError) as error:
        raise MismatchError(f"{path} is not a valid {kind.__name__}: {error}") from error


def _model_parts(model: Any, path: str) -> list[Any]:
    """For a generic model, or one that its class cannot validate, as API clients construct them."""
    kind, generic = type(model), model.__pydantic_generic_metadata__
    args = generic["args"] if all(isinstance(one, type) for one in generic["args"]) else ()
    classes = [_class_name(one) for one in (generic["origin"] or kind, *args)]
    names = (name for name, field in kind.model_fields.items() if not field.exclude)
    fields = {name: vars(model).get(name) for name in names} | (model.model_extra or {})
    return [classes, _tag(fields, path), sorted(model.model_fields_set)]


def _build_model(parts: list[Any], path: str) -> Any:
    (name, *arg_names), fields, fields_set = parts
    if not is_model(kind := _require_class(name, path)):
        raise MismatchError(f"{path} has the class {name}, which is not a pydantic model")
    if (args := tuple(map(_find_class, arg_names))) and all(args):
        kind = kind[args]
    # A subclass may override this method to convert the fields.
    construct = sys.modules["pydantic"].BaseModel.model_construct.__func__
    return construct(kind, set(fields_set), **_untag(fields, path))


def _require_class(name: str, path: str) -> Any:
    if (kind := _find_class(name)) is None:
        raise MismatchError(
            f"{path} has the class {name}, which cannot be found; "
            "define and import it at module level"
        )
    return kind


def _construct(kind: Any, content: Any, path: str) -> Any:
    if kind in MAPPINGS:
        return kind(dict(_untag(content, path)))
    if _is_sequence(kind):
        return kind(_untag(content, path)) if kind in SEQUENCES else kind(*_untag(content, path))
    if dataclasses.is_dataclass(kind):
        return build_dataclass(kind, _untag(content, path))
    if kind is datetime and isinstance(content, list):
        local, zone, fold = content
        return datetime.fromisoformat(local).replace(tzinfo=ZoneInfo(zone), fold=fold)
    try:
        return restore(content, kind, path, Match.VALID)
    except MismatchError as error:
        raise MismatchError(f"{error}; return a JSON value instead") from error


def _is_tag(value: dict[str, Any]) -> bool:
    return len(value) == 1 and next(iter(value)).startswith("$")


def _is_sequence(kind: type) -> bool:
    return kind in SEQUENCES or (issubclass(kind, tuple) and hasattr(kind, "_fields"))


def _class_name(kind: type) -> str:
    if STANDARD_TYPES.get(kind.__name__) is kind:
        return kind.__name__
    # A pool process imports the main module under another name.
    return f"{kind.__module__.replace('__mp_main__', '__main__')}:{kind.__qualname__}"


def _find_class(name: str) -> type | None:
    module, _, qualified = name.partition(":")
    found: Any = sys.modules.get(module) or _lazy_module(module) or _moved_module(module)
    for part in qualified.split("."):
        found = getattr(found, "__dict__", {}).get(part)
    return found if isinstance(found, type) else STANDARD_TYPES.get(name)


def _lazy_module(path: str) -> Any:
    """A replay skips the step that would have run the lazy import of this module or its package."""
    for name in accumulate(path.split("."), "{}.{}".format):
        if name in sys.lazy_modules:
            with suppress(ImportError):
                import_module(name)
    return sys.modules.get(path)


def _moved_module(path: str) -> Any:
    """Releases up to 0.6.0 stored this package's classes without their subpackages."""
    package, _, name = path.partition(".")
    if package != "taskmesh":
        return None
    paths = (f"{package}.{one}.{name}" for one in SUBPACKAGES)
    return next(filter(None, map(sys.modules.get, paths)), None)
