"""Tracks the step errors that a handler has received. A replay raises them again, so that it takes
the same branch.

An error is stored before the handler's next effect. When the attempt fails, a second marker
voids (invalidates) the errors that the handler re-raised or that none of its calls depended on. The
next attempt runs those steps again.
"""

from __future__ import annotations

import hashlib
import json
from collections import Counter
from dataclasses import dataclass
from typing import Any

from .branches import digest
from .call_record import Call
from .errors import NonRetryableError
from .run import Run, current_branch
from .step_log import RESERVED_PREFIX, StepLog
from .step_values import error_json, is_distinguishable_copy, stored_error
from .turns import END_OF_REPLAY

FAILED_PREFIX = f"{RESERVED_PREFIX}failed:"
RETHROWN_PREFIX = f"{RESERVED_PREFIX}rethrown:"
#: A longer step name is hashed to fit into the name of a marker.
MAX_PLAIN_NAME_LENGTH = 200


@dataclass(eq=False)
class Failure:
    step: str
    error: Exception
    #: Empty until the failure is stored.
    id: str = ""
    #: None unless an earlier run has stored it.
    position: float | None = None
    #: Set when the handler receives it.
    call: Call | None = None
    #: Whether the step has exhausted its own `max_attempts`.
    is_final: bool = False
    #: Whether any branch has made a call since, and whether the one that received it has.
    is_followed: bool = False
    is_handled: bool = False
    #: Whether an earlier run is known to have handled it.
    was_handled: bool = False
    #: Whether the error is a copy that has lost its class or an attribute.
    is_inexact: bool = False
    #: What an earlier run has stored of the error.
    stored: dict[str, Any] | None = None
    #: The digest of the call with which the handler first reacted to it, if that is known.
    next_call: str = ""
    #: How often this run has raised it in place of another call of the step.
    repeats: int = 0

    @property
    def is_distinguishable_copy(self) -> bool:
        return self.stored is not None and is_distinguishable_copy(self.stored, self.error)


class StepFailures:
    def __init__(self, run: Run, log: StepLog) -> None:
        self._lock, self._log = run.lock, log
        #: The number of stored failures that this run has passed, by step.
        self._counts: Counter[str] = Counter()
        #: The failures that the handler has received and that are not void.
        self._active: list[Failure] = []
        #: The failures since the handler's last call.
        self._recent: list[Failure] = []
        #: The latest one of each asyncio task or thread that has not made a call since.
        self._latest: dict[object, Failure] = {}
        #: The failures that no timeout or failed task has followed.
        self._uninterrupted: set[Failure] = set()
        #: The stored error that each step's latest call has replayed.
        self._replayed: dict[str, Failure] = {}
        #: The digests of the handler's calls.
        self._calls: set[str] = set()
        #: Whether the handler has raised the last error of a step with `max_attempts`.
        self.is_final = False

    @property
    def ambiguous(self) -> list[Failure]:
        """The failures after which the handler made calls, but only in other branches."""
        return [one for one in self._active if one.is_followed and not one.is_handled]

    def find(self, step: str) -> Failure | None:
        """Returns the error of this call of the step, if an earlier run stored one."""
        self._replayed.pop(step, None)
        while marker := self._log.find(FAILED_PREFIX + (id := self._next_id(step))):
            self._counts[step] += 1
            if not self._log.has(RETHROWN_PREFIX + id):
                value = json.loads(marker.step.value)
                position: float = marker.position
                if "after" in value:
                    # Earlier SDKs name the preceding outcome instead of recording the order.
                    position = (
                        self._log.position_of(value["after"]) + (position + 1) / END_OF_REPLAY
                    )
                failure = self._replayed[step] = Failure(
                    step,
                    stored_error(marker.step.value),
                    id,
                    position,
                    was_handled="unhandled" not in value,
                    is_inexact="inexact" in value,
                    stored=value,
                    next_call=value.get("next", ""),
                )
                return failure
        return None

    def last_outcome(self, step: str) -> Failure | None:
        """The replayed error after which no run is known to have tried the step again."""
        failure = self._replayed.get(step)
        if failure is None or failure.call is None or self.has_next(step) or self._log.has(step):
            return None
        return None if failure.next_call == digest(failure.call.label) else failure

    def lacks_next_call(self, failure: Failure) -> bool:
        """Whether this run has not made the call that first followed the error."""
        return bool(failure.next_call) and failure.next_call not in self._calls

    def has_next(self, step: str) -> bool:
        """Whether an earlier run stored an error for the next call of the step."""
        return self._log.has(FAILED_PREFIX + self._next_id(step))

    def is_void_before(self, position: int) -> bool:
        """Whether an error that was stored before the position has been voided."""
        voided = self._log.with_prefix(RETHROWN_PREFIX)
        return any(self._log.position_of(FAILED_PREFIX + id) < position for id, _ in voided)

    def on_received(self, failure: Failure, call: Call) -> None:
        with self._lock:
            failure.call = call
            self._active.append(failure)
            self._recent.append(failure)
            self._latest[current_branch()] = failure
            self._uninterrupted.add(failure)

    def on_interruption(self) -> None:
        """A timeout has fired or a task has failed. The next calls may react to that instead."""
        with self._lock:
            self._uninterrupted.clear()

    def on_call(self, label: str) -> None:
        """The handler makes a call."""
        with self._lock:
            if self._active:
                self._calls.add(digest(label))
            if latest := self._latest.pop(current_branch(), None):
                latest.is_handled = True
                is_retry = latest.call is not None and latest.call.label == label
                if not latest.id and (is_retry or latest in self._uninterrupted):
                    latest.next_call = digest(label)
            self.store()
            for failure in self._recent:
                failure.is_followed = True
            self._recent = []

    def store(self) -> None:
        """Appends the new errors to the log's markers."""
        with self._lock:
            for failure in self._recent:
                if not failure.id:
                    failure.id = self._next_id(failure.step)
                    self._counts[failure.step] += 1
                    flags = (
                        {"next": failure.next_call} if failure.is_handled else {"unhandled": "true"}
                    )
                    value = error_json(failure.error, **flags)
                    self._log.append_marker(FAILED_PREFIX + failure.id, value)

    def unhandled(self, error: Exception | None) -> list[Failure]:
        """The run ends with `error` or a snooze. Returns the failures that must be voided.

        :raises NonRetryableError: if the handler could not handle a replayed error as before
        """
        with self._lock:
            ids = set(map(id, sources_of(error))) if error else set()
            sources = {one for one in self._active if id(one.error) in ids}
            for failure in self._recent:
                lacks_attribute = (
                    isinstance(error, AttributeError) and error.__context__ is failure.error
                )
                is_missed = (
                    failure in sources and not failure.is_final and self._was_caught(failure)
                )
                if failure.position is not None and (is_missed or lacks_attribute):
                    raise NonRetryableError(
                        f"the handler caught an error of step {failure.step!r} in an earlier run, "
                        "but not on replay. A replayed error keeps only an imported class and small "
                        "values: handle it inside the step, or rename the step to run it again"
                    ) from error
            exhausted = {failure.step for failure in sources if failure.is_final}
            self.is_final = bool(exhausted)
            # Any other error may have led to a fallback, which a successful retry would duplicate.
            return [
                one
                for one in self._active
                if one in sources or not one.is_followed or one.step in exhausted
            ]

    def void(self, failures: list[Failure]) -> None:
        with self._lock:
            voided = set(failures)
            self._active = [one for one in self._active if one not in voided]
            self._recent = [one for one in self._recent if one not in voided]
            for failure in failures:
                if failure.id:
                    self._log.append_marker(RETHROWN_PREFIX + failure.id)

    def _was_caught(self, failure: Failure) -> bool:
        has_skipped_calls = failure.is_inexact and self._log.unreached_after(failure.position or 0)
        return failure.was_handled or bool(has_skipped_calls)

    def _next_id(self, step: str) -> str:
        is_long = len(step) > MAX_PLAIN_NAME_LENGTH
        name = hashlib.sha256(step.encode()).hexdigest() if is_long else step
        return f"{self._counts[step] + 1}:{name}"


def sources_of(error: BaseException, follows_context: bool = False) -> list[BaseException]:
    """The error and all that it wraps.

    `__context__` counts only on request: a failed compensation must not void the error it handles.
    """
    seen: dict[int, BaseException] = {}
    stack = [error]
    while stack:
        if id(one := stack.pop()) not in seen:
            seen[id(one)] = one
            stack += [] if one.__cause__ is None else [one.__cause__]
            stack += [one.__context__] if follows_context and one.__context__ is not None else []
            stack += one.exceptions if isinstance(one, BaseExceptionGroup) else ()
    return list(seen.values())
