"""Keeps the numbers of repeated names after a retry of the failed steps.

If `load#3` now succeeds, its item makes calls that the dead run had skipped. Such a call is renamed,
as in `send@load#3`, so that it does not take the number of the next item's call. To recognize it,
a dying run stores the calls that have followed its errors.
"""

from __future__ import annotations

import json
import re
import shlex
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import astuple
from functools import cached_property
from typing import Any, NoReturn

from ...gen.steps_pb2 import STEP_KIND_EVENT
from ..replay.branches import digest
from ..run import Run
from ..step_log import FAILED_PREFIX, RERUN_PREFIX, RESERVED_PREFIX, StepLog, try_id
from .call_sites import call_site
from .callers import Caller
from .child_waits import first_marker_of
from .fingerprints import describe, fingerprint
from .item_errors import stem_of
from .later_loops import LaterLoops
from .traced import Place, Traced

TRACE_PREFIX = f"{RESERVED_PREFIX}trace:"
#: Holds a decision that rests on the source, which a deploy may change.
ALIGNED_PREFIX = f"{RESERVED_PREFIX}aligned:"
#: Keeps a marker below the size limit of a step.
MAX_CALLS_PER_MARKER = 150
#: Such an ID may be a count, as in `step("report", len(failed))`.
SMALL_NUMBERS = frozenset(fingerprint([number]).ids[0] for number in range(100))


#: `UndoRecord.safe_remedy`.
Remedy = Callable[[str, str], str]


class Reruns:
    """Sees the handler's own calls. Hold the run's lock."""

    def __init__(self, run: Run, log: StepLog, safe_remedy: Remedy) -> None:
        self._run, self._log = run, log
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
            calls = [Traced(*one) for part in parts for one in part]
            self._traces += [Trace(run, log, rerun.position, calls, safe_remedy)] if calls else []
            since = rerun.position

    @property
    def has_any(self) -> bool:
        return self._log.last_rerun >= 0

    def trace_around(self, position: float) -> Trace | None:
        return next((one for one in self._traces if one.covers(position)), None)

    def rename(
        self, kind: int, name: str, function: Any, caller: Caller, is_shared: bool
    ) -> tuple[str, list[str]]:
        """Each trace has the names that the earlier ones have given.

        Also returns the stored names of the calls that only the errors had led to.
        """
        passed: list[Traced] = []
        if self._traces:
            place = self._place_of(caller, name)
            is_shared |= caller.is_job and not place.is_sequential
            for trace in self._traces:
                name = trace.rename(kind, name, function, place, is_shared, passed)
            self._counts.update((kind, one.name) for one in passed)
        return name, [one.stored_name for one in passed]

    def before_new_call(self, caller: Caller) -> None:
        for trace in self._traces:
            if name := trace.loops.unproven_step(self._place_of(caller)):
                trace.stop(name)

    def on_call(self, kind: int, name: str, stored_name: str, function: Any) -> None:
        self._counts[kind, name] += 1
        call = kind, name, self._counts[kind, name], function
        if self._calls:
            self._add(stored_name, *call)
        else:
            self._open[stored_name] = call

    def check(
        self,
        kind: int,
        name: str,
        stored_name: str,
        function: Any,
        caller: Caller,
        is_renamed: bool,
    ) -> None:
        """:param name: the one that the handler has given"""
        if not self._traces:
            return
        place = self._place_of(caller, name)
        for trace in self._traces:
            if not trace.loops.admits(kind, name, stored_name, function, place, is_renamed):
                trace.stop(name)

    def on_unique_call(self, kind: int, name: str, inputs: Any, caller: Caller) -> None:
        """It is never renamed, but has a place among the calls. Its inputs count if it had failed."""
        self.rename(kind, name, None, caller, is_shared=False)
        has_failed = any(name in trace.failed for trace in self._traces)
        self.check(kind, name, name, [inputs] if has_failed else None, caller, is_renamed=False)
        self.on_call(kind, name, name, None)

    def on_result(self, step: str, text: str) -> None:
        self._open.pop(step, None)
        for trace in self._traces:
            trace.on_result(step, text)

    def on_error(self, step: str, caller: Caller) -> None:
        if step in self._open:
            self._add(step, *self._open.pop(step))
        if call := self._by_name.get(step):
            call.has_failed, call.is_sequential = True, self._place_of(caller).is_sequential

    def on_failed_children(self, wait: str, caller: Caller) -> None:
        """A retry runs them again, whatever the task dies of."""
        self.on_error(wait, caller)
        self._by_name[wait].is_blamed = True

    def store(self, blamed: set[str]) -> None:
        """The task dies of the errors of these steps."""
        calls: list[tuple[Any, ...]] = []
        for call in self._calls:
            call.is_blamed |= call.has_failed and call.stored_name in blamed
            if calls or call.is_blamed:
                calls.append(astuple(call))
        for start in range(0, len(calls), MAX_CALLS_PER_MARKER):
            self._log.append_json(TRACE_PREFIX, calls[start : start + MAX_CALLS_PER_MARKER])

    def _place_of(self, caller: Caller, name: str = "") -> Place:
        site = call_site(self._run)
        if self._run.owner is None and any(one.is_job for one in caller.lineage()):
            # Whether the jobs of a pool overlap differs between runs.
            # One function can serve several loops, which then start with different steps.
            word = re.split(r"[\W\d_]", caller.first_name or name)[0]
            return Place(site, caller, False, [(caller.code, word)])
        group = [] if caller.is_sequential else [caller.group]
        return Place(site, caller, caller.is_sequential, [*site.loops, *group])

    def _add(self, stored_name: str, kind: int, name: str, ordinal: int, function: Any) -> None:
        call = Traced(kind, name, ordinal, stored_name, *describe(function)[:2])
        _, call.lines, call.loops = call_site(self._run)
        self._calls.append(call)
        self._by_name[stored_name] = call


class Trace:
    """The calls of one dead run, from its first failed step on."""

    def __init__(
        self, run: Run, log: StepLog, position: int, calls: list[Traced], safe_remedy: Remedy
    ) -> None:
        self._safe_remedy = safe_remedy
        self._run, self._log, self._position, self._calls = run, log, position, calls
        self.loops = LaterLoops(calls)
        #: The calls of this run, including the renamed ones.
        self._seen: Counter[tuple[object, ...]] = Counter()
        #: The indexes of the latest call that this run has made again, and of the latest failed one.
        self._latest = self._retried = -1
        self._indexes = {(one.kind, one.name, one.ordinal): at for at, one in enumerate(calls)}
        self._counts: Counter[tuple[int, str]] = Counter()
        self.failed = {one.stored_name: one for one in calls if one.is_blamed}
        #: The IDs in the arguments and new results of the failed steps, each with its step.
        self._retried_ids: dict[str, str] = {}
        #: By name: the IDs of the calls that this run has yet to make.
        self._ids_ahead: defaultdict[str, Counter[str]] = defaultdict(Counter)
        #: By name and values: the calls whose records went to a call with other values.
        self._guesses: dict[tuple[str, str], Traced] = {}
        #: The failed step whose item is running, and the index of the next item's step.
        self._item: tuple[str, int] | None = None
        self._next_item: dict[Traced, int] = {}
        #: The index of the next call of the same stem.
        self._indexes_after: dict[Traced, int] = {}
        following: dict[str, int] = {}
        succeeded: set[str] = set()
        for index, call in reversed(list(enumerate(calls))):
            self._ids_ahead[call.name].update(set(call.ids.split()))
            # If all later calls have failed too, the loop may exit at its first success.
            if (stem := stem_of(call.name)) in succeeded and call.is_blamed and call.is_sequential:
                self._next_item[call] = following[stem]
            self._indexes_after[call] = following.get(stem, len(calls))
            following[stem] = index
            if not call.has_failed:
                succeeded.add(stem)

    def rename(
        self,
        kind: int,
        name: str,
        function: Any,
        place: Place,
        is_shared: bool,
        passed: list[Traced],
    ) -> str:
        self._counts.update((kind, one.name) for one in passed)
        count, step = self._alignment(kind, name, place)
        for _ in range(count):
            self._counts[kind, name] += 1
            passed.append(self._calls[self._indexes[kind, name, self._counts[kind, name]]])
        if step:
            return f"{name}@{step}"
        index = self._indexes.get((kind, name, self._counts[kind, name] + 1))
        if index is not None and self._item and index > self._item[1]:
            if kind == STEP_KIND_EVENT:
                self.stop(name)
            return f"{name}@{self._item[0]}"
        recorded = None if index is None else self._calls[index]
        # In the retried loop itself, the order shows when another item has started.
        is_other_item = (
            place.is_sequential
            and self.loops.is_retried(place.loops)
            and self._latest >= self._indexes_after[self._calls[self._retried]]
        )
        if (
            function
            and not (is_shared or is_other_item)
            and (step := self._added_by(name, function, recorded))
        ):
            is_in_loop = place.site.loops and place.is_sequential
            if index is not None and is_in_loop and not self._item:
                self._item = step, index
            return f"{name}@{step}"
        if index is not None:
            self._latest = index
            if self._calls[index].is_blamed:
                self._retried = index
        self._counts[kind, name] += 1
        if recorded:
            self._ids_ahead[name].subtract(set(recorded.ids.split()))
            if recorded in self._next_item:
                self._item = recorded.stored_name, self._next_item[recorded]
            elif self._item and index == self._item[1]:
                self._item = None
        return name

    def on_result(self, step: str, text: str) -> None:
        self.loops.on_result(step, text)
        if failed := self.failed.get(step) or self.failed.get(step.partition("@")[2]):
            for id in (*failed.ids.split(), *fingerprint([json.loads(text or "null")]).ids):
                self._retried_ids[id] = failed.stored_name

    def _alignment(self, kind: int, name: str, place: Place) -> tuple[int, str | None]:
        """For a name with several sites, as in `log; load; log`.

        Returns how many records the call passes, and the failed step that has added it, if any.
        """
        self._seen[call := (self._position, self._latest, kind, name)] += 1
        key = digest(f"{call} {self._seen[call]}")
        if stored := self._log.find(marker := ALIGNED_PREFIX + key):
            count, step = json.loads(stored.step.value)
            return count, step
        if self._retried < 0 or kind == STEP_KIND_EVENT or not place.is_sequential:
            return 0, None
        if any(alignment := self._align(kind, name, place)):
            self._log.append(marker, json.dumps(alignment))
        return alignment

    def _align(self, kind: int, name: str, place: Place) -> tuple[int, str | None]:
        failed, first = self._calls[self._retried], self._counts[kind, name] + 1
        end = self._indexes_after[failed]
        count = overtaken = 0
        while (index := self._indexes.get((kind, name, first + count))) is not None:
            call = self._calls[index]
            if index <= end and not place.site.differs_from(call.lines):
                return count, None
            if index >= end or not (failed.loops and failed.loops[-1] in call.loops):
                break
            count, overtaken = count + 1, overtaken + (index < self._latest)
        is_in_item = self._latest < end and self.loops.is_retried(place.loops)
        is_taken = (kind, name, first + overtaken) in self._indexes
        return overtaken, failed.stored_name if is_in_item and is_taken else None

    def _added_by(self, name: str, function: Any, recorded: Traced | None) -> str | None:
        """The failed step to whose item the arguments belong, as in a second loop over results."""
        if not (recorded or self._guesses):
            return None
        values, text, _ = describe(function)
        if recorded and recorded.values == values:
            return None
        if taken := self._guesses.get((name, values)):
            self.stop(taken.name)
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

    def covers(self, position: float) -> bool:
        """Whether the task stored this record while an item was missing."""
        return self._first_failure[0] < position < self._position

    @cached_property
    def _first_failure(self) -> tuple[int, str]:
        """The position and name of the earliest failed step or wait for children."""

        def locate(name: str) -> tuple[int, str]:
            marker = first_marker_of(name)
            return self._log.position_of(marker or FAILED_PREFIX + try_id(name, 1)), marker or name

        return min(map(locate, self.failed), key=lambda one: (one[0] < 0, one))

    def stop(self, name: str, identifier: str = "name") -> NoReturn:
        """A retry from any later step would keep the errors, and so lead here again."""
        _, first = self._first_failure
        command = f"taskmesh retry {self._run.assigned.task_id} --from-step {shlex.quote(first)}"
        remedy = f"To repeat all steps since the first failure, run `{command}`"
        self._run.diverge(
            f"the retried steps have added a call of {name!r}, which may take the record of "
            f"another item. {self._safe_remedy(remedy, first)}. "
            f"For new tasks, put the item's ID in the {identifier}"
        )
