"""Numbers repeated names in call order."""

from __future__ import annotations

import hashlib

from ..run import Scope

MAX_NAME_LENGTH = 256
DIGEST_LENGTH = 32


def next_name(scope: Scope, kind: int, name: str) -> str:
    """Returns `name`, `name#2` and so on, or `outer/name` in a step. Hold the run's lock."""
    numbered, used = name, scope.names
    while (kind, numbered) in used:
        used[kind, name] += 1
        numbered = f"{name}#{used[kind, name]}"
    used[kind, numbered] = 1
    return _shortened(numbered if scope.step is None else f"{scope.step}/{numbered}")


def _shortened(name: str) -> str:
    if len(name) <= MAX_NAME_LENGTH:
        return name
    digest = hashlib.sha256(name.encode()).hexdigest()[:DIGEST_LENGTH]
    return f"{name[: MAX_NAME_LENGTH - DIGEST_LENGTH - 1]}~{digest}"
