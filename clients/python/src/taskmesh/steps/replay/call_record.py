"""Records the order of events in a handler whose branches run concurrently.

An entry is the key of an outcome or of a timer that fired. With a prefix, it is the start of a call
(+), the loser of a race (-) or a nested step (/). New entries are stored in a marker before the
handler's next effect. A plain sequence of steps needs none, because their positions give the order.
"""

from __future__ import annotations

import json
from collections import Counter
from typing import Any

from ...gen.steps_pb2 import STEP_KIND_SLEEP
from ..step_log import RECORD_PREFIX, TIMER_PREFIX, StepLog
from .branches import digest

#: Keeps a marker below the size limit of a step. Further markers hold the rest.
MAX_KEYS_PER_MARKER = 10_000
MAX_IDENTITIES_PER_MARKER = 100


class CallRecord:
    """Hold the run's lock while using it."""

    def __init__(self, log: StepLog) -> None:
        self._log = log
        #: The entries of earlier runs. A rank is the position of the marker, plus a fraction.
        self.ranks: dict[str, float] = {}
        #: The calls and timers that a stored marker lists as open.
        self.listed: set[str] = set()
        self.unstored: list[str] = []
        #: What identifies the concurrent calls of a workflow.
        self.identities: list[list[Any]] = []
        self.unstored_identities: list[list[Any]] = []
        self._added: set[str] = set()
        self._restarts: Counter[str] = Counter()

    def read(self) -> None:
        for _, stored in self._log.with_prefix(RECORD_PREFIX):
            value = json.loads(stored.step.value)
            for key in value.get("void", ()):
                self.ranks.pop(key, None)
                self.listed.discard(key)
            self._restarts.update(value.get("restarts", ()))
            self.identities += value.get("calls", ())
            self.listed.update(value.get("open", ()))
            for index, key in enumerate(keys := value.get("entries", ())):
                self.ranks[key] = stored.position + index / len(keys)

    def knows(self, key: str) -> bool:
        return key in self.ranks or f"+{key}" in self.ranks or key in self.listed

    def is_nested(self, step: str) -> bool:
        return (key := f"/{digest(step)}") in self.ranks or key in self._added

    def sleep_name_of(self, timer: str) -> str:
        """The name of the durable sleep that represents the timer with this key."""
        restarts = self._restarts[timer]
        return f"{TIMER_PREFIX}{timer}:{restarts}" if restarts else TIMER_PREFIX + timer

    def add(self, *keys: str) -> None:
        self.unstored += [key for key in keys if key not in self.ranks and key not in self._added]
        self._added.update(keys)

    def store(self) -> None:
        calls, self.unstored_identities = self.unstored_identities, []
        for start in range(0, len(calls), MAX_IDENTITIES_PER_MARKER):
            part = calls[start : start + MAX_IDENTITIES_PER_MARKER]
            entries = self.unstored[:MAX_KEYS_PER_MARKER]
            del self.unstored[:MAX_KEYS_PER_MARKER]
            self._log.append_json(RECORD_PREFIX, {"entries": entries, "calls": part})
        self._append("entries", self.unstored)
        self.unstored = []

    def void(self, keys: list[str]) -> None:
        """Invalidates these entries. A timer among them needs a new sleep."""
        timers = {key for key in keys if self._log.has(self.sleep_name_of(key), STEP_KIND_SLEEP)}
        self._append("restarts", sorted(timers))
        self._append("void", [key for key in keys if self.knows(key) or key in self._added])
        for key in keys:
            self.ranks.pop(key, None)

    def _append(self, field: str, keys: list[str]) -> None:
        for start in range(0, len(keys), MAX_KEYS_PER_MARKER):
            self._log.append_json(RECORD_PREFIX, {field: keys[start : start + MAX_KEYS_PER_MARKER]})
