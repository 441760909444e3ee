"""Checks the loops that follow a retried step, whose item may have joined their lists.

If such a loop identifies its calls by position, every record seems to match, and the last item
makes the new call. So a loop that has records may grow only by calls that show a retried item.
"""

from __future__ import annotations

import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, NamedTuple

from ..replay.branches import digest
from .call_sites import UNKNOWN_LOOP
from .callers import Caller, Group
from .fingerprints import describe, inputs_of, texts_of
from .matching import is_constant
from .traced import Place, Traced

NUMBER = re.compile(r"(?<!\d)\d{1,18}(?![^\W_])")


class Verdict(Enum):
    """Whose call it is."""

    RETRIED_ITEM = auto()
    RECORDED_ITEM = auto()
    UNKNOWN = auto()


class Seen(NamedTuple):
    """A call of this run."""

    name: str
    function: Any
    place: Place
    record: Traced | None
    #: By digest: the values of its arguments and the endings of its name.
    values: dict[str, str]
    #: How many calls its site has made before it.
    turn: int


@dataclass
class Series:
    """The records whose names differ only in their numbers."""

    names: Counter[str] = field(default_factory=Counter)
    #: How many of them have each value, by its digest.
    counts: Counter[str] = field(default_factory=Counter)
    highest: list[int] = field(default_factory=list)
    total: int = 0
    #: How many of them this run has yet to reach.
    untaken: int = 0
    has_grown: bool = False
    #: Whether all the others have gone to their own items.
    is_identified: bool = True

    def add(self, record: Traced) -> None:
        self.names[record.name] += 1
        self.counts.update(_values_of(record))
        self.highest = max(self.highest, _numbers_in(record.name))
        self.total += 1
        self.untaken += 1

    def positions_in(self, text: str) -> Iterator[int]:
        """The indexes that the text may stand for, as `page-3` does after `page-1` and `page-2`."""
        for match in NUMBER.finditer(text):

            def has(number: int, match: re.Match[str] = match) -> bool:
                forms = str(number), str(number).zfill(len(match[0]))
                before, after = text[: match.start()], text[match.end() :]
                return any(self.counts[digest(before + one + after)] for one in forms)

            first = int(not has(0))
            if 0 <= (index := int(match[0]) - first) <= self.total and has(first):
                is_gap = not has(first + index) and has(first + index + 1)
                if not is_gap and has(first + max(0, index - 1)):
                    yield index


class LaterLoops:
    """Sees the calls of this run under their stored names."""

    def __init__(self, records: list[Traced]) -> None:
        self._records = {(one.kind, one.stored_name): one for one in records}
        self._by_name = {one.name: one for one in records}
        self._series: defaultdict[str, Series] = defaultdict(Series)
        for record in records:
            self._series[_series_of(record.name)].add(record)
        self._calls_by_site: Counter[str] = Counter()
        #: The loops around the retried steps, and the innermost one of each.
        self._enclosing: set[object] = set()
        self._retried: set[object] = set()
        #: The values of the retried items by digest, and the indexes of those items.
        self._values: dict[str, str] = {}
        self._indexes: set[int] = set()
        #: The stored names of their steps.
        self._steps: set[str] = set()
        #: By loop: the site of its first step, whose verdict holds for the rest of an iteration.
        self._first: dict[object, str] = {}
        self._verdicts: defaultdict[object, dict[Caller, tuple[Verdict, str]]] = defaultdict(dict)
        self._group: Group | None = None
        self._with_records: set[object] = set()
        #: The sites that have made a new call.
        self._grown: set[str] = set()
        #: By site: the retried values that all its calls have, and those that their records lack.
        self._common: dict[str, set[str]] = {}
        self._misplaced: defaultdict[str, set[str]] = defaultdict(set)
        #: By site: the only record of a name that a retried item has used too.
        self._displaced: dict[str, Traced] = {}

    def is_retried(self, loops: list[object]) -> bool:
        return not self._retried.isdisjoint(loops)

    def on_result(self, step: str, text: str) -> None:
        if step in self._steps:
            self._values |= {digest(one): one for one in texts_of([json.loads(text or "null")])}

    def admits(
        self, kind: int, name: str, stored_name: str, function: Any, place: Place, is_renamed: bool
    ) -> bool:
        """Returns False if a record has gone to another item."""
        record, index = self._records.get((kind, stored_name)), self._calls_by_site[place.key]
        self._calls_by_site[place.key] += 1
        if record and record.is_blamed:
            self._enclosing |= set(place.loops) - {UNKNOWN_LOOP}
            self._retried |= set(place.loops[-1:]) - {UNKNOWN_LOOP}
            self._indexes.add(index)
        is_new_group = place.caller.group is not self._group and not place.caller.is_job
        self._group = place.caller.group
        if place.is_sequential or is_new_group or self.is_retried(place.loops):
            self._leave_others(place.loops)
        if function is None or not (record or self._indexes):
            return True
        texts = *texts_of(inputs_of(function)), *_endings_of(name)
        call = Seen(name, function, place, record, {digest(one): one for one in texts}, index)
        if record:
            series = self._series[_series_of(name)]
            series.counts.update(_shown_by(call) - _values_of(record))
            series.untaken -= 1
        if record.is_blamed if record else self.is_retried(place.loops):
            self._values |= call.values
            self._steps.add(stored_name)
        if self._has_shifted(call, is_renamed):
            return False
        if loops := self._later(place):
            self._judge(call, loops, is_renamed)
        return not (loops and self._is_misplaced(call))

    def unproven_step(self, place: Place) -> str | None:
        """The step that keeps the caller from making a new call."""
        verdicts = self._verdicts_of(place.caller, self._later(place))
        return verdicts.get(Verdict.UNKNOWN)

    def _later(self, place: Place) -> list[object]:
        if not self._indexes or self.is_retried(place.loops):
            return []
        return [one for one in place.loops if one not in self._enclosing]

    def _leave_others(self, loops: list[object]) -> None:
        self._with_records.intersection_update(loops)
        for loop in self._verdicts.keys() - loops:
            del self._verdicts[loop]

    def _verdicts_of(self, caller: Caller, loops: list[object]) -> dict[Verdict, str]:
        found = (filter(None, map(self._verdicts[one].get, caller.lineage())) for one in loops)
        return dict(filter(None, (next(one, None) for one in found)))

    def _judge(self, call: Seen, loops: list[object], is_renamed: bool) -> None:
        place, series = call.place, self._series[_series_of(call.name)]
        begun = [one for one in loops if self._first.setdefault(one, place.key) == place.key]
        inherited = self._verdicts_of(place.caller, [one for one in loops if one not in begun])
        if call.record:
            self._with_records.update(loops)
            is_identified = _is_identified(call, call.record, series)
            series.is_identified &= is_identified
            verdict = Verdict.RECORDED_ITEM if is_identified else Verdict.UNKNOWN
            if Verdict.RETRIED_ITEM in inherited and not is_identified:
                begun = loops
        elif is_renamed or Verdict.RETRIED_ITEM in inherited or self._may_add(call, loops, series):
            verdict, series.has_grown = Verdict.RETRIED_ITEM, True
        else:
            verdict, begun = Verdict.UNKNOWN, loops
        caller = place.caller
        for loop in begun:
            for one in caller.lineage() if place.is_sequential else (caller, caller.owner):
                self._verdicts[loop][one] = verdict, call.name

    def _may_add(self, call: Seen, loops: list[object], series: Series) -> bool:
        # A parallel call can precede all those that have records.
        may_have_records = series.untaken and not call.place.is_sequential
        if not series.names or (self._with_records.isdisjoint(loops) and not may_have_records):
            return True
        if call.name not in series.names and _numbers_in(call.name) < series.highest:
            return True  # Positions have no gaps.
        turns = self._indexes if series.has_grown else {min(self._indexes)}
        if series.is_identified and call.turn in turns:
            return True  # It is at the place of a retried item.
        if any(self._retried_values_in(call, series)):
            return True
        # The dead run may have left this loop at the failed item.
        has_retried_record = any(series.counts[one] == 1 for one in self._values)
        return series.has_grown and not series.untaken and not has_retried_record

    def _retried_values_in(self, call: Seen, series: Series) -> Iterator[str]:
        for value in _shown_by(call) & self._values.keys():
            # Up to the first failure, an item has the same position in both loops.
            is_position = set(series.positions_in(self._values[value])) - {min(self._indexes)}
            if not series.counts[value] and (series.has_grown or not is_position):
                yield value

    def _is_misplaced(self, call: Seen) -> bool:
        """Whether a retried item has joined a recorded call, as it does in a list of batches."""
        site, shown = call.place.key, call.values.keys() & self._values.keys()
        common = self._common[site] = self._common.get(site, shown) & shown
        if call.record is None:
            self._grown.add(site)
        elif call.record.values not in ("", describe(call.function)[0]) and site not in self._grown:
            self._misplaced[site] |= shown - _values_of(call.record)
        return not self._misplaced[site] <= common

    def _has_shifted(self, call: Seen, is_renamed: bool) -> bool:
        """Whether names have moved to other items, as `page-1` does if an item joins before it."""
        site, series = call.place.key, _series_of(call.name)
        if (displaced := self._displaced.get(site)) and displaced.name != call.name:
            has_its_values = displaced.values and displaced.values == describe(call.function)[0]
            if has_its_values or _series_of(displaced.name) == series:
                return True
        is_added = is_renamed or (call.record is None and call.place.caller.is_job)
        if is_added and self._series[series].names[call.name] == 1:
            self._displaced[site] = self._by_name[call.name]
        return False


def _is_identified(call: Seen, record: Traced, series: Series) -> bool:
    """Whether the call shares a value with its record alone, and that is not its position."""
    own = {
        text
        for value, text in call.values.items()
        if series.counts[value] == 1 < series.total
        and (value in _values_of(record) or record.values == describe(call.function)[0])
    }
    if series.names[call.name] == 1 and not is_constant(call.name, call.place.caller):
        if series.total == 1:
            return True
        own.add(call.name)
    return any(not list(series.positions_in(text)) for text in own)


def _shown_by(call: Seen) -> set[str]:
    """The arguments of a branch belong to its item too."""
    caller = call.place.caller
    return {*call.values, *(() if caller.is_pooled else caller.owner.ids)}


def _values_of(record: Traced) -> set[str]:
    return {*record.ids.split(), *map(digest, (record.name, *_endings_of(record.name)))}


def _endings_of(name: str) -> list[str]:
    return [name[one.end() :] for one in re.finditer(r"[\W_]", name)]


def _numbers_in(name: str) -> list[int]:
    return list(map(int, NUMBER.findall(name)))


def _series_of(name: str) -> str:
    return NUMBER.sub("0", name.partition("@")[0])
