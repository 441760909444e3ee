"""Tracks the step errors that a handler has received. A replay raises them again, so that it takes
the same branch.

An error is stored before the handler's next effect. When the attempt fails, a second marker
voids (invalidates) the errors that the handler re-raised or that none of its calls depended on. The
next attempt runs those steps again.
"""

from __future__ import annotations

import json
import sys
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from ...errors import NonRetryableError, sources_of
from ..idleness import awaited_from
from ..run import Run, current_branch
from ..step_log import (
    END_OF_REPLAY,
    FAILED_PREFIX,
    RESERVED_PREFIX,
    RETHROWN_PREFIX,
    StepLog,
    try_id,
)
from ..step_values import error_json, is_distinguishable_copy, stored_error
from .branches import Branch, Call, digest

#: Holds fields of a failure that became known after it was stored.
AMENDED_PREFIX = f"{RESERVED_PREFIX}amended:"
#: A retry helper may log and sleep before it gives up, so the first call is not enough.
MAX_NEXT_CALLS = 3
#: An error that more calls have followed counts as handled.
MAX_LATER_CALLS = 10_000
#: Further tries of a step are stored only if a replay needs them.
MAX_DISPLAYED_TRIES = 1_000


@dataclass(eq=False)
class Failure:
    step: str
    error: Exception
    #: Empty until the failure is stored.
    id: str = ""
    #: None unless an earlier run has stored it.
    position: float | None = None
    #: What earlier runs have stored of the error.
    stored: dict[str, Any] = field(default_factory=dict)
    #: When the handler received it: the call, the number of calls, and the enclosing exception.
    call: Call | None = None
    calls_before: int = 0
    context: BaseException | None = None
    #: Whether the step has exhausted its own `max_attempts`.
    is_final: bool = False
    #: The digests of the calls with which this run has reacted to it.
    next_calls: list[str] = field(default_factory=list)
    #: How often this run has raised it in place of another call of the step.
    repeats: int = 0

    @property
    def earlier_calls(self) -> list[str]:
        """Like `next_calls`, for earlier runs."""
        return str(self.stored.get("next", "")).split()


class StepFailures:
    """Hold the run's lock while using it."""

    def __init__(self, run: Run, log: StepLog) -> None:
        self._run, self._log = run, log
        #: The number of stored failures that this run has passed, by step.
        self._counts: Counter[str] = Counter()
        #: The failures that the handler has received, and the new ones without a marker.
        self._received: list[Failure] = []
        self.unstored: list[Failure] = []
        #: The failures that the next call of each asyncio task or thread depends on.
        self._pending: dict[object, list[Failure]] = {}
        #: The stored error that each step's latest call has replayed.
        self._replayed: dict[str, Failure] = {}
        self._amendments: dict[str, dict[str, Any]] | None = None
        #: The keys of the handler's calls, in order, and the digests of their labels.
        self.calls: dict[str, None] = {}
        self._labels: set[str] = set()
        #: Whether the handler has raised the last error of a step with `max_attempts`.
        self.is_final = False

    def find(self, step: str) -> Failure | None:
        """Returns the error of this call of the step, if an earlier run stored one."""
        self._replayed.pop(step, None)
        if self._amendments is None:
            self._amendments = {}
            for _, amended in self._log.with_prefix(AMENDED_PREFIX):
                fields = json.loads(amended.step.value)
                self._amendments.setdefault(fields["id"], {}).update(fields)
        while marker := self._log.find(FAILED_PREFIX + (id := self._next_id(step))):
            self._counts[step] += 1
            if not self._log.has(RETHROWN_PREFIX + id):
                value = json.loads(marker.step.value) | self._amendments.get(id, {})
                at: float = marker.position
                if "after" in value:
                    # Such a marker names the preceding outcome instead of recording the order.
                    at = self._log.position_of(value["after"]) + (at + 1) / END_OF_REPLAY
                self._replayed[step] = Failure(step, stored_error(marker.step.value), id, at, value)
                return self._replayed[step]
        return None

    def abandoned(self, step: str) -> Failure | None:
        """The replayed error after which an earlier run continued without the step."""
        failure = self._replayed.get(step)
        if failure is None or failure.call is None or self.has_next(step) or self._log.has(step):
            return None
        if digest(failure.call.label) in failure.earlier_calls:
            return None
        since = max(failure.position or 0, self._log.last_reached)
        has_continued = failure.call.is_alone and self._log.unreached_after(since)
        return failure if has_continued or set(failure.earlier_calls) - self._labels else None

    def has_voided_reaction(self, step: str) -> bool:
        """Whether the step's latest error is void, although steps had committed in reaction to it."""
        id = try_id(step, self._counts[step])
        failed = self._log.find(FAILED_PREFIX + id)
        if failed is None or not self._log.has(RETHROWN_PREFIX + id):
            return False
        stored = json.loads(failed.step.value) | (self._amendments or {}).get(id, {})
        reactions = stored.get("next", "").split()
        return bool(reactions) and any(
            self._log.position_of(name) > failed.position and digest(f"step {name!r}") in reactions
            for name in self._log.step_names()
        )

    def has_next(self, step: str) -> bool:
        """Whether an earlier run stored an error for the next call of the step."""
        return self._log.has(FAILED_PREFIX + self._next_id(step))

    def is_independent(self, failure: Failure) -> bool:
        """Whether this run has made, without the error, all the calls that had followed it."""
        return all(key in self.calls for key in reversed(failure.stored["later"]))

    def on_received(self, failure: Failure, call: Call) -> None:
        failure.call, failure.calls_before, failure.context = call, len(self.calls), sys.exception()
        self._received.append(failure)
        self._pending.setdefault(current_branch(), []).append(failure)
        if failure.stored.get("later"):
            self._amend(failure, later=[])

    def on_begin(self, call: Call) -> None:
        self.calls[call.key] = None

    def pass_on(self, source: object, target: object) -> None:
        if failures := self._pending.get(source):
            self._pending[target] = list(dict.fromkeys(self._pending.get(target, []) + failures))

    def on_task_finished(self, branch: Branch) -> None:
        parent = branch.parent if self._pending.get(branch.task) else None
        if parent and any(one is branch.task for one, _ in awaited_from(parent)):
            self.pass_on(branch.task, parent.task)

    def on_call(self, label: str) -> None:
        """The handler makes a call."""
        self._labels.add(key := digest(label))
        error = sys.exception()
        for failure in self._pending.pop(current_branch(), ()):
            caught = set(map(id, sources_of(error, follows_context=True))) if error else set()
            is_caught = not caught.isdisjoint(map(id, sources_of(failure.error)))
            calls, earlier = failure.next_calls, failure.earlier_calls
            is_retried = failure.call is not None and digest(failure.call.label) in calls
            is_reaction = is_caught or error is None or error is failure.context
            if is_retried or len(calls) == MAX_NEXT_CALLS or not is_reaction:
                continue
            is_new_path = is_caught and earlier and not calls and key not in earlier
            if is_new_path and is_distinguishable_copy(failure.stored, failure.error):
                self._run.diverge(
                    f"the error of step {failure.step!r} cannot be restored with its class and all "
                    f"its attributes, and this replay reached {label} instead of the calls that "
                    "had followed it. Define and import the class at module level, or catch the "
                    "error inside the step"
                )
            calls.append(key)
            self._pending.setdefault(current_branch(), []).append(failure)
            if failure.id and len(calls) > len(earlier):
                self._amend(failure, next=" ".join(calls))
        self.store()

    def store(self) -> None:
        """Appends the errors that the handler has received to the log's markers."""
        for failure in [one for one in self.unstored if one.call]:
            self._store(failure, is_replayed=True)

    def unhandled(self, error: Exception | None) -> list[Failure]:
        """The run ends with `error` or a snooze. Returns the failures that must be voided.

        :raises NonRetryableError: if the handler could not handle a replayed error as before
        """
        sources = set(map(id, sources_of(error))) if error else set()
        exhausted = {
            one.step for one in self._received if one.is_final and id(one.error) in sources
        }
        self.is_final, calls, found = bool(exhausted), list(self.calls), []
        for one in self._received:
            later, is_raised = calls[one.calls_before :], id(one.error) in sources
            was_caught = one.earlier_calls or "after" in one.stored
            is_missed = is_raised and was_caught and "inexact" in one.stored and not one.is_final
            lacks_attribute = isinstance(error, AttributeError) and error.__context__ is one.error
            if one.stored and not later and (is_missed or lacks_attribute):
                raise NonRetryableError(
                    f"the handler caught an error of step {one.step!r} in an earlier run, "
                    "but not on replay. A replayed error keeps only an imported class and small "
                    "values: handle it inside the step, or rename the step to run it again"
                ) from error
            is_handled = was_caught or one.next_calls
            if is_raised or one.step in exhausted or not (later or is_handled):
                found.append(one)
            elif not is_handled and len(later) <= MAX_LATER_CALLS:
                # Those calls may include a fallback, which a successful retry would duplicate.
                self._amend(one, later=later)
        return found

    def void(self, failures: list[Failure]) -> None:
        for failure in failures:
            if not failure.id and self._counts[failure.step] < MAX_DISPLAYED_TRIES:
                self._store(failure, is_replayed=False)
            if failure.id:
                self._log.append_marker(RETHROWN_PREFIX + failure.id)

    def _store(self, failure: Failure, is_replayed: bool) -> None:
        self.unstored.remove(failure)
        failure.id = self._next_id(failure.step)
        self._counts[failure.step] += 1
        flags = {"next": failure.next_calls[0]} if failure.next_calls else {"unhandled": "true"}
        value = error_json(failure.error, is_replayed, **flags)
        self._log.append_marker(FAILED_PREFIX + failure.id, value)

    def _amend(self, failure: Failure, **fields: object) -> None:
        self._log.append_json(AMENDED_PREFIX, {"id": failure.id, **fields})

    def _next_id(self, step: str) -> str:
        return try_id(step, self._counts[step] + 1)
