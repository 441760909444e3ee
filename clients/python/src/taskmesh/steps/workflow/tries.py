"""The failed tries of a workflow's steps. Each fact about a try is a marker with the try's ID."""

from __future__ import annotations

import json
import sys
from dataclasses import dataclass

from ...errors import sources_of
from ..replay.branches import Call
from ..run import Run, Scope, step_scope
from ..step_log import FAILED_PREFIX, RESERVED_PREFIX, StepLog, try_id
from ..step_values import error_json, is_distinguishable_copy, stored_error

#: The try was the step's last, whatever the policy is now.
FINAL_PREFIX = f"{RESERVED_PREFIX}final:"
#: The handler has made a call after it received the error, so the error must stay.
#: It names that call if the call was made in an `except` or `finally` block for the error.
HANDLED_PREFIX = f"{RESERVED_PREFIX}handled:"
#: The task has died since. Unless the error was handled, a retry gives the step new attempts.
ENDED_PREFIX = f"{RESERVED_PREFIX}ended:"


@dataclass(eq=False)
class FinalError:
    step: str
    id: str
    error: Exception
    #: None unless an earlier run has stored it.
    position: int | None = None
    call: Call | None = None


@dataclass
class History:
    #: The number of failed tries, and how many of them count against `max_attempts`.
    total: int = 0
    used: int = 0
    final: FinalError | None = None


class Tries:
    """Hold the run's lock while using it."""

    def __init__(self, run: Run, log: StepLog) -> None:
        self._run, self._log = run, log
        self._histories: dict[str, History] = {}
        self._written: set[str] = set()
        self._finals: list[FinalError] = []
        #: The errors that the handler (None) or a step has received since its last call.
        self._received: dict[Scope | None, list[FinalError]] = {}

    def history(self, step: str) -> History:
        if step not in self._histories:
            self._histories[step] = self._read(step)
        return self._histories[step]

    def add(self, step: str, error: Exception, is_final: bool) -> History:
        history = self.history(step)
        history.total += 1
        history.used += 1
        id = try_id(step, history.total)
        self._log.append_marker(FAILED_PREFIX + id, error_json(error, is_final))
        if is_final:
            self._mark(FINAL_PREFIX + id)
            history.final = FinalError(step, id, error)
            self._finals.append(history.final)
        return history

    def on_result(self, step: str) -> None:
        self._histories.pop(step, None)

    def on_received(self, final: FinalError, call: Call | None) -> None:
        final.call = call
        self._received.setdefault(step_scope.get(), []).append(final)

    def on_call(self, label: str) -> None:
        for final in self._received.pop(step_scope.get(), ()):
            error = sys.exception()
            is_reaction = error is not None and final in self.raised_as(error)
            if is_reaction:
                self._require_same_reaction(final, label)
            self._mark(HANDLED_PREFIX + final.id, json.dumps(label) if is_reaction else "")

    def raised_as(self, error: BaseException) -> list[FinalError]:
        """The final errors that `error` is or wraps."""
        sources = set(map(id, sources_of(error)))
        return [final for final in self._finals if id(final.error) in sources]

    def has_ended_before(self, final: FinalError) -> bool:
        return self._log.has(ENDED_PREFIX + final.id)

    def unhandled_calls(self) -> list[Call]:
        return [one.call for one in self._finals if one.call and not self._is_handled(one.id)]

    def end(self, raised: list[FinalError]) -> None:
        """The task dies. That includes unreached errors, and steps that were still retrying."""
        ids = [id for id, _ in self._log.with_prefix(FINAL_PREFIX)]
        ids += [try_id(step, one.total) for step, one in self._histories.items() if one.used]
        for id in [one.id for one in raised] + [id for id in ids if not self._is_handled(id)]:
            self._mark(ENDED_PREFIX + id)

    def _read(self, step: str) -> History:
        history, log = History(), self._log
        while failed := log.find(FAILED_PREFIX + (id := try_id(step, history.total + 1))):
            history.total += 1
            history.used += 1
            if log.has(ENDED_PREFIX + id) and not self._is_handled(id):
                history.used = 0
            elif log.has(FINAL_PREFIX + id):
                history.final = FinalError(
                    step, id, stored_error(failed.step.value), failed.position
                )
                self._finals.append(history.final)
                break
        return history

    def _require_same_reaction(self, final: FinalError, label: str) -> None:
        """An inexact copy of an error may match another `except` block than the original did."""
        failed = self._log.find(FAILED_PREFIX + final.id)
        handled = self._log.find(HANDLED_PREFIX + final.id)
        earlier = handled and json.loads(handled.step.value or "null")
        if failed is None or earlier in (None, label):
            return
        if is_distinguishable_copy(json.loads(failed.step.value), final.error):
            self._run.diverge(
                f"the error of step {final.step!r} cannot be restored with its class and all its "
                f"attributes, and this replay reached {label} instead of {earlier}. Define and "
                "import the class at module level, or catch the error inside the step"
            )

    def _is_handled(self, id: str) -> bool:
        return self._has(HANDLED_PREFIX + id)

    def _has(self, marker: str) -> bool:
        return marker in self._written or self._log.has(marker)

    def _mark(self, marker: str, value: str = "") -> None:
        if not self._has(marker):
            self._written.add(marker)
            self._log.append_marker(marker, value)
