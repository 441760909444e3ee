"""The step errors that a handler has caught. A replay raises them again, to take the same branch.

An error is stored only when the handler continues with another step, wait or child. If the handler
later re-raises it, a second marker voids it, and the next attempt runs the step again. An error
that never left a `gather` before the handler's last call is voided too.
"""

from __future__ import annotations

import hashlib
import json
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from .branches import held_by_gather
from .errors import NonRetryableError, warn_once
from .run import Run
from .step_log import RESERVED_PREFIX, StepLog
from .step_values import error_json, stored_error
from .turns import END_OF_REPLAY, NEW_ERROR

FAILED_PREFIX = f"{RESERVED_PREFIX}failed:"
RETHROWN_PREFIX = f"{RESERVED_PREFIX}rethrown:"
SEEN_PREFIX = f"{RESERVED_PREFIX}seen:"
#: A longer step name is hashed to fit into the name of a marker.
MAX_PLAIN_NAME_LENGTH = 200


@dataclass(eq=False)
class Failure:
    step: str
    error: Exception
    #: Empty until the failure is stored.
    id: str = ""
    position: float = NEW_ERROR
    #: The outcome that the handler received before it. Other branches may write steps until the
    #: failure is stored, so the position of its own marker could be too late.
    after: str = ""
    #: Whether the step has used up attempts of its own.
    is_final: bool = False
    #: Whether the error has ended its branch, and a `gather` still keeps it from the handler.
    is_in_gather: Callable[[], bool] = bool
    #: Whether it is stored only because other branches of that `gather` continued.
    is_unseen: bool = False


class StepFailures:
    def __init__(self, run: Run, log: StepLog) -> None:
        self._lock, self._log = run.lock, log
        #: The number of stored failures that this run has passed, by step.
        self._counts: Counter[str] = Counter()
        #: Failures raised before and since the handler last continued.
        self._caught: list[Failure] = []
        self._recent: list[Failure] = []
        #: Those of `_caught` that only a `gather` has received so far.
        self._gathered: list[Failure] = []
        #: Whether the handler has raised the last error of a step with `max_attempts`.
        self.is_final = False

    def find(self, step: str) -> Failure | None:
        """Returns the error of this call of the step, if an earlier run stored one."""
        while marker := self._log.find(FAILED_PREFIX + (id := self._next_id(step))):
            self._counts[step] += 1
            if not self._log.find(RETHROWN_PREFIX + id):
                value = json.loads(marker.step.value)
                after = self._log.position_of(value.get("after", ""))
                # The fraction orders failures that follow the same outcome.
                position = after + (marker.position + 1) / END_OF_REPLAY
                is_unseen = "unseen" in value and not self._log.has(SEEN_PREFIX + id)
                return Failure(
                    step, stored_error(marker.step.value), id, position, is_unseen=is_unseen
                )
        return None

    def has_next(self, step: str) -> bool:
        """Whether an earlier run stored an error for the next call of the step."""
        return self._log.has(FAILED_PREFIX + self._next_id(step))

    def raised(self, failure: Failure) -> None:
        failure.is_in_gather = held_by_gather(failure.error)
        with self._lock:
            self._recent.append(failure)

    def commit(self) -> None:
        """The handler continues, so it has caught the recent errors."""
        with self._lock:
            recent, self._recent = self._recent, []
            self._caught += recent
            for failure in recent:
                if not failure.id:
                    failure.id = self._next_id(failure.step)
                    self._counts[failure.step] += 1
                    failure.is_unseen = failure.is_in_gather()
                    unseen = {"unseen": "true"} if failure.is_unseen else {}
                    value = error_json(failure.error, after=failure.after, **unseen)
                    self._log.append_marker(FAILED_PREFIX + failure.id, value)
            self._gathered = [one for one in self._gathered + recent if one.is_unseen]
            for failure in self._gathered:
                if not failure.is_in_gather():
                    failure.is_unseen = False
                    self._log.append_marker(SEEN_PREFIX + failure.id)

    def escape(self, error: Exception) -> None:
        """The handler has raised `error`. Voids the failures behind it.

        :raises NonRetryableError: if the handler could not handle a replayed error as before
        """
        with self._lock:
            recent, self._recent = self._recent, []
            sources = _sources(error, recent + self._caught)
            for failure in recent:
                lacks_attribute = (
                    isinstance(error, AttributeError) and error.__context__ is failure.error
                )
                is_missed = failure in sources and not (failure.is_final or failure.is_unseen)
                if failure.id and (is_missed or lacks_attribute):
                    raise NonRetryableError(
                        f"the handler caught an error of step {failure.step!r} in an earlier run, "
                        "but not on replay. A replayed error keeps only an imported class and small "
                        "values: handle it inside the step, or rename the step to run it again"
                    ) from error
            # Any other error may have led to a fallback, which a successful retry would duplicate.
            exhausted = {failure.step for failure in sources if failure.is_final}
            self.is_final = bool(exhausted)
            for failure in recent + self._caught:
                is_void = failure in sources or failure.is_unseen or failure.step in exhausted
                if failure.id and is_void:
                    self._log.append_marker(RETHROWN_PREFIX + failure.id)
            handled = [failure for failure in self._caught if not failure.is_unseen]
            if handled and not sources and not isinstance(error, NonRetryableError):
                warn_once(
                    f"the retry will not run step {handled[0].step!r} again, because the "
                    "handler caught its error; to run it again, use `raise ... from error`"
                )

    def _next_id(self, step: str) -> str:
        is_long = len(step) > MAX_PLAIN_NAME_LENGTH
        name = hashlib.sha256(step.encode()).hexdigest() if is_long else step
        return f"{self._counts[step] + 1}:{name}"


def _sources(error: BaseException, failures: list[Failure]) -> list[Failure]:
    """The failures that `error` is or wraps.

    `__context__` does not count: a compensation that fails must not void the error it handles.
    """
    seen, stack = set(), [error]
    while stack:
        if id(one := stack.pop()) not in seen:
            seen.add(id(one))
            stack += [] if one.__cause__ is None else [one.__cause__]
            stack += one.exceptions if isinstance(one, BaseExceptionGroup) else ()
    return [one for one in failures if id(one.error) in seen]
