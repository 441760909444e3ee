"""Names, keys and digests. Stored tasks depend on these formulas, so they must not change."""

import dataclasses
import hashlib
import json
import re
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any
from uuid import UUID

from ..errors import NonRetryableError
from ..transport.writes import CROCKFORD
from ..values import is_model, json_of

NAME = re.compile(r"[^\x00-\x1f\x7f-\x9f\ud800-\udfff]{1,256}")
MAX_NAME_LENGTH = 256
DIGEST_LENGTH = 32
RESERVED_PREFIX = "taskmesh:"
UNDO_PREFIX = "undo:"
#: A child's ID starts with the timestamp of its parent's.
TIMESTAMP_LENGTH = 10


def require_name(name: str, field: str = "name") -> str:
    if not isinstance(name, str) or not NAME.fullmatch(name):
        rule = "must be 1 to 256 characters without control characters"
        raise NonRetryableError(f"{field} {rule}, not {name!r}")
    if name.startswith(RESERVED_PREFIX):
        raise NonRetryableError(f"{field} must not start with {RESERVED_PREFIX!r}")
    return name


def numbered(name: str, number: int) -> str:
    return name if number == 1 else f"{name}#{number}"


def shortened(name: str) -> str:
    if len(name) <= MAX_NAME_LENGTH:
        return name
    return f"{name[: MAX_NAME_LENGTH - DIGEST_LENGTH - 1]}~{digest(name)}"


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:DIGEST_LENGTH]


def data_digest(data: str) -> str:
    return digest(json.dumps(json.loads(data or "null"), sort_keys=True))


class Arguments:
    """What tells the calls of a repeated name apart."""

    def __init__(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        #: The objects that differ between runs, such as a client, and so are not in the digest.
        self.opaque: list[Any] = []
        #: Empty, which matches any other digest, if there is nothing to compare.
        self.digest = ""
        if args or kwargs:
            with suppress(TypeError, ValueError, RecursionError):
                self.digest = digest(
                    json.dumps([args, kwargs], sort_keys=True, default=self._plain)
                )

    def differs_unseen(self, other: Arguments) -> bool:
        """Whether a replay could not notice that it has swapped the two."""
        objects = zip(self.opaque, other.opaque, strict=False)
        return self.digest == other.digest and any(a is not b for a, b in objects)

    def _plain(self, value: Any) -> Any:
        if dataclasses.is_dataclass(type(value)) or is_model(type(value)):
            names = getattr(value, "__dataclass_fields__", None) or type(value).model_fields
            return {name: getattr(value, name, None) for name in names}
        if isinstance(value, UUID | Decimal | date | time | timedelta | Enum | PurePath | bytes):
            return repr(value)
        if isinstance(value, set | frozenset):
            return sorted(json.dumps(one, default=self._plain) for one in value)
        if hasattr(type(value), "pk"):
            return value.pk
        if not callable(value):
            self.opaque.append(value)
        return None


def step_key(task_id: str, key_name: str, salt: str) -> str:
    parts = task_id, shortened(key_name), salt.removeprefix(f"{RESERVED_PREFIX}retried:")
    return str(UUID(bytes=hashlib.sha256(json_of(parts).encode()).digest()[:16], version=4))


def child_id(parent: str, type: str, identity: str) -> str:
    """The TypeScript SDK derives the same ID from the same identity."""
    hashed = hashlib.sha256(json_of([parent, type, identity]).encode()).digest()
    return parent[:TIMESTAMP_LENGTH] + "".join(CROCKFORD[byte % 32] for byte in hashed[:16])


def quoted(name: str) -> str:
    return json.dumps(name, ensure_ascii=False)


def resolve_command(task_id: str, step: str) -> str:
    escaped = step.replace("'", r"'\''")
    return f"taskmesh resolve {task_id} '{escaped}'"
