"""Encodes Python values as plain JSON, and restores them from type annotations."""

import base64
import dataclasses
import functools
import json
import marshal
import math
import re
import sys
import typing
from collections import Counter, OrderedDict, abc, defaultdict, deque
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, auto
from pathlib import PurePath
from types import MappingProxyType, NoneType, UnionType
from typing import Any, get_args, get_origin
from uuid import UUID

from .type_hints import field_types, required_keys, signature_of, substitute, underlying

MAX_SAFE_INTEGER = 2**53 - 1
LONG_INTEGER = re.compile(r"-?[0-9]{16,}")
#: What `str` returns for a finite Decimal.
DECIMAL = re.compile(r"-?(?:0|[1-9][0-9]*)(\.[0-9]+)?(E[-+][0-9]+)?")
DIGITS_TO_ZERO = bytes.maketrans(b"123456789", b"0" * 9)
#: In JSON whose digits are all 0: a key that may not have been a string.
CONVERTED_KEY = re.compile(rb'"(?:-?0[-+.0e]*|true|false|null)":')
COLLECTIONS: dict[Any, Any] = {
    **{kind: kind for kind in (list, tuple, set, frozenset, deque)},
    **dict.fromkeys((abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    **dict.fromkeys((abc.Set, abc.MutableSet), set),
}
#: What restores each class of mapping from a dict. The others arrive as that dict.
MAPPINGS: dict[Any, Any] = {
    **{kind: kind for kind in (frozendict, OrderedDict, Counter, MappingProxyType)},
    defaultdict: functools.partial(defaultdict, None),
}
#: It predates frozendict.
MARSHAL_VERSION = 4

_encode = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode


class MismatchError(ValueError):
    """A value cannot be converted between its Python type and JSON."""


class Match(Enum):
    """How closely JSON must fit an annotation."""

    #: JSON's own types are not validated.
    LOOSE = auto()
    VALID = auto()
    #: Valid, and without unknown fields. This chooses among the members of a union.
    EXACT = auto()


class ModelStyle(typing.NamedTuple):
    """How pydantic models are written."""

    by_alias: bool = True
    omit_unset: bool = False


COMPLETE = ModelStyle()


def native_json(value: Any) -> str | None:
    """Encodes a value that needs no conversion. Most do not, and this is much faster."""
    try:
        text = _encode(value)
        shape = text.encode().translate(DIGITS_TO_ZERO)
        is_suspect = b"0" * 16 in shape or CONVERTED_KEY.search(shape)
        is_changed = not is_native(value) if is_suspect else find_disguised(value, "")
        return None if is_changed else text
    except TypeError, ValueError, RecursionError:
        return None


def is_native(value: Any) -> bool:
    """Whether JSON returns an equal value in every language."""
    try:
        is_equal = json.loads(_encode(value), parse_int=_portable_integer) == value
        return bool(is_equal) and not find_disguised(value, "")
    except TypeError, ValueError, RecursionError:
        return False


def is_disguised(value: Any) -> bool:
    """Whether `json` writes it as a dict or a list, although neither can stand in for it."""
    return isinstance(value, frozendict) or (isinstance(value, tuple) and hasattr(value, "_fields"))


def find_disguised(value: Any, path: str) -> tuple[str, Any] | None:
    """The first such part of a value, with its path."""
    with suppress(ValueError):
        # This is faster than a walk, and accepts only exact built-in classes.
        marshal.dumps(value, MARSHAL_VERSION)
        return None
    if is_disguised(value):
        return path, value
    found = (find_disguised(item, f"{path}.{key}") for key, item in _entries(value))
    return next(filter(None, found), None)


def has_bytes(annotation: Any, seen: tuple[Any, ...] = ()) -> bool:
    """Whether the annotation decodes a string as Base64 anywhere."""
    if not isinstance(annotation, type):
        target = underlying(annotation)
        parts = get_args(annotation) if target is annotation else (target,)
        return annotation not in seen and any(has_bytes(one, (*seen, annotation)) for one in parts)
    is_record = dataclasses.is_dataclass(annotation) or hasattr(annotation, "__total__")
    if is_record and annotation not in seen:
        return any(has_bytes(one, (*seen, annotation)) for one in field_types(annotation).values())
    return issubclass(annotation, bytes | bytearray)


def _portable_integer(digits: str) -> int | str:
    return number if _is_exact_as_double(number := int(digits)) else digits


def json_of(value: Any, path: str = "data", style: ModelStyle = COMPLETE) -> str:
    """:raises ValueError: naming the part of the value that cannot be encoded"""
    if text := native_json(value):
        return text
    try:
        text = _encode(_plain(value, path, style))
        text.encode()
    except RecursionError:
        raise ValueError(_recursion_in(value, path)) from None
    except UnicodeEncodeError:
        raise ValueError(f"{path} contains invalid Unicode; send it as bytes") from None
    return text


def _recursion_in(value: Any, path: str) -> str:
    """Describes a value that has exhausted the stack."""
    stack, seen = [(value, path, dict[int, str]())], set()
    while stack:
        part, at, ancestors = stack.pop()
        if id(part) in ancestors:
            return f"{ancestors[id(part)]} contains itself at {at}; remove that cycle"
        if id(part) not in seen and len(ancestors) < sys.getrecursionlimit():
            seen.add(id(part))
            is_record = dataclasses.is_dataclass(part) or is_model(type(part))
            entries = _entries(getattr(part, "__dict__", {}) if is_record else part)
            ancestors = ancestors | {id(part): at}
            stack += [(item, f"{at}.{key}", ancestors) for key, item in entries]
    return f"{path} contains itself or is nested too deeply"


def _plain(value: Any, path: str, style: ModelStyle = COMPLETE) -> Any:
    match value:
        case Enum():
            return _plain(value.value, path)
        case None | bool() | str():
            return value
        case int():
            return value if _is_exact_as_double(value) else str(value)
        case float():
            if not math.isfinite(value):
                raise ValueError(f"{path} is {value}, which JSON cannot represent; use None")
            return value
        case abc.Mapping():
            return {
                _key(key, path): _plain(item, f"{path}.{key}", style) for key, item in value.items()
            }
        case list() | tuple() | deque():
            return [_plain(item, f"{path}.{index}", style) for index, item in enumerate(value)]
        case abc.Set():
            return sorted(_plain(list(value), path, style), key=_encode)
        case UUID() | Decimal() | PurePath():
            return str(value)
        case date() | time():
            return value.isoformat()
        case timedelta():
            return value.total_seconds()
        case bytes() | bytearray():
            return base64.b64encode(value).decode()
    kind = type(value)
    if is_model(kind):
        return _plain(_dump_model(value, path, style), path)
    if dataclasses.is_dataclass(kind):
        names = [field.name for field in dataclasses.fields(kind)]
        return _plain({name: getattr(value, name) for name in names}, path, style)
    raise ValueError(f"{path} has the unsupported type {kind.__name__}; convert it to a JSON value")


def _key(key: Any, path: str) -> Any:
    plain = _plain(key, f"a key of {path}")
    if isinstance(plain, list | dict):
        raise MismatchError(f"{path} has a {type(key).__name__} as a key; use a string")
    return plain


def _is_exact_as_double(number: int) -> bool:
    """Whether JavaScript prints the same digits, which is the mesh's rule for integers."""
    size = abs(number)
    return size <= MAX_SAFE_INTEGER or (size < 10**21 and Decimal(repr(float(size))) == size)


def is_model(kind: type) -> bool:
    return hasattr(kind, "model_validate_json")


def _dump_model(model: Any, path: str, style: ModelStyle) -> Any:
    exclude = _unset_defaults(model) if style.omit_unset else None
    options = {"by_alias": style.by_alias, "round_trip": True, "exclude": exclude or None}
    # API clients fill fields with values of other types, which pydantic would warn about.
    options["warnings"] = False
    fields = model.model_dump(**options)
    try:
        dumped = model.model_dump(mode="json", **options)
    except ValueError as error:
        _reject_binary(fields, path)
        raise ValueError(f"{path} cannot be serialized by pydantic: {error}") from error
    _reject_masked(fields, dumped, path)
    return dumped


def _unset_defaults(value: Any) -> dict[Any, Any]:
    """Pydantic's `exclude_unset` would also drop generated IDs, union tags and edited lists."""
    if not is_model(type(value)):
        return {key: unset for key, item in _entries(value) if (unset := _unset_defaults(item))}
    if value.__pydantic_root_model__:
        return _unset_defaults(value.root)
    omitted = _unset_defaults(vars(value))
    for name, field in type(value).model_fields.items():
        default = (
            field.default_factory() if field.default_factory in (list, dict, set) else field.default
        )
        is_tag = (
            get_origin(field.annotation) is typing.Literal and len(get_args(field.annotation)) == 1
        )
        if name not in value.model_fields_set and not is_tag and vars(value).get(name) == default:
            omitted[name] = True
    return omitted


def _entries(value: Any) -> abc.Iterable[tuple[Any, Any]]:
    if isinstance(value, dict):
        return value.items()
    return enumerate(value) if isinstance(value, list | tuple) else ()


def _reject_binary(value: Any, path: str) -> None:
    if isinstance(value, bytes) and value.decode(errors="ignore").encode() != value:
        raise ValueError(
            f"{path} holds bytes that are not UTF-8; "
            'set ser_json_bytes and val_json_bytes to "base64" in the model_config'
        )
    for key, item in _entries(value):
        _reject_binary(item, f"{path}.{key}")


def _reject_masked(value: Any, dumped: Any, path: str) -> None:
    """Pydantic replaces secrets with asterisks, which the handler would take for the value."""
    if hasattr(value, "get_secret_value") and dumped == "*" * 10:
        raise ValueError(f"{path} is a secret that pydantic masks; give it a field serializer")
    if isinstance(value, dict) and isinstance(dumped, dict):
        for item, (key, plain) in zip(value.values(), dumped.items(), strict=False):
            _reject_masked(item, plain, f"{path}.{key}")
    elif isinstance(value, abc.Collection) and isinstance(dumped, list):
        for index, (item, plain) in enumerate(zip(value, dumped, strict=False)):
            _reject_masked(item, plain, f"{path}.{index}")


def restore(value: Any, annotation: Any, path: str, match: Match = Match.LOOSE) -> Any:
    """Converts parsed JSON to the annotated type.

    :raises MismatchError:
    """
    if annotation is Any or annotation is type(value) or (value is None and match is Match.LOOSE):
        return value
    try:
        return _restore(value, annotation, path, match)
    except MismatchError:
        raise
    except (TypeError, ValueError, ArithmeticError, AttributeError) as error:
        name = getattr(annotation, "__name__", annotation)
        raise MismatchError(f"{path} is not a valid {name}: {error}") from error


def _restore(value: Any, annotation: Any, path: str, match: Match) -> Any:
    kind: Any = get_origin(annotation) or annotation
    args = get_args(annotation)
    if kind is UnionType:
        return _restore_union(value, args, path, match)
    if kind is typing.Annotated:
        return restore(value, args[0], path, match)
    if kind is typing.Literal:
        for choice in args:
            if _plain(choice, path) == value and isinstance(choice, bool) == isinstance(
                value, bool
            ):
                return choice
    elif kind is object or not isinstance(kind, type):
        target = underlying(annotation)
        return value if target is annotation else restore(value, target, path, match)
    elif kind is datetime and match is Match.EXACT and len(value) <= len("YYYY-MM-DD"):
        raise MismatchError(f"{path} is a date without a time")
    elif parse := _parser(kind):
        return parse(value)
    elif isinstance(value, dict) and (dataclasses.is_dataclass(kind) or hasattr(kind, "__total__")):
        return _restore_record(value, kind, args, path, match)
    elif isinstance(value, dict) and issubclass(kind, abc.Mapping):
        keys, items = (*args, Any, Any)[:2]
        restored = {
            _restore_key(key, keys, f"a key of {path}"): restore(
                item, items, f"{path}.{key}", match
            )
            for key, item in value.items()
        }
        return MAPPINGS[kind](restored) if kind in MAPPINGS else restored
    elif isinstance(value, list) and (kind in COLLECTIONS or hasattr(kind, "_fields")):
        return _restore_items(value, kind, args, path, match)
    elif kind is int and isinstance(value, str) and LONG_INTEGER.fullmatch(value):
        return int(value)
    elif kind is float and type(value) is int:
        return value
    elif (
        kind in (int, float)
        and match is Match.LOOSE
        and type(value) is str
        and DECIMAL.fullmatch(value)
    ):
        # During a deploy, a producer may already declare a Decimal.
        return kind(value)
    if match is not Match.LOOSE:
        name = annotation.__name__ if isinstance(annotation, type) else annotation
        raise MismatchError(f"{path} is not a valid {name}")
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
    if is_model(kind):
        # A strict model would reject the strings that hold its 64-bit integers.
        options = {"strict": False}
        if "by_name" in signature_of(kind.model_validate_json).parameters:
            options["by_name"] = True
        return lambda value: kind.model_validate_json(_encode(value), **options)
    return None


def _restore_union(value: Any, members: tuple[Any, ...], path: str, match: Match) -> Any:
    if type(value) in members:
        return value
    for level in (Match.EXACT,) if match is Match.EXACT else (Match.EXACT, Match.VALID):
        for member in members:
            with suppress(MismatchError):
                return restore(value, member, path, level)
    return restore(value, next(one for one in members if one is not NoneType), path, match)


def _restore_key(key: str, annotation: Any, path: str) -> Any:
    """JSON turns numeric keys into strings."""
    with suppress(MismatchError):
        return restore(key, annotation, path, Match.EXACT)
    with suppress(ValueError):
        return restore(json.loads(key), annotation, path, Match.EXACT)
    return restore(key, annotation, path)


def _restore_items(
    value: list[Any], kind: Any, args: tuple[Any, ...], path: str, match: Match
) -> Any:
    is_named = kind not in COLLECTIONS
    if is_named:
        args = tuple(field_types(kind).values())
    if is_named or (kind is tuple and ... not in args):
        if match is not Match.LOOSE and not is_named and args and len(args) != len(value):
            raise MismatchError(f"{path} must have {len(args)} items")
        types = [*args, *[Any] * len(value)]
    else:
        types = [args[0] if args else Any] * len(value)
    items = [
        restore(item, types[index], f"{path}.{index}", match) for index, item in enumerate(value)
    ]
    return kind(*items) if is_named else COLLECTIONS[kind](items)


def _restore_record(
    value: dict[str, Any], kind: Any, args: tuple[Any, ...], path: str, match: Match
) -> Any:
    """Restores a dataclass or TypedDict. Stored values may have fields that were since removed."""
    types = field_types(kind)
    if args:
        variables = dict(zip(kind.__parameters__, args, strict=False))
        types = {name: substitute(one, variables) for name, one in types.items()}
    if match is Match.EXACT and value.keys() - types.keys():
        raise MismatchError(f"{path} has fields that {kind.__name__} lacks")
    items = {
        name: restore(item, types.get(name, Any), f"{path}.{name}", match)
        for name, item in value.items()
    }
    if not hasattr(kind, "__total__"):
        return build_dataclass(kind, items)
    if match is not Match.LOOSE:
        for name in required_keys(kind) - value.keys():
            raise MismatchError(f"{path}.{name} is missing")
    return items


def build_dataclass(kind: Any, items: dict[str, Any]) -> Any:
    present = [field for field in dataclasses.fields(kind) if field.name in items]
    record = kind(**{field.name: items[field.name] for field in present if field.init})
    for field in present:
        if not field.init:
            object.__setattr__(record, field.name, items[field.name])
    return record
