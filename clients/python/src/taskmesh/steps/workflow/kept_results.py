"""Checks the results that a retry keeps after a rollback.

Undone steps run again, and the others do not, so a kept result can refer to what was undone.
"""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterator
from functools import cached_property
from typing import Any, NamedTuple

from ...errors import StaleResultError
from ..run import Run
from ..step_log import RESERVED_PREFIX, StepLog, Stored, Write, try_id
from .fingerprints import inputs_of
from .notices import Notices
from .undo_record import UndoRecord, first_generation

#: The task has stopped because of this result, so an operator's retry accepts it.
STALE_PREFIX = f"{RESERVED_PREFIX}stale:"
WORD, DIGIT = re.compile(r"[A-Za-z0-9]+"), re.compile(r"[0-9]")


class Undone(NamedTuple):
    step: str
    #: The positions of the records that may have used its result.
    span: range


class KeptResults:
    """Hold the run's lock."""

    def __init__(self, run: Run, log: StepLog, record: UndoRecord, notices: Notices) -> None:
        self._run, self._log, self._record, self._notices = run, log, record, notices
        #: By the stored name of a step that runs again: its undone generations.
        self._redone: dict[str, list[str]] = {}
        self._changed: list[Undone] = []
        #: The withdrawn values, each under one of its words, which keeps the search linear.
        self._withdrawn: defaultdict[str, list[tuple[str, Undone]]] = defaultdict(list)
        self._independent: set[str] = set()
        #: By the name of its step: the type of an invoked child, and its position.
        self._children: dict[str, tuple[str, float]] = {}
        self._has_candidate = self._has_reported = False

    def on_step(self, name: str, undone: list[str], function: Any) -> None:
        if undone and not self._record.is_rolling_back:
            self._redone[name] = undone
        inputs = inputs_of(function) if self._changed else []
        if inputs and all(type(one) is str and one in self._task_values for one in inputs):
            self._independent.add(name)

    def on_child(self, type: str, position: float, has_key: bool, step: str | None) -> None:
        """A child without a key was recognized by its data, so that has not changed.

        :param step: the name under which `invoke` stores its result
        """
        if step and self._changed:
            self._children[step] = type, position
            self._independent.update([] if has_key else [step])
        elif has_key:
            self._report_if_kept(type, position)

    def on_result(self, outcome: Stored | Write) -> None:
        name, text = outcome.step.name, outcome.step.value
        if self._changed and (name in self._children or isinstance(outcome, Stored)):
            subject, position = self._children.get(name, (name, outcome.position))
            if source := self._source_of(text, position):
                self._require_accepted(name, outcome.step.fence, source)
                self._report(subject)
            elif name not in self._independent:
                self._report_if_kept(subject, position)
        for old in filter(None, map(self._log.find, self._redone.pop(name, ()))):
            if _parsed(old.step.value) != (new := _parsed(text)):
                undone = Undone(first_generation(name), self._record.span_of(old.step.name))
                self._changed.append(undone)
                for value in set(_leaves(_parsed(old.step.value))).difference(_leaves(new)):
                    if len(value) > 1 and DIGIT.search(value):
                        word = max(filter(DIGIT.search, WORD.findall(value)), key=len)
                        self._withdrawn[word].append((value, undone))

    def on_unmatched(self, step: str, position: float) -> None:
        """A child without a key has other data now, so no call can receive its result."""
        for undone in reversed(self._changed) if self._log.has(step) else ():
            if _covers(undone, position):
                self._stop(step, undone.step, can_keep=False)

    @cached_property
    def _task_values(self) -> set[str]:
        return {self._run.assigned.task_id, *_leaves(_parsed(self._run.assigned.data))}

    def _source_of(self, text: str, position: float) -> str | None:
        for leaf in _leaves(_parsed(text), has_keys=True):
            for word in dict.fromkeys(WORD.findall(leaf)):
                for value, undone in self._withdrawn.get(word, ()):
                    bounded = rf"(?<![A-Za-z0-9]){re.escape(value)}(?![A-Za-z0-9])"
                    if _covers(undone, position) and value in leaf and re.search(bounded, leaf):
                        return undone.step
        return None

    def _require_accepted(self, name: str, fence: int, source: str) -> None:
        if self._log.has(marker := STALE_PREFIX + try_id(name, fence)):
            return
        self._log.append_marker(marker)
        self._stop(name, source, can_keep=True)

    def _stop(self, name: str, source: str, can_keep: bool) -> None:
        command, quoted = f"taskmesh retry {self._run.assigned.task_id}", name.replace("'", "'\\''")
        message = (
            f'step "{name}" holds a value of step "{source}", which was undone and now has another '
            f"result. To repeat it and all later steps, run: {command} --from-step '{quoted}'"
        )
        alternative = f". To keep its result, run: {command}" if can_keep else ""
        self._run.abort(StaleResultError(message + alternative))

    def _report_if_kept(self, subject: str, position: float) -> None:
        """Only the first counts, or each replay would report the next one."""
        if not self._has_candidate and any(_covers(one, position) for one in self._changed):
            self._report(subject)

    def _report(self, subject: str) -> None:
        self._has_candidate = True
        self._has_reported = self._has_reported or self._notices.add("kept-result", subject)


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
