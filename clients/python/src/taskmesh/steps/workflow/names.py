"""Gives each call its stored name: `name`, `name#2` and so on, or `outer/name` in a step."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Any

from ...gen.steps_pb2 import STEP_KIND_EVENT, STEP_KIND_RUN, STEP_KIND_SLEEP
from .callers import Callers

MAX_NAME_LENGTH = 256
DIGEST_LENGTH = 32
#: The kinds of calls that are not stored as steps.
PATCH, SUBMISSION = -1, -2
NOUNS: dict[int, str] = {STEP_KIND_RUN: "step", STEP_KIND_SLEEP: "sleep", STEP_KIND_EVENT: "event"}


class Names:
    """Those of the handler, or of one try of a step, in call order. Hold the run's lock."""

    def __init__(self, step: str | None, callers: Callers[Any]) -> None:
        self.step, self.callers = step, callers
        self._used: set[tuple[int, str]] = set()
        self._lowest: dict[tuple[int, str], int] = {}

    def claim(self, kind: int, name: str, function: Any = None) -> str:
        self._used.add((kind, own := self._choose(kind, name, function)))
        return shortened(own if self.step is None else f"{self.step}/{own}")

    def may_replay_branches(self) -> bool:
        return not self.callers.is_alone

    def is_left_to_others(self, child: str, caller: Any) -> bool:
        """Whether another caller may still submit this recorded child."""
        return not self.callers.is_alone

    def has_branch_passed(self, ahead: Iterable[str]) -> bool | None:
        """Whether an earlier run of the calling branch has come further. None if unknown."""
        return None

    def _choose(self, kind: int, name: str, function: Any) -> str:
        return numbered(name, self._free_number(kind, name))

    def _free_number(self, kind: int, name: str) -> int:
        number = self._lowest.get((kind, name), 1)
        while (kind, numbered(name, number)) in self._used:
            number = self._lowest[kind, name] = number + 1
        return number


def numbered(name: str, number: int) -> str:
    return name if number == 1 else f"{name}#{number}"


def shortened(name: str) -> str:
    if len(name) <= MAX_NAME_LENGTH:
        return name
    hashed = hashlib.sha256(name.encode()).hexdigest()[:DIGEST_LENGTH]
    return f"{name[: MAX_NAME_LENGTH - DIGEST_LENGTH - 1]}~{hashed}"


def child_step(type: str, id: str) -> str:
    return shortened(f"child:{type}:{id}")
