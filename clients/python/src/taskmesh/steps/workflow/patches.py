"""Decides each call of `patched`: false if an earlier run has passed that point without it."""

from __future__ import annotations

import json
from itertools import islice

from ..step_log import RESERVED_PREFIX, StepLog
from .names import PATCH, Names
from .recorded_path import RecordedPath

#: Holds decisions by their numbered names.
PATCHED_PREFIX = f"{RESERVED_PREFIX}patched:"
#: Keeps a marker below the size limit of a step.
MAX_DECISIONS_PER_MARKER = 300


class Patches:
    """Hold the run's lock."""

    def __init__(self, log: StepLog, path: RecordedPath) -> None:
        self._log, self._path = log, path
        self._decisions: dict[str, bool] = {}
        self._unstored: dict[str, bool] = {}
        for _, marker in log.with_prefix(PATCHED_PREFIX):
            self._decisions |= json.loads(marker.step.value)

    def decide(self, names: Names, name: str) -> bool:
        key = names.claim(PATCH, name)
        if key not in self._decisions:
            self._decisions[key] = self._unstored[key] = not self._has_passed(names)
        return self._decisions[key]

    def store(self) -> None:
        """Precedes every write, so a later record without a decision is from the old code."""
        unstored, self._unstored = iter(self._unstored.items()), {}
        while part := dict(islice(unstored, MAX_DECISIONS_PER_MARKER)):
            self._log.append_json(PATCHED_PREFIX, part, is_required=False)

    def _has_passed(self, names: Names) -> bool:
        caller, is_alone = names.callers.current(), names.callers.is_alone
        ahead = (one.name for one in self._path.ahead.values() if one.position > caller.cursor)
        if (has_passed := names.has_branch_passed(ahead)) is not None:
            return has_passed
        if names.step is not None:
            later = self._log.unreached_after(-1)
            return any(one.step.name.startswith(f"{names.step}/") for one in later)
        return (is_alone or caller.is_replaying) and bool(self._path.last_after(caller.cursor))
