"""Checks the results that a retry keeps after a rollback.

Undone steps run again, and the others do not, so a kept result can refer to what was undone.
"""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Any, NamedTuple

from ...errors import StaleResultError
from ..run import Run
from ..step_log import RESERVED_PREFIX, StepLog, Stored, Write
from ..workflow.notices import add_notice
from ..workflow.undo_record import ROLLED_BACK_PREFIX, UndoRecord
from .interface import StaleResults

#: A run has found a stale result. Once the task has rolled back, a retry accepts all of them.
STALE_MARKER = f"{RESERVED_PREFIX}stale"
WORD, DIGIT = re.compile(r"[A-Za-z0-9]+"), re.compile(r"[0-9]")


class Undone(NamedTuple):
    step: str
    #: The positions of the records that may have used its result.
    span: range


class IdIndex:
    """Finds the IDs of changed results in other JSON."""

    def __init__(self) -> None:
        #: Each is under one of its words, which keeps the search linear.
        self._ids: defaultdict[str, list[tuple[str, Undone]]] = defaultdict(list)

    def add(self, undone: Undone, result: Any, other: Any) -> None:
        """Adds the IDs that only the first result has."""
        for value in set(_leaves(result)).difference(_leaves(other)):
            if len(value) > 1 and DIGIT.search(value):
                word = max(filter(DIGIT.search, WORD.findall(value)), key=len)
                self._ids[word].append((value, undone))

    def source_of(self, text: str, position: float) -> str | None:
        for leaf in _leaves(_parsed(text), has_keys=True):
            for word in dict.fromkeys(WORD.findall(leaf)):
                for value, undone in self._ids.get(word, ()):
                    bounded = rf"(?<![A-Za-z0-9]){re.escape(value)}(?![A-Za-z0-9])"
                    if _covers(undone, position) and value in leaf and re.search(bounded, leaf):
                        return undone.step
        return None


class KeptResults(StaleResults):
    """Hold the run's lock."""

    def __init__(self, run: Run, log: StepLog, record: UndoRecord) -> None:
        self._run, self._log, self._record = run, log, record
        #: By the stored name of a step that runs again: its undone generations.
        self._redone: dict[str, list[str]] = {}
        self._changed: list[Undone] = []
        self._old_ids, self._new_ids = IdIndex(), IdIndex()
        #: By the name of its step: the type of an invoked child, and its position.
        self._children: dict[str, tuple[str, float]] = {}
        self._has_reported = False

    def on_step(self, name: str, undone: list[str]) -> None:
        if undone and not self._record.is_rolling_back:
            self._redone[name] = undone

    def on_child(self, type: str, data: str | None, position: float, step: str | None) -> None:
        """:param data: None without a key, as that child was recognized by its unchanged data
        :param step: the name under which `invoke` stores its result
        """
        if data and self._changed and (source := self._new_ids.source_of(data, position)):
            # The existing child has received the old ID.
            self._require_accepted(f'a child of type "{type}"', source, source)
        if step and self._changed:
            self._children[step] = type, position
        elif data:
            self._report_if_kept(type, position)

    def on_result(self, outcome: Stored | Write) -> None:
        name, text = outcome.step.name, outcome.step.value
        if self._changed and (name in self._children or isinstance(outcome, Stored)):
            subject, position = self._children.get(name, (name, outcome.position))
            if source := self._old_ids.source_of(text, position):
                self._require_accepted(f'step "{name}"', source, name)
            self._report_if_kept(subject, position)
        earlier = self._redone.pop(name, [])
        for old in filter(None, map(self._log.find, earlier)):
            if _parsed(old.step.value) != (new := _parsed(text)):
                undone = Undone(earlier[0], self._record.span_of(old.step.name))
                self._changed.append(undone)
                self._old_ids.add(undone, _parsed(old.step.value), new)
                self._new_ids.add(undone, new, _parsed(old.step.value))
            elif any(_leaves(new)):
                add_notice(self._log, "undone-result", earlier[0])

    def on_unmatched(self, type: str, position: float) -> None:
        """A child without a key has other data now, so it cannot be kept."""
        for undone in self._changed:
            if _covers(undone, position):
                self._stop(f'a child of type "{type}"', undone.step, undone.step, can_keep=False)

    def _require_accepted(self, subject: str, source: str, start: str) -> None:
        if not self._log.precedes(STALE_MARKER, ROLLED_BACK_PREFIX):
            self._log.mark(STALE_MARKER)
            self._stop(subject, source, start, can_keep=True)

    def _stop(self, subject: str, source: str, start: str, can_keep: bool) -> None:
        command, quoted = (
            f"taskmesh retry {self._run.assigned.task_id}",
            start.replace("'", "'\\''"),
        )
        message = (
            f'{subject} holds a value of step "{source}", which was undone and now has another '
            f'result. To repeat "{start}" and all later steps, '
            f"run: {command} --from-step '{quoted}'"
        )
        alternative = f". To keep all such results, run: {command}" if can_keep else ""
        self._run.abort(StaleResultError(message + alternative))

    def _report_if_kept(self, subject: str, position: float) -> None:
        """Only the first counts, or each replay would report the next one."""
        if not self._has_reported and any(_covers(one, position) for one in self._changed):
            self._has_reported = True
            add_notice(self._log, "kept-result", subject)


def _covers(undone: Undone, position: float) -> bool:
    return undone.span.start <= position < undone.span.stop


def _parsed(text: str) -> Any:
    """Numbers stay text."""
    return json.loads(text or "null", parse_int=str, parse_float=str)


def _leaves(value: Any, has_keys: bool = False) -> Iterator[str]:
    stack = [value]
    while stack:
        if isinstance(one := stack.pop(), str):
            yield one
        elif isinstance(one, dict):
            stack += [*one, *one.values()] if has_keys else one.values()
        elif isinstance(one, list):
            stack += one
