"""The failed tries of a workflow's steps. Each fact about a try is a marker with the try's ID."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from dataclasses import dataclass

from ...errors import UnstorableResultError, message_of, sources_of
from ..inference.interface import FailedItems
from ..replay.branches import Call
from ..run import Run, Scope, step_scope
from ..step_log import FAILED_PREFIX, FINAL_PREFIX, RERUN_PREFIX, RESERVED_PREFIX, StepLog, try_id
from ..step_values import error_json, is_distinguishable_copy, stored_error
from .callers import Caller
from .error_reach import ErrorReach

#: The handler has made a call after it received the error, so the error must stay.
#: It names that call if the call was made in an `except` or `finally` block for the error.
HANDLED_PREFIX = f"{RESERVED_PREFIX}handled:"
#: The task has died since. Unless the error was handled, a retry gives the step new attempts.
#: A retry of the failed steps does so in any case. It holds `true` if only the calls of
#: independent branches have followed the error.
ENDED_PREFIX = f"{RESERVED_PREFIX}ended:"


@dataclass(eq=False)
class FinalError:
    step: str
    id: str
    error: Exception
    #: None unless an earlier run has stored it.
    position: int | None = None
    call: Call | None = None
    #: Who has received it, unless the step is nested.
    caller: Caller | None = None
    #: Whether its branch has continued with another call.
    has_fallback: bool = False


@dataclass
class History:
    #: The number of failed tries, and how many of them count against `max_attempts`.
    total: int = 0
    used: int = 0
    final: FinalError | None = None


class Tries:
    """Hold the run's lock while using it."""

    def __init__(self, run: Run, log: StepLog, is_nested: Callable[[str], bool]) -> None:
        self._run, self._log, self._is_nested = run, log, is_nested
        self._histories: dict[str, History] = {}
        self._finals: list[FinalError] = []
        #: The errors that the handler (None) or a step has received since its last call.
        self._received: dict[Scope | None, list[FinalError]] = {}
        #: The same for each concurrent caller.
        self._unanswered: dict[Caller, list[FinalError]] = {}
        #: The errors of concurrent callers, since a wait last found failed children.
        self.recent: list[FinalError] = []
        self._committed: set[str] = set()
        self._reach = ErrorReach(run)

    def history(self, step: str) -> History:
        if step not in self._histories:
            self._histories[step] = self._read(step)
        return self._histories[step]

    def add(self, step: str, error: Exception, is_final: bool, **fields: str) -> History:
        history = self.history(step)
        history.total += 1
        history.used += 1
        id = try_id(step, history.total)
        self._log.append_marker(FAILED_PREFIX + id, error_json(error, is_final, **fields))
        if is_final:
            self._log.mark(FINAL_PREFIX + id)
            history.final = FinalError(step, id, error)
            self._finals.append(history.final)
        return history

    def add_unstored(self, step: str, cause: str) -> None:
        """Without a final error, the mesh would also retry a child that a rollback replaces."""
        self.add(step, UnstorableResultError(cause), is_final=True, unstored=step)

    def on_result(self, step: str) -> None:
        self._histories.pop(step, None)
        self._committed.add(step)

    def on_received(self, final: FinalError, call: Call | None, caller: Caller) -> None:
        final.call = call
        self._reach.on_error(final.id, caller)
        self._received.setdefault(step_scope.get(), []).append(final)
        if call and caller.group:
            final.caller = caller
            self.recent.append(final)
            if caller.owner.parent:
                self._unanswered.setdefault(caller.owner, []).append(final)

    def on_call(self, label: str, caller: Caller) -> None:
        self._reach.on_call(caller)
        for one in caller.lineage():
            for final in self._unanswered.pop(one, ()):
                # The next call of a pool may be for its next item.
                final.has_fallback = not one.is_pooled or sys.exception() is not None
        for final in self._received.pop(step_scope.get(), ()):
            error = sys.exception()
            is_reaction = error is not None and final in self.raised_as(error)
            if is_reaction:
                final.has_fallback |= final.caller is None or final.caller.is_sequential
                self._require_same_reaction(final, label)
            self._log.mark(HANDLED_PREFIX + final.id, json.dumps(label) if is_reaction else "")

    def raised_as(self, error: BaseException) -> list[FinalError]:
        """The final errors that `error` is or wraps."""
        sources = set(map(id, sources_of(error)))
        return [final for final in self._finals if id(final.error) in sources]

    def has_ended_before(self, final: FinalError) -> bool:
        return self._log.has(ENDED_PREFIX + final.id)

    def unhandled_calls(self) -> list[Call]:
        return [one.call for one in self._finals if one.call and not self.is_handled(one.id)]

    def blamed_for(self, error: BaseException, failed: FailedItems) -> list[FinalError]:
        """The errors that the task dies of. An error with a fallback counts only if it is raised."""
        raised = self.raised_as(error)
        parallel = [one for one in self.recent if _is_parallel(one)]
        groups = {one.caller.group for one in raised or parallel[-1:] if one.caller}
        siblings = [one for one in parallel if one.caller and one.caller.group in groups]
        if raised or not siblings:
            items = failed.alongside([one.step for one in raised])
            siblings += [one for one in self._finals if one.step in items and not one.has_fallback]
        return list(dict.fromkeys(raised + siblings))

    def end(self, blamed: list[FinalError]) -> None:
        """The task dies. That includes unreached errors, and steps that were still retrying."""
        ids = [id for id, _ in self._log.with_prefix(FINAL_PREFIX)]
        ids += [try_id(step, one.total) for step, one in self._histories.items() if one.used]
        by_step = {one.step: one for one in blamed}
        for final in blamed:
            self._mark_ended(final.id)
        for id in ids:
            outer = self._enclosing(step := id.partition(":")[2])
            if any(name in self._committed or self._log.has(name) for name in outer):
                continue
            thrown = (by_step[name].error for name in outer if name in by_step)
            if not self.is_handled(id) or any(self._is_source(step, one) for one in thrown):
                self._mark_ended(id)

    def _mark_ended(self, id: str) -> None:
        self._log.mark(ENDED_PREFIX + id, "true" if id in self._reach.unanswered else "")

    def _enclosing(self, step: str) -> list[str]:
        if not self._is_nested(step):
            return []
        return [step[:index] for index, character in enumerate(step) if character == "/"]

    def _is_source(self, step: str, error: Exception) -> bool:
        """Compares the text, because a replay has separate copies of the two errors."""
        final = self.history(step).final
        return final is not None and message_of(final.error) in map(message_of, sources_of(error))

    def _read(self, step: str) -> History:
        history, log = History(), self._log
        while failed := log.find(FAILED_PREFIX + (id := try_id(step, history.total + 1))):
            history.total += 1
            history.used += 1
            ended_at = log.position_of(ENDED_PREFIX + id)
            if ended_at >= 0 and (ended_at < log.last_rerun or not self.is_handled(id)):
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

    def is_handled(self, id: str) -> bool:
        return self._log.has_marker(HANDLED_PREFIX + id)


def reactions_to_rerun_errors(log: StepLog) -> set[int]:
    """The positions of the records that have followed an error which a retry has voided since."""
    starts: dict[int, int] = {}
    reruns = [one.position for _, one in log.with_prefix(RERUN_PREFIX)]
    for id, ended in log.with_prefix(ENDED_PREFIX):
        rerun = next((one for one in reruns if one > ended.position), None)
        if rerun and (handled := log.position_of(HANDLED_PREFIX + id)) >= 0:
            starts[rerun] = min(handled, starts.get(rerun, handled))
    return {position for rerun, start in starts.items() for position in range(start, rerun)}


def _is_parallel(final: FinalError) -> bool:
    group = final.caller.group if final.caller else None
    return group is not None and group.is_parallel and not final.has_fallback
