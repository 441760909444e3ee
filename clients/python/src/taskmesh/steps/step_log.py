"""Reads the steps of earlier runs, and writes those of this run in order."""

from __future__ import annotations

import asyncio
import hashlib
import itertools
import json
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from ..errors import NonRetryableError, RefusedError, require_readable
from ..gen.steps_pb2 import (
    STEP_KIND_RUN,
    STEP_STATUS_WAITING,
    ListTaskStepsRequest,
    Step,
    StepKind,
    StepWrite,
)
from .relatives import Relatives
from .run import Run

#: Stored steps have lower positions, and those of this run have higher ones.
END_OF_REPLAY = 2**20
#: Starts the name of a marker, which is a step that the SDK records for itself.
RESERVED_PREFIX = "taskmesh:"
RECORD_PREFIX = f"{RESERVED_PREFIX}record:"
FAILED_PREFIX = f"{RESERVED_PREFIX}failed:"
#: The try was the step's last, whatever the policy is now.
FINAL_PREFIX = f"{RESERVED_PREFIX}final:"
RETHROWN_PREFIX = f"{RESERVED_PREFIX}rethrown:"
UNUSED_PREFIX = f"{RESERVED_PREFIX}unused:"
NOTICE_PREFIX = f"{RESERVED_PREFIX}notice:"
#: The mesh adds it when an operator retries the failed steps. A finished rollback may add it too.
RERUN_PREFIX = f"{RESERVED_PREFIX}rerun:"
#: The mesh adds it when a retry discards steps.
RETRIED_PREFIX = f"{RESERVED_PREFIX}retried:"
#: The sleeps that represent asyncio timers, and those after which a task is revisited.
TIMER_PREFIX = f"{RESERVED_PREFIX}timer:"
REVISIT_PREFIX = f"{RESERVED_PREFIX}revisit:"
BACKOFF_PREFIX = f"{RESERVED_PREFIX}backoff:"
#: A longer step name is hashed to fit into the name of a marker.
MAX_PLAIN_NAME_LENGTH = 200


def try_id(step: str, number: int) -> str:
    """Identifies a failed try in the names of markers."""
    is_long = len(step) > MAX_PLAIN_NAME_LENGTH
    return f"{number}:{hashlib.sha256(step.encode()).hexdigest() if is_long else step}"


class Stored(NamedTuple):
    step: Step
    #: Index in the task's steps.
    position: int


@dataclass
class Write:
    step: StepWrite
    position: int
    is_finished: bool = False
    error: Exception | None = None


class StepLog:
    def __init__(self, run: Run) -> None:
        self._run = run
        self.is_loaded = False
        self._stored: dict[tuple[int, str], Stored] = {}
        #: The positions of the stored steps and waits that the handler has not reached.
        self._unreached: dict[tuple[int, str], int] = {}
        #: The latest time in the stored steps, by the mesh's clock.
        self.newest_at_ms = 0
        #: When this run was assigned, by the same clock. It is read only if a timer needs it.
        self.assigned_at_ms: int | None = None
        #: The highest position that the handler has reached.
        self.last_reached = -1
        #: The position of the last retry of the failed steps.
        self.last_rerun = -1
        #: Whether this run has stored a new step, wait or child.
        self.has_progressed = False
        self.notice_numbers = itertools.count()
        self._marker_numbers = itertools.count(1)
        self._positions = itertools.count(END_OF_REPLAY + 1)
        self._unsent: list[Write] = []
        self._marked: set[str] = set()
        self._markers: list[Write] = []
        #: The stored markers by kind and category, such as `call` for `taskmesh:call:7:1`.
        self._markers_by_category: dict[tuple[int, str], list[Stored]] = {}
        self._call_lock = asyncio.Lock()
        #: Appends what must precede the next write. It is called with the run's lock.
        self.before_append: Callable[[], object] = bool

    def find(self, name: str, kind: StepKind = STEP_KIND_RUN) -> Stored | None:
        """Returns what an earlier run stored. Requires `load`."""
        with self._run.lock:
            self.last_reached = max(self.last_reached, self._unreached.pop((kind, name), -1))
        return self._stored.get((kind, name))

    def has(self, name: str, kind: StepKind = STEP_KIND_RUN) -> bool:
        return (kind, name) in self._stored

    def records(self) -> list[Stored]:
        """What earlier runs have stored, without the events that no run has waited for."""
        return [one for one in self._stored.values() if one.step.fence]

    def step_names(self) -> list[str]:
        names = (name for kind, name in self._stored if kind == STEP_KIND_RUN)
        return [name for name in names if not name.startswith(RESERVED_PREFIX)]

    def with_prefix(self, prefix: str, kind: StepKind = STEP_KIND_RUN) -> list[tuple[str, Stored]]:
        """Returns the stored markers with this prefix, in order, and the rest of each name."""
        category = self._markers_by_category.get((kind, prefix.split(":")[1]), ())
        return [
            (one.step.name[len(prefix) :], one)
            for one in category
            if one.step.name.startswith(prefix)
        ]

    def last_position(self, prefix: str) -> int:
        return max((one.position for _, one in self.with_prefix(prefix)), default=-1)

    def position_of(self, name: str) -> int:
        stored = self._stored.get((STEP_KIND_RUN, name))
        return stored.position if stored else -1

    def precedes(self, marker: str, prefix: str) -> bool:
        """Whether the marker exists, and one with this prefix follows it."""
        return 0 <= self.position_of(marker) < self.last_position(prefix)

    def unreached_after(self, position: float) -> list[Stored]:
        """The later steps and waits that the handler has not reached, in order."""
        with self._run.lock:
            return [self._stored[key] for key, one in self._unreached.items() if one > position]

    def has_reached(self, name: str, kind: StepKind = STEP_KIND_RUN) -> bool:
        """Whether the handler has reached this stored step or wait."""
        return self.has(name, kind) and (kind, name) not in self._unreached

    def has_skipped_wait_after(self, name: str) -> bool:
        """Whether the handler has not reached the first sleep or event wait after this step."""
        after = self.position_of(name)
        for key, (step, position) in self._stored.items():
            if position > after and step.fence and step.kind != STEP_KIND_RUN:
                return key in self._unreached
        return False

    def has_reached_next(self, position: int) -> bool:
        """Like `has_reached`, for the first step or wait after the position."""
        for step, step_position in self.records():
            if step_position > position and not step.name.startswith(RESERVED_PREFIX):
                return self.has_reached(step.name, step.kind)
        return False

    def has_calls_after(self, position: int) -> bool:
        """Whether a run has stored a step, wait or error since."""
        return any(
            one.position > position
            and not one.step.name.startswith((RECORD_PREFIX, UNUSED_PREFIX, RETHROWN_PREFIX))
            and not self._is_voided_try(one.step)
            for one in self.records()
        )

    def _is_voided_try(self, step: Step) -> bool:
        return self.has(RETHROWN_PREFIX + step.name.removeprefix(FAILED_PREFIX))

    def append(
        self,
        name: str,
        value: str = "",
        duration_ms: int | None = 0,
        kind: StepKind = STEP_KIND_RUN,
    ) -> Write:
        """Fixes the step's position. `flush` makes it durable."""
        task = self._run.assigned
        step = StepWrite(
            task_id=task.task_id,
            fence=task.fence,
            kind=kind,
            name=name,
            value=value,
            duration_ms=duration_ms,
        )
        with self._run.lock:
            self.before_append()
            self._unsent.append(write := Write(step, next(self._positions)))
        return write

    def append_marker(
        self, name: str, value: str = "", duration_ms: int = 0, kind: StepKind = STEP_KIND_RUN
    ) -> None:
        """Appends a marker that must be durable before the handler's next effect."""
        with self._run.lock:
            self._markers.append(self.append(name, value, duration_ms, kind))

    def mark(self, name: str, value: str = "") -> None:
        """Appends a marker unless it exists."""
        with self._run.lock:
            if not self.has_marker(name):
                self._marked.add(name)
                self.append_marker(name, value)

    def has_marker(self, name: str) -> bool:
        """Includes what this run has passed to `mark`."""
        return name in self._marked or self.has(name)

    def append_json(self, prefix: str, value: object, is_required: bool = True) -> None:
        """Appends a marker with a unique name. Unless it is required, it joins the next write."""
        name = f"{prefix}{self._run.assigned.fence}:{next(self._marker_numbers)}"
        append = self.append_marker if is_required else self.append
        append(name, json.dumps(value, separators=(",", ":")))

    @property
    def needs_flush(self) -> bool:
        return bool(self._markers)

    # The remaining methods run in the background loop.

    async def require_markers(self) -> None:
        """Fails the attempt if a marker is rejected, as a replay could not follow the handler."""
        try:
            await self.flush_markers()
        except Exception as error:
            if isinstance(error, RefusedError) and error.code == "already_ended":
                raise
            self._run.abort(error)

    async def flush_markers(self) -> None:
        while self._markers:
            await self.flush(write := self._markers[0])
            if self._markers and self._markers[0] is write:
                del self._markers[0]

    async def load(self) -> None:
        if not self.is_loaded:
            async with self._call_lock:
                if not self.is_loaded:
                    await self._read()

    async def flush(self, write: Write) -> None:
        """Returns once the step is durable."""
        # The group holds the writes of other branches too, so it must outlive a cancellation.
        await asyncio.shield(self._send_group(write))
        error = write.error
        if isinstance(error, RefusedError) and error.code in ("invalid_field", "too_many_items"):
            raise NonRetryableError(f"step {write.step.name!r} cannot be recorded: {error}")
        if error is not None:
            raise error

    async def fetch(self) -> list[Step]:
        """Returns the task's steps as they are now."""
        run = self._run
        request = ListTaskStepsRequest(
            id=run.assigned.task_id, fence=run.assigned.fence, supports_undo=True
        )
        steps: list[Step] = []
        has_more = True
        while has_more:
            page = await run.read(lambda node: node.tasks.ListTaskSteps, request)
            require_readable(page, "the task's steps")
            steps += page.steps
            request.cursor, has_more = page.next_cursor, bool(page.next_cursor)
        return steps

    async def _read(self) -> None:
        steps = await self.fetch() if self._run.assigned.resumed else []
        if any(s.status == STEP_STATUS_WAITING and s.name.startswith(TIMER_PREFIX) for s in steps):
            task = await Relatives(self._run).get(self._run.assigned.task_id)
            self.assigned_at_ms = self.newest_at_ms = task.started_at_ms
        self._index(steps)

    def _index(self, steps: list[Step]) -> None:
        for position, step in enumerate(steps):
            name = step.name
            self._stored[step.kind, name] = Stored(step, position)
            self.newest_at_ms = max(self.newest_at_ms, step.started_at_ms, step.finished_at_ms)
            if name.startswith(RESERVED_PREFIX):
                category = step.kind, name.split(":")[1]
                self._markers_by_category.setdefault(category, []).append(Stored(step, position))
            # An event can be stored before any run has come this far.
            elif step.fence:
                self._unreached[step.kind, name] = position
        self.last_rerun = self.last_position(RERUN_PREFIX)
        self.is_loaded = True

    async def _send_group(self, write: Write) -> None:
        """Concurrent calls could overtake each other, so only one group is in flight."""
        async with self._call_lock:
            if write.is_finished:
                return
            with self._run.lock:
                group, self._unsent = self._unsent, []
            await (asyncio.gather(*map(self._send, group)) if group[1:] else self._send(write))

    async def _send(self, write: Write) -> None:
        try:
            await self._run.retrying(partial(self._run.connection.record_step, write.step))
            self.has_progressed |= not write.step.name.startswith(RESERVED_PREFIX)
        except Exception as error:
            write.error = error
        write.is_finished = True
