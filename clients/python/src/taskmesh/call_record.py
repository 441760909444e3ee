"""Keeps a replay on its recorded path when a native timer or I/O has beaten a step or wait.

Most calls are prompted by an outcome, so a replay that repeats the outcomes repeats the calls. Any
other call that is made while steps or waits are open is stored in a marker before it has an
effect. A replay withholds the outcomes of those steps and waits until the call is repeated.

A branch that is between two calls counts as open too. Stored outcomes arrive faster than they
first did, so its next call could otherwise overtake the timer that had beaten it.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from .branches import is_raced
from .run import Run, current_branch
from .step_failures import FAILED_PREFIX, RETHROWN_PREFIX
from .step_log import RESERVED_PREFIX, StepLog
from .turns import when_quiet

CALL_PREFIX = f"{RESERVED_PREFIX}call:"
#: Timers and I/O may take this many times as long as they did, plus WITHHOLD_SECONDS.
SLOWDOWN = 1.5
WITHHOLD_SECONDS = 10.0
#: Keeps a marker below the size limit of a step. The next marker lists the rest.
MAX_LISTED = 500


@dataclass(eq=False)
class Marker:
    id: str
    key: str
    position: int
    #: Time since the start of the run that made the call.
    seconds: float
    #: Resolved when the handler repeats the call.
    repeated: Future[None] = field(default_factory=Future)


class CallRecord:
    """A call's key, such as `1 step 'charge'`, is the same in every run."""

    def __init__(self, run: Run, log: StepLog) -> None:
        self._run, self._log = run, log
        #: The keys of the calls whose outcomes have not reached the handler, oldest first.
        self.open: dict[str, None] = {}
        self._counts: Counter[str] = Counter()
        #: Calls that the handler has cancelled since its last call.
        self._cancelled: set[str] = set()
        #: The branches that are between two calls, each as `after` and the key of its last call.
        self._between: dict[asyncio.Task[Any], str] = {}
        #: Whether the last step has failed, so that the handler may be pausing before a retry.
        self.has_failed = False
        #: Calls that the markers of this run have listed as open, and not yet as closed.
        self._listed: set[str] = set()
        self._written = self._prompts = 0
        self._is_prompted = self._is_read = False
        #: The markers of earlier runs: by their own key, and by those of the calls that were open.
        self._markers: dict[str, list[Marker]] = defaultdict(list)
        self._gates: dict[str, list[Marker]] = defaultdict(list)
        self._held: set[str] = set()
        #: Calls whose marker is postponed, because they may be cancelled while they are held.
        self._unmarked: set[str] = set()
        #: A marker whose call did not come. It is forgiven if the handler rejoins its record.
        self._missed: Marker | None = None
        #: Withheld calls with a stored outcome, and the task of each if it is in `asyncio.wait`.
        self._withheld: dict[str, object] = {}
        #: The timeouts that the handler was handling when it made a call, by marker ID.
        self._timeouts: dict[str, BaseException] = {}

    def prompt(self) -> None:
        """The handler is reacting to an outcome, until its event loop is quiet."""
        if loop := asyncio._get_running_loop():
            number = self._prompts = self._prompts + 1
            self._is_prompted = True
            when_quiet(loop, lambda: number == self._prompts, self._end_prompt)

    def begin(self, label: str, is_stored: bool = False, can_hold: bool = False) -> str:
        """Returns the call's key. Flush the log's markers before the call has an effect."""
        with self._run.lock:
            self._read()
            self._counts[label] += 1
            key = f"{self._counts[label]} {label}"
            markers = self._markers.get(key, [])
            for marker in markers:
                if not marker.repeated.done():
                    marker.repeated.set_result(None)
            self._check_withheld(key, is_stored or bool(markers))
            self._check_path(key, is_stored or bool(markers))
            is_contested = self._cancelled or (not self._is_prompted and self._has_rivals())
            ids = [marker.id for marker in markers]
            if is_contested and not is_stored and not markers:
                if can_hold and self._is_overtaking():
                    self._unmarked.add(key)
                else:
                    ids.append(self._mark(key))
            if isinstance(error := sys.exception(), TimeoutError):
                self._timeouts.update(dict.fromkeys(ids, error))
            self._cancelled.clear()
            self.prompt()
        return key

    @contextmanager
    def track(self, label: str, is_stored: bool, can_hold: bool = False) -> Iterator[str]:
        """Encloses a step or wait, and yields its key.

        :param can_hold: whether the caller checks `is_held` before the call has an effect
        """
        with self._run.lock:
            self.open[key := self.begin(label, is_stored, can_hold)] = None
            task = current_branch()
            if isinstance(task, asyncio.Task) and (
                gates := self._gates.get(self._between.pop(task, ""))
            ):
                self._gates[key] += gates
                self._held.add(key)
        try:
            yield key
        except asyncio.CancelledError:
            with self._run.lock:
                self._cancelled.add(key)
            raise
        finally:
            with self._run.lock:
                del self.open[key]
                if isinstance(task, asyncio.Task):
                    self._between[task] = f"after {key}"
            self.prompt()

    def is_held(self, key: str) -> bool:
        """Whether the step must not even start while it is withheld."""
        with self._run.lock:
            self._read()
            return key in self._held

    def withhold(self, key: str) -> None:
        """Returns when the call's outcome may reach the handler."""
        for marker, seconds in self._unrepeated(key):
            wait([marker.repeated], seconds)

    async def awithhold(self, key: str) -> None:
        for marker, seconds in self._unrepeated(key):
            if key not in self._held:
                task = asyncio.current_task()
                self._withheld.setdefault(key, task if is_raced(task) else None)
            await self._repeated(marker, seconds)
        self._withheld.pop(key, None)
        with self._run.lock:
            if key in self._unmarked:
                self._unmarked.remove(key)
                self._mark(key)

    async def catch_up(self, position: float) -> None:
        """Keeps a durable timer behind the outcomes that earlier markers are withholding."""
        earlier = [
            one for markers in self._markers.values() for one in markers if one.position < position
        ]
        for marker in earlier:
            if not marker.repeated.done():
                await self._repeated(marker, marker.seconds * SLOWDOWN + WITHHOLD_SECONDS)

    def escape(self, error: Exception) -> None:
        """A timeout that the handler raises again decided nothing, so a retry repeats its race."""
        for id, timeout in self._timeouts.items():
            if timeout is error or timeout is error.__cause__:
                self._log.append_marker(f"{RETHROWN_PREFIX}call:{id}")

    async def _repeated(self, marker: Marker, seconds: float) -> None:
        with self._run.working():
            await asyncio.wait([asyncio.wrap_future(marker.repeated)], timeout=seconds)

    def _is_overtaking(self) -> bool:
        """Whether the caller's branch is ahead of a marker that the handler has yet to repeat."""
        task = current_branch()
        previous = self._between.get(task, "") if isinstance(task, asyncio.Task) else ""
        return any(not marker.repeated.done() for marker in self._gates.get(previous, ()))

    def _has_rivals(self) -> bool:
        own = current_branch()
        return (
            bool(self.open)
            or self.has_failed
            or any(
                task is not own and (task.cancelled() or not task.done()) for task in self._between
            )
        )

    def _end_prompt(self) -> None:
        self._is_prompted = False

    def _unrepeated(self, key: str) -> Iterator[tuple[Marker, float]]:
        """Yields each marker that the outcome must wait for, with the time limit in seconds."""
        with self._run.lock:
            self._read()
        began = time.monotonic()
        for marker in self._gates.get(key, ()):
            if not marker.repeated.done():
                limit = began + marker.seconds * SLOWDOWN + WITHHOLD_SECONDS
                yield marker, max(0, limit - time.monotonic())
                if not marker.repeated.done():
                    self._missed = marker

    def _check_withheld(self, key: str, is_recorded: bool) -> None:
        """A call that is withheld for another branch can lose a race that it had won."""
        for withheld, task in list(self._withheld.items()):
            if withheld in self._cancelled or (task is not None and not is_raced(task)):
                del self._withheld[withheld]
                if not is_recorded and (withheld in self._cancelled or not self._is_prompted):
                    self._run.diverge(
                        f"{_label(withheld)} lost a race in this replay, which then reached "
                        f"{_label(key)}, unlike the earlier run. Use the timeout option of the "
                        "step or wait instead of an asyncio timer"
                    )

    def _check_path(self, key: str, is_recorded: bool) -> None:
        if self._missed is not None and not is_recorded:
            self._run.diverge(
                f"an earlier run reached {_label(self._missed.key)} while other steps or waits "
                f"were unfinished, but this replay reached {_label(key)} instead. "
                "Restore the earlier code, or cancel the task and submit it again"
            )
        self._missed = None

    def _mark(self, key: str) -> str:
        """Lists only what has changed since the last marker, so that a fan-out stays small."""
        contested = self._cancelled.union(
            self.open,
            (key for task, key in self._between.items() if task.cancelled() or not task.done()),
        )
        self._between = {task: key for task, key in self._between.items() if not task.done()}
        opened = sorted(contested - self._listed)[:MAX_LISTED]
        closed = sorted(self._listed - contested)[:MAX_LISTED]
        self._listed = self._listed.union(opened).difference(closed)
        self._written += 1
        id = f"{self._run.assigned.fence}:{self._written}"
        value = {
            "key": key,
            "seconds": round(time.monotonic() - self._run.began, 3),
            "opened": opened,
            "closed": closed,
            "cancelled": sorted(self._cancelled)[:MAX_LISTED],
        }
        self._log.append_marker(CALL_PREFIX + id, json.dumps(value, ensure_ascii=False))
        return id

    def _read(self) -> None:
        if self._is_read or not self._log.is_loaded:
            return
        self._is_read = True
        # The calls that followed a voided error belong to a path that a retry need not take.
        voided = [
            range(failed, stored.position)
            for id, stored in self._log.with_prefix(RETHROWN_PREFIX)
            if (failed := self._log.position_of(FAILED_PREFIX + id)) >= 0
        ]
        open_by_fence: dict[str, set[str]] = defaultdict(set)
        for id, stored in self._log.with_prefix(CALL_PREFIX):
            value = json.loads(stored.step.value)
            contested = open_by_fence[id.partition(":")[0]]
            contested.update(value["opened"])
            contested.difference_update(value["closed"])
            is_void = any(stored.position in positions for positions in voided)
            if is_void or self._log.has(f"{RETHROWN_PREFIX}call:{id}"):
                continue
            marker = Marker(id, value["key"], stored.position, value["seconds"])
            if int(marker.key.partition(" ")[0]) <= self._counts[_label(marker.key)]:
                marker.repeated.set_result(None)
            self._markers[marker.key].append(marker)
            self._held.update(value["cancelled"])
            for key in contested:
                self._gates[key].append(marker)


def _label(key: str) -> str:
    return key.partition(" ")[2]
