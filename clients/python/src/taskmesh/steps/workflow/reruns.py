"""Keeps the numbers of repeated names after a retry of the failed steps.

If `load#3` now succeeds, its item makes calls that the dead run had skipped. Such a call is renamed,
as in `send@load#3`, so that it does not take the number of the next item's call. To recognize it,
a dying run stores the calls that have followed its errors.
"""

from __future__ import annotations

import json
import shlex
from collections import Counter, defaultdict
from dataclasses import astuple, dataclass
from typing import Any, NoReturn

from ...gen.steps_pb2 import STEP_KIND_EVENT
from ..run import Run
from ..step_log import RERUN_PREFIX, RESERVED_PREFIX, StepLog
from .fingerprints import describe, fingerprint
from .item_errors import stem_of

TRACE_PREFIX = f"{RESERVED_PREFIX}trace:"
#: Keeps a marker below the size limit of a step.
MAX_CALLS_PER_MARKER = 150
#: Such an ID may be a count, as in `step("report", len(failed))`.
SMALL_NUMBERS = frozenset(fingerprint([number]).ids[0] for number in range(100))


@dataclass(eq=False)
class Traced:
    """The marker stores the fields in this order."""

    kind: int
    name: str
    #: Among the calls of its name, in call order.
    ordinal: int
    stored_name: str
    #: As in `Identity`.
    values: str
    ids: str
    has_failed: bool = False
    is_blamed: bool = False
    #: Whether it has failed without parallel branches.
    is_sequential: bool = False


class Reruns:
    """Sees the handler's own calls. Hold the run's lock."""

    def __init__(self, run: Run, log: StepLog) -> None:
        self._log = log
        self._counts: Counter[tuple[int, str]] = Counter()
        #: The arguments of a call are only digested once there has been an error.
        self._open: dict[str, tuple[int, str, int, Any]] = {}
        self._calls: list[Traced] = []
        self._by_name: dict[str, Traced] = {}
        self._traces: list[Trace] = []
        markers, since = [one for _, one in log.with_prefix(TRACE_PREFIX)], -1
        for _, rerun in log.with_prefix(RERUN_PREFIX):
            steps = [one.step for one in markers if since < one.position < rerun.position]
            parts = [json.loads(one.value) for one in steps if one.fence == steps[-1].fence]
            self._traces.append(Trace(run, [Traced(*one) for part in parts for one in part]))
            since = rerun.position

    @property
    def has_any(self) -> bool:
        return bool(self._traces)

    def rename(self, kind: int, name: str, function: Any, is_shared: bool) -> str:
        """Each trace has the names that the earlier ones have given."""
        for trace in self._traces:
            name = trace.rename(kind, name, function, is_shared)
        return name

    def on_call(self, kind: int, name: str, stored_name: str, function: Any) -> None:
        self._counts[kind, name] += 1
        call = kind, name, self._counts[kind, name], function
        if self._calls:
            self._add(stored_name, *call)
        else:
            self._open[stored_name] = call

    def on_result(self, step: str, text: str) -> None:
        self._open.pop(step, None)
        for trace in self._traces:
            trace.on_result(step, text)

    def on_error(self, step: str, is_sequential: bool) -> None:
        if step in self._open:
            self._add(step, *self._open.pop(step))
        if call := self._by_name.get(step):
            call.has_failed, call.is_sequential = True, is_sequential

    def store(self, blamed: set[str]) -> None:
        """The task dies of the errors of these steps."""
        calls: list[tuple[Any, ...]] = []
        for call in self._calls:
            call.is_blamed = call.has_failed and call.stored_name in blamed
            if calls or call.is_blamed:
                calls.append(astuple(call))
        for start in range(0, len(calls) if calls[1:] else 0, MAX_CALLS_PER_MARKER):
            self._log.append_json(TRACE_PREFIX, calls[start : start + MAX_CALLS_PER_MARKER])

    def _add(self, stored_name: str, kind: int, name: str, ordinal: int, function: Any) -> None:
        call = Traced(kind, name, ordinal, stored_name, *describe(function)[:2])
        self._calls.append(call)
        self._by_name[stored_name] = call


class Trace:
    """The calls of one dead run, from its first failed step on."""

    def __init__(self, run: Run, calls: list[Traced]) -> None:
        self._run, self._calls = run, calls
        self._indexes = {(one.kind, one.name, one.ordinal): at for at, one in enumerate(calls)}
        self._counts: Counter[tuple[int, str]] = Counter()
        self._failed = {one.stored_name: one for one in calls if one.is_blamed}
        #: The IDs in the arguments and new results of the failed steps, each with its step.
        self._retried_ids: dict[str, str] = {}
        #: By name: the IDs of the calls that this run has yet to make.
        self._ids_ahead: defaultdict[str, Counter[str]] = defaultdict(Counter)
        #: By name and values: the calls whose records went to a call with other values.
        self._guesses: dict[tuple[str, str], Traced] = {}
        #: The failed step whose item is running, and the index of the next item's step.
        self._item: tuple[str, int] | None = None
        self._next_item: dict[Traced, int] = {}
        following: dict[str, int] = {}
        succeeded: set[str] = set()
        for index, call in reversed(list(enumerate(calls))):
            self._ids_ahead[call.name].update(set(call.ids.split()))
            # If all later calls have failed too, the loop may exit at its first success.
            if (stem := stem_of(call.name)) in succeeded and call.is_blamed and call.is_sequential:
                self._next_item[call] = following[stem]
            following[stem] = index
            if not call.has_failed:
                succeeded.add(stem)

    def rename(self, kind: int, name: str, function: Any, is_shared: bool) -> str:
        index = self._indexes.get((kind, name, self._counts[kind, name] + 1))
        if index is not None and self._item and index > self._item[1]:
            if kind == STEP_KIND_EVENT:
                self._stop(self._calls[index])
            return f"{name}@{self._item[0]}"
        recorded = None if index is None else self._calls[index]
        if function and not is_shared and (step := self._added_by(name, function, recorded)):
            return f"{name}@{step}"
        self._counts[kind, name] += 1
        if recorded:
            self._ids_ahead[name].subtract(set(recorded.ids.split()))
            if recorded in self._next_item:
                self._item = recorded.stored_name, self._next_item[recorded]
            elif self._item and index == self._item[1]:
                self._item = None
        return name

    def on_result(self, step: str, text: str) -> None:
        if failed := self._failed.get(step) or self._failed.get(step.partition("@")[2]):
            for id in (*failed.ids.split(), *fingerprint([json.loads(text or "null")]).ids):
                self._retried_ids[id] = failed.stored_name

    def _added_by(self, name: str, function: Any, recorded: Traced | None) -> str | None:
        """The failed step to whose item the arguments belong, as in a second loop over results."""
        if not (recorded or self._guesses):
            return None
        values, text, _ = describe(function)
        if recorded and recorded.values == values:
            return None
        if taken := self._guesses.get((name, values)):
            self._stop(taken)
        if recorded is None:
            return None
        ids, ahead = text.split(), self._ids_ahead[name]
        is_repeated = recorded.ordinal > 1 or (recorded.kind, name, 2) in self._indexes
        lost = set(recorded.ids.split()).difference(ids)
        kept = set(recorded.ids.split()).intersection(ids).difference(self._retried_ids)
        may_be_count = not is_repeated or (bool(kept) and lost <= SMALL_NUMBERS)
        for id in ids if lost else ():
            is_evidence = not ahead[id] and not (may_be_count and id in SMALL_NUMBERS)
            if is_evidence and id in self._retried_ids:
                return self._retried_ids[id]
        self._guesses[name, recorded.values] = recorded
        return None

    def _stop(self, call: Traced) -> NoReturn:
        command = f"taskmesh retry {self._run.assigned.task_id} --from-step"
        self._run.diverge(
            f"the retried steps have added a call of {call.name!r}, which takes the record "
            f"{call.stored_name!r} of another item. To repeat that call and all later ones, run "
            f"`{command} {shlex.quote(call.stored_name)}`. For new tasks, put the item's ID in "
            "the name"
        )
