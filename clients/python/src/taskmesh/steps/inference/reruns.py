"""Keeps the numbers of repeated names after a retry of the failed steps.

If `load#3` now succeeds, its item makes calls that the dead run had skipped. Such a call is renamed,
as in `send@load#3`, so that it does not take the number of the next item's call. To recognize it,
a dying run stores the calls that have followed its errors.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from dataclasses import astuple
from typing import Any

from ..run import Run
from ..step_log import RERUN_PREFIX, RESERVED_PREFIX, StepLog
from ..workflow.names import SUBMISSION
from ..workflow.undo_record import UndoRecord, first_generation
from .actors import Actors
from .call_sites import call_site
from .fingerprints import describe
from .item_errors import ItemErrors
from .trace import Place, Trace, Traced

TRACE_PREFIX = f"{RESERVED_PREFIX}trace:"
#: Keeps a marker below the size limit of a step.
MAX_CALLS_PER_MARKER = 150


class Reruns(ItemErrors):
    """Sees the handler's own calls. Hold the run's lock."""

    callers: Actors

    def __init__(self, run: Run, log: StepLog, undos: UndoRecord) -> None:
        super().__init__()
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
            self._traces += [Trace(run, log, rerun.position, calls, undos)] if calls else []
            since = rerun.position

    def on_unmatched(self, type: str, position: float) -> None:
        for trace in self._traces:
            if trace.covers(position):
                trace.stop(type, "key")

    def rename(self, kind: int, name: str, function: Any, is_shared: bool) -> tuple[str, list[str]]:
        """Each trace has the names that the earlier ones have given.

        Also returns the stored names of the calls that only the errors had led to.
        """
        passed: list[Traced] = []
        if self._traces:
            place = self._place(name)
            is_shared |= place.caller.is_job and not place.is_sequential
            for trace in self._traces:
                name = trace.rename(kind, name, function, place, is_shared, passed)
            self._counts.update((kind, one.name) for one in passed)
        return name, [one.stored_name for one in passed]

    def on_named(self, kind: int, name: str, stored_name: str, function: Any) -> None:
        for trace in self._traces:
            trace.check_growth(kind, name, stored_name, function, self._place(name))
        self._counts[kind, name] += 1
        call = kind, name, self._counts[kind, name], function
        if self._calls:
            self._add(stored_name, *call)
        else:
            self._open[stored_name] = call

    def kind_of(self, label: str) -> str:
        return re.split(r"(?<!'child):|[\d#~@/]|'$|' ", label)[0]

    def on_child_wait(self, name: str) -> None:
        """It is never renamed, but has a place among the calls."""
        self.rename(SUBMISSION, name, None, is_shared=False)
        self.on_named(SUBMISSION, name, name, None)

    def on_result(self, step: str, text: str) -> None:
        self._open.pop(step, None)
        for trace in self._traces:
            trace.on_result(step, text)

    def on_error(self, step: str) -> None:
        if self.callers.current().is_sequential:
            super().on_error(step)
        self._mark_failed(first_generation(step))

    def _mark_failed(self, step: str) -> None:
        if step in self._open:
            self._add(step, *self._open.pop(step))
        if call := self._by_name.get(step):
            call.has_failed, call.is_sequential = True, self._place().is_sequential

    def on_failed_children(self, wait: str) -> None:
        """A retry runs them again, whatever the task dies of."""
        self._mark_failed(wait)
        self._by_name[wait].is_blamed = True

    def on_death(self, blamed: set[str]) -> None:
        """The task dies of the errors of these steps."""
        calls: list[tuple[Any, ...]] = []
        for call in self._calls:
            call.is_blamed |= call.has_failed and call.stored_name in blamed
            if calls or call.is_blamed:
                calls.append(astuple(call))
        for start in range(0, len(calls), MAX_CALLS_PER_MARKER):
            self._log.append_json(TRACE_PREFIX, calls[start : start + MAX_CALLS_PER_MARKER])

    def _place(self, name: str = "") -> Place:
        site, caller = call_site(self._run), self.callers.current()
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
