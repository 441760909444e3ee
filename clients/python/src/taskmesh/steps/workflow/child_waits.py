"""Counts and lists the children of a workflow. The coroutines run in the background loop."""

from __future__ import annotations

import json
import math
from collections import Counter
from dataclasses import asdict, dataclass, field
from functools import cached_property
from typing import Any

from ...errors import NonRetryableError
from ...gen import task_pb2
from ...gen.steps_pb2 import Suspension
from ...gen.task_family_pb2 import RelatedResult
from ...task_info import ChildCounts, status_of
from ...values import json_of
from ..relatives import Relatives
from ..run import Run
from ..step_log import RESERVED_PREFIX, StepLog, Stored
from .child_record import ChildRecord

WAIT_PREFIX = f"{RESERVED_PREFIX}counted:"
#: Shows that the handler has come this far, even if the wait has no outcome yet.
WAIT_START_PREFIX = f"{RESERVED_PREFIX}counting:"
#: The mesh wakes a task only once its detached children have finished too.
DETACHED_POLL_MS = 2_000
#: These keep an outcome below the size limit of a step.
MAX_STATUSES, MAX_ERRORS, MAX_MESSAGE_LENGTH = 5_000, 100, 200
FAILED = (task_pb2.TASK_STATUS_DEAD, task_pb2.TASK_STATUS_CANCELLED)
FINISHED = (*FAILED, task_pb2.TASK_STATUS_COMPLETED, task_pb2.TASK_STATUS_UNSPECIFIED)


@dataclass
class Tally:
    """The outcome of a wait, as its marker stores it."""

    counts: ChildCounts
    #: For descendants: the log index at which they were counted.
    index: int | None = field(compare=False)
    omits_detached: bool
    #: The status and error of each dead or cancelled task, which an operator may retry later.
    failures: dict[str, dict[str, Any]] = field(default_factory=dict)
    #: After a retry of the failed children: the position of the outcome whose children it counts.
    until: int | None = None


class ChildWait:
    """One wait."""

    def __init__(
        self,
        run: Run,
        log: StepLog,
        record: ChildRecord,
        relatives: Relatives,
        number: int,
        descendants: bool,
    ) -> None:
        self._run, self._log, self._record, self._relatives = run, log, record, relatives
        self._number, self._descendants = number, descendants
        self.label = child_wait_label(number)
        self.suspension = Suspension(children=True, descendants=descendants)
        self._revision = 0
        self._until: int | None = None
        self.stored: Stored | None = None
        while stored := log.find(self._marker):
            self.stored, self._revision = stored, self._revision + 1
        #: The IDs of the children that it counts, and whether each direct child is among them.
        self._attached: set[str] = set()
        self._is_attached: dict[str, bool] | None = None

    def settled(self, last_commit: int) -> Tally | None:
        """The stored outcome, unless the children must be counted again. Hold the run's lock."""
        if self.stored is None or self._is_reopened(self.stored):
            return None
        tally = _tally_of(self.stored)
        position = self.stored.position
        if tally.counts.completed < tally.counts.total:
            is_rerun = position < self._log.last_rerun
            self._until = tally.until or (position if is_rerun else None)
            if is_rerun or last_commit < position:
                return None
        if tally.omits_detached:
            self._attached = self._record.ids_until(tally.until or position)
        return tally

    @cached_property
    def failed_before(self) -> set[str]:
        """The IDs of the tasks that any stored outcome has as failed."""
        outcomes = self._log.with_prefix(f"{WAIT_PREFIX}{self._number}:")
        return {id for _, one in outcomes for id in _tally_of(one).failures}

    def mark_start(self) -> None:
        if not self.stored:
            self._log.mark(f"{WAIT_START_PREFIX}{self._number}")

    async def check(self) -> Tally | None:
        """Stores and returns the outcome if all children have finished."""
        page = await self._relatives.page(self._descendants, limit=1)
        if page.HasField("incomplete"):
            raise NonRetryableError(f"wait_for_children: {page.incomplete}")
        index = page.index if self._descendants else None
        omits = self._record.may_have_detached or self._until is not None
        tally = Tally(counts := ChildCounts.of(page.children), index, omits, until=self._until)
        if tally.omits_detached:
            with self._run.lock:
                self._attached = self._record.ids_until(self._until or math.inf)
                self._is_attached = None
        elif not _is_finished(counts):
            return None
        if tally.omits_detached or counts.completed < counts.total:
            await self._count_each(tally)
        if not _is_finished(tally.counts):
            return None
        with self._run.lock:
            stored = self.stored
            is_current = stored and stored.position > self._log.last_rerun
            if (
                stored
                and is_current
                and not self._is_reopened(stored)
                and tally == _tally_of(stored)
            ):
                return tally
        await self._log.flush(self._log.append(self._marker, json_of(asdict(tally))))
        return tally

    async def page(self, tally: Tally, cursor: str) -> tuple[list[RelatedResult], str]:
        """Descendants are listed depth first, so a cursor starts with "-" in a detached branch."""
        if tally.omits_detached and self._is_attached is None:
            children = self._relatives.all()
            self._is_attached = {one.id: one.id in self._attached async for one in children}
        descendants = tally.index is not None
        page = await self._relatives.page(descendants, cursor=cursor[1:], max_index=tally.index)
        found, is_attached = [], not cursor.startswith("-")
        for task in page.results:
            if is_attached := (self._is_attached or {}).get(task.id, is_attached):
                failure = tally.failures.get(task.id)
                if failure and failure["status"] != task.status:
                    task = RelatedResult(id=task.id, type=task.type, **failure)
                found.append(task)
            elif task.status not in FINISHED:
                self.suspension.snooze_ms = DETACHED_POLL_MS
        return found, page.next_cursor and ("+" if is_attached else "-") + page.next_cursor

    @property
    def _marker(self) -> str:
        return f"{WAIT_PREFIX}{self._number}:{self._revision}"

    def _is_reopened(self, stored: Stored) -> bool:
        return self._record.has_added_before(self._number, stored.position)

    async def _count_each(self, tally: Tally) -> None:
        seen, cursor = Counter[str](), "+"
        while cursor:
            tasks, cursor = await self.page(tally, cursor)
            seen.update(status_of(task.status) for task in tasks)
            for task in tasks:
                if task.status in FAILED and len(tally.failures) < MAX_STATUSES:
                    tally.failures[task.id] = {"status": task.status}
                    if task.HasField("error") and len(tally.failures) <= MAX_ERRORS:
                        message = task.error.message[:MAX_MESSAGE_LENGTH]
                        tally.failures[task.id]["error"] = {
                            "name": task.error.name,
                            "message": message,
                        }
        # Only the mesh's counts include the outcome of a task that has been removed.
        if tally.omits_detached or not seen["unspecified"]:
            completed = seen["completed"] + seen["unspecified"]
            tally.counts = ChildCounts(seen.total(), completed, seen["dead"], seen["cancelled"])


def first_marker_of(label: str) -> str | None:
    """The record of a wait's first outcome. None for the label of any other call."""
    number = label.rpartition(" ")[2]
    is_wait = number.isdecimal() and label == child_wait_label(int(number))
    return f"{WAIT_PREFIX}{number}:0" if is_wait else None


def child_wait_label(number: int) -> str:
    return f"wait_for_children {number}"


def _tally_of(stored: Stored) -> Tally:
    value = json.loads(stored.step.value)
    return Tally(ChildCounts(**value.pop("counts")), **value)


def _is_finished(counts: ChildCounts) -> bool:
    return counts.completed + counts.dead + counts.cancelled >= counts.total
