"""Aligns the calls of this run with those of a dead one."""

from __future__ import annotations

import json
import shlex
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, NamedTuple, NoReturn

from ...gen.steps_pb2 import STEP_KIND_EVENT
from ..replay.branches import digest
from ..run import Run
from ..step_log import FAILED_PREFIX, RESERVED_PREFIX, StepLog, try_id
from ..workflow.child_waits import first_marker_of
from ..workflow.undo_record import UndoRecord
from .actors import Actor
from .call_sites import UNKNOWN_LOOP, CallSite
from .fingerprints import describe, fingerprint
from .item_errors import stem_of
from .matching import is_constant, names_an_id

#: Holds a decision that rests on the source, which a deploy may change.
ALIGNED_PREFIX = f"{RESERVED_PREFIX}aligned:"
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
    #: As in `CallSite`.
    lines: list[str] = field(default_factory=list)
    loops: list[str] = field(default_factory=list)


class Place(NamedTuple):
    site: CallSite
    caller: Actor
    is_sequential: bool
    #: Those of its site, outermost first, and then its parallel group.
    loops: list[object]


class Trace:
    """The calls of one dead run, from its first failed step on."""

    def __init__(
        self, run: Run, log: StepLog, position: int, calls: list[Traced], undos: UndoRecord
    ) -> None:
        self._undos = undos
        self._run, self._log, self._position, self._calls = run, log, position, calls
        self._by_stored_name = {(one.kind, one.stored_name): one for one in calls}
        #: The loops around the retried steps, and the innermost one of each.
        self._enclosing: set[object] = set()
        self._retried_loops: set[object] = set()
        #: The later loops that are running, and have taken records.
        self._later_loops: set[object] = set()
        #: The names that were not renamed, because they appeared to be distinct.
        self._distinct: set[tuple[int, str]] = set()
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
        index = self._indexes.get((kind, name, self._counts[kind, name] + 1))
        recorded = None if index is None else self._calls[index]
        if (kind, name) in self._distinct:
            self.stop(name)
        if not step and index is not None and self._item and index > self._item[1]:
            step = self._item[0]
        if step and self._may_rename(recorded, step, function, place, is_in_item=True):
            if kind == STEP_KIND_EVENT:
                self.stop(name)
            return f"{name}@{step}"
        # In the retried loop itself, the order shows when another item has started.
        is_other_item = (
            place.is_sequential
            and not self._retried_loops.isdisjoint(place.loops)
            and self._latest >= self._indexes_after[self._calls[self._retried]]
        )
        if (
            function
            and not (is_shared or is_other_item)
            and (step := self._added_by(name, function, recorded))
            and self._may_rename(recorded, step, function, place, is_in_item=False)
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

    def _may_rename(
        self, call: Traced | None, step: str, function: Any, place: Place, is_in_item: bool
    ) -> bool:
        """A distinct name keeps its record, whatever its position and arguments are now."""
        if call is None or self._is_repeated(call) or self._is_repeated(self.failed[step]):
            return True
        has_id = any(names_an_id(one, call.ids) for one in (call.name, *call.name.split(":")))
        # The retried item itself cannot reach the distinct name of another.
        is_shared = is_in_item or not has_id or is_constant(call.name, place.caller)
        if place.loops and is_shared and (function is None or describe(function)[0] != call.values):
            return True
        if self._has_started(f"{call.name}@{step}"):
            return True  # The stored record has it under that name.
        if place.loops:
            self._distinct.add((call.kind, call.name))
        return False

    def _is_repeated(self, call: Traced) -> bool:
        return call.ordinal > 1 or (call.kind, call.name, 2) in self._indexes

    def _has_started(self, step: str) -> bool:
        return self._log.has(step) or self._log.has(FAILED_PREFIX + try_id(step, 1))

    def check_growth(self, kind: int, name: str, stored: str, function: Any, place: Place) -> None:
        """Stops a later loop that adds a number to a name, unless its arguments show a new item."""
        self._later_loops.intersection_update(place.loops)
        recorded = self._by_stored_name.get((kind, stored))
        if recorded and recorded.is_blamed:
            self._enclosing |= set(place.loops) - {UNKNOWN_LOOP}
            self._retried_loops |= set(place.loops[-1:]) - {UNKNOWN_LOOP}
        elif recorded and self._retried_loops.isdisjoint(place.loops):
            self._later_loops |= set(place.loops) - self._enclosing
        elif function and self._later_loops and name in self._ids_ahead:
            values, text, _ = describe(function)
            ids = set(text.split()) - self._ids_ahead[name].keys()
            is_new = bool(place.caller.owner.ids or ids & self._retried_ids.keys())
            # If the retried items were the last ones, the others have kept their numbers.
            is_new |= not self._next_item and all(
                (one.name, one.values) != (name, values) for one in self._calls
            )
            if not (is_new or self._has_started(stored) or self._undos.is_rolling_back):
                self.stop(name)
            self._later_loops.clear()

    def on_result(self, step: str, text: str) -> None:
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
        is_in_item = self._latest < end and not self._retried_loops.isdisjoint(place.loops)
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
        lost = set(recorded.ids.split()).difference(ids)
        kept = set(recorded.ids.split()).intersection(ids).difference(self._retried_ids)
        may_be_count = not self._is_repeated(recorded) or (bool(kept) and lost <= SMALL_NUMBERS)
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
            f"another item. {self._undos.safe_remedy(remedy, first)}. "
            f"For new tasks, put the item's ID in the {identifier}"
        )
