"""Records the order of events in a handler whose branches run concurrently.

An entry is a call, the outcome of a call, a timer that fired or a task that finished. New
entries are stored before the handler's next side effect in a marker, which is a step that the SDK
records for itself. A plain sequence of steps needs none, because their positions give the order.

A marker also lists what is still open. Whatever is listed but has no entry never happened in the
recorded runs, so it must not happen before a replay has repeated all entries.
"""

from __future__ import annotations

import json
import math
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from .branches import Branch, digest
from .gen.steps_pb2 import STEP_KIND_SLEEP
from .run import Run
from .step_log import RECORD_PREFIX, TIMER_PREFIX, StepLog

#: Precedes an entry that reached the handler together with the previous one.
SIMULTANEOUS_PREFIX = "="
#: Keeps a marker below the size limit of a step. Further markers hold the rest.
MAX_KEYS_PER_MARKER = 10_000
MAX_RACES_PER_MARKER = 100
#: Timers and I/O may take this many times as long as they did, plus WAIT_LIMIT_SECONDS.
SLOWDOWN_FACTOR = 1.5
WAIT_LIMIT_SECONDS = 10.0


@dataclass(eq=False)
class Call:
    """A step, wait or submission outside any step."""

    #: Such as `step 'charge'`.
    label: str
    #: Identifies the call's outcome. It is the same in every run.
    key: str
    branch: Branch
    #: Whether the branch may be acting on the result of a race.
    follows_race: bool
    #: Whether the handler had no other task, timer or open call when it made this call.
    is_alone: bool
    #: Whether this run has added its start to the record.
    is_recorded: bool = False
    #: Whether it has waited for the end of the replay.
    is_admitted: bool = False

    @property
    def start_key(self) -> str:
        return f"+{self.key}"


@dataclass(eq=False)
class Entry:
    key: str
    #: Orders the entries: the position of its marker, plus a fraction.
    rank: float
    #: How long a replay waits for it while the handler may be busy.
    wait_limit_seconds: float
    #: For a call that followed a race: its label, and the keys of its branch's lineage.
    race: tuple[str, list[str]] | None = None
    #: Whether an error or timeout before it was voided, so that a retry may take another path.
    is_optional: bool = False
    #: For a timeout that interrupted I/O: the number of calls that were made under it.
    calls: int | None = None


@dataclass
class Batch:
    """The value of the next marker."""

    entries: list[str] = field(default_factory=list)
    open: list[str] = field(default_factory=list)
    races: dict[str, tuple[str, list[str]]] = field(default_factory=dict)
    interruptions: dict[str, int] = field(default_factory=dict)


class CallRecord:
    """Hold the run's lock while using it."""

    def __init__(self, run: Run, log: StepLog) -> None:
        self._run, self._log = run, log
        #: How often this run has made each call. A step is called again after it has failed.
        self.counts: Counter[str] = Counter()
        #: The entries of earlier runs.
        self.entries: dict[str, Entry] = {}
        #: The keys of entries that reached the handler together, by their common rank.
        self.groups: dict[float, list[str]] = {}
        #: What earlier runs have listed as open, with the position of the first such marker.
        self.listed: dict[str, int] = {}
        #: The rank of the first entry that has been voided.
        self.first_voided = math.inf
        #: Whether a step or wait took part in the entries that are not stored yet.
        self.has_unstored_calls = False
        #: How often each timer has been restarted, by its key.
        self._restarts: Counter[str] = Counter()
        self._batch = Batch()
        self._written = 0

    def next_key(self, label: str) -> str:
        return digest(f"{self.counts[label] + 1} {label}")

    @property
    def has_unstored(self) -> bool:
        return bool(self._batch.entries)

    def first_key(self, label: str) -> str:
        return digest(f"1 {label}")

    def knows(self, key: str) -> bool:
        return key in self.entries or key in self.listed

    def sleep_name_of(self, timer: str) -> str:
        """The name of the durable sleep that represents the timer with this key."""
        restarts = self._restarts[timer]
        return f"{TIMER_PREFIX}{timer}:{restarts}" if restarts else TIMER_PREFIX + timer

    def read(self) -> None:
        """Call it once, when the log is loaded."""
        for _, stored in self._log.with_prefix(RECORD_PREFIX):
            value = json.loads(stored.step.value)
            self._void(value.get("void", ()))
            self._restarts.update(value.get("restarts", ()))
            for key in value.get("open", ()):
                self.listed.setdefault(key, stored.position)
            keys, races = value.get("entries", ()), value.get("races", {})
            wait_limit_seconds = value.get("seconds", 0) * SLOWDOWN_FACTOR + WAIT_LIMIT_SECONDS
            rank: float = stored.position
            for index, key in enumerate(keys):
                if key.startswith(SIMULTANEOUS_PREFIX):
                    key = key.removeprefix(SIMULTANEOUS_PREFIX)
                    self.groups.setdefault(rank, [keys[index - 1]]).append(key)
                else:
                    rank = stored.position + index / len(keys)
                self.entries[key] = Entry(key, rank, wait_limit_seconds, races.get(key))
                self.entries[key].calls = value.get("interruptions", {}).get(key)

    def add(self, key: str, is_simultaneous: bool = False) -> None:
        unlisted = self._run.branches.unlisted
        unlisted.pop(key, None)
        self._batch.open += [one for one in list(unlisted) if one not in self.listed]
        unlisted.clear()
        self._run.branches.has_cancelled_timeout = False
        self._batch.entries.append(SIMULTANEOUS_PREFIX + key if is_simultaneous else key)

    def record_interruption(self, key: str, calls: int) -> None:
        if len(self._batch.interruptions) < MAX_KEYS_PER_MARKER:
            self._batch.interruptions[key] = calls

    def add_call(self, call: Call) -> None:
        self.add(call.start_key)
        if call.follows_race and len(self._batch.races) < MAX_RACES_PER_MARKER:
            self._batch.races[call.start_key] = call.label, [b.key for b in call.branch.lineage()]

    def store(self) -> None:
        """Appends the new entries to the log. Flush its markers before the next effect."""
        for value in self.unstored():
            self._append(value)
        self._batch, self.has_unstored_calls = Batch(), False

    def unstored(self) -> Iterator[str]:
        """The values of the markers that would hold the new entries."""
        batch = self._batch
        recorded = {key.removeprefix(SIMULTANEOUS_PREFIX) for key in batch.entries}
        still_open = [key for key in batch.open if key not in recorded]
        seconds = round(time.monotonic() - self._run.started_at, 3)
        for start in range(0, max(len(batch.entries), len(still_open)), MAX_KEYS_PER_MARKER):
            part = slice(start, start + MAX_KEYS_PER_MARKER)
            entries = batch.entries[part]
            races = {key: batch.races[key] for key in entries if key in batch.races}
            interruptions = {
                key: batch.interruptions[key] for key in entries if key in batch.interruptions
            }
            yield _json(
                entries=entries,
                open=still_open[part],
                races=races,
                interruptions=interruptions,
                seconds=seconds,
            )

    def void(self, keys: list[str]) -> None:
        """Invalidates these entries for the next attempt. A timer among them needs a new sleep."""
        timers = {key for key in keys if self._log.has(self.sleep_name_of(key), STEP_KIND_SLEEP)}
        if self.entries or self._written or timers:
            for start in range(0, len(keys), MAX_KEYS_PER_MARKER):
                part = keys[start : start + MAX_KEYS_PER_MARKER]
                self._append(_json(void=part, restarts=sorted(timers.intersection(part))))

    def _void(self, keys: list[str]) -> None:
        for key in keys:
            self.listed.pop(key, None)
        voided = [self.entries.pop(key) for key in keys if key in self.entries]
        if outcomes := [entry.rank for entry in voided if not entry.key.startswith("+")]:
            first = min(outcomes)
            self.first_voided = min(self.first_voided, first)
            for entry in self.entries.values():
                entry.is_optional |= entry.rank > first

    def _append(self, value: str) -> None:
        self._written += 1
        self._log.append_marker(f"{RECORD_PREFIX}{self._run.assigned.fence}:{self._written}", value)


def _json(**fields: Any) -> str:
    return json.dumps({name: one for name, one in fields.items() if one}, separators=(",", ":"))
