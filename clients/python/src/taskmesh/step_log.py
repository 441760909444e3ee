"""Reads the steps of earlier runs, and writes those of this run in order."""

from __future__ import annotations

import asyncio
import itertools
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from .errors import NonRetryableError, RefusedError, require_readable
from .gen.steps_pb2 import STEP_KIND_RUN, ListTaskStepsRequest, Step, StepKind, StepWrite
from .run import Run
from .turns import END_OF_REPLAY

#: Starts the name of a marker, which is a step that the SDK records for itself.
RESERVED_PREFIX = "taskmesh:"
ORDER_PREFIX = f"{RESERVED_PREFIX}order:"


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
        #: Positions of the outcomes that the handler has not asked for, in order, by name.
        self._unclaimed: dict[str, int] = {}
        #: The names of all steps, by position.
        self.names: dict[float, str] = {}
        self._positions = itertools.count(END_OF_REPLAY + 1)
        self._unsent: list[Write] = []
        self._markers: list[Write] = []
        #: The stored markers by kind and family, such as `call` for `taskmesh:call:7:1`.
        self._families: dict[tuple[int, str], list[Stored]] = {}
        self._calling = asyncio.Lock()

    def find(self, name: str, kind: StepKind = STEP_KIND_RUN) -> Stored | None:
        """Returns what an earlier run stored. Requires `load`."""
        if kind == STEP_KIND_RUN:
            with self._run.lock:
                self._unclaimed.pop(name, None)
        return self._stored.get((kind, name))

    def has(self, name: str, kind: StepKind = STEP_KIND_RUN) -> bool:
        return (kind, name) in self._stored

    def is_recorded(self, name: str, kind: StepKind) -> bool:
        """Whether a run has stored the wait. An event can be stored before any run gets there."""
        stored = self._stored.get((kind, name))
        return stored is not None and stored.step.fence != 0

    def with_prefix(self, prefix: str, kind: StepKind = STEP_KIND_RUN) -> list[tuple[str, Stored]]:
        """Returns the stored markers with this prefix, in order, and the rest of each name."""
        family = self._families.get((kind, prefix.split(":")[1]), ())
        return [
            (one.step.name[len(prefix) :], one)
            for one in family
            if one.step.name.startswith(prefix)
        ]

    def position_of(self, name: str) -> int:
        stored = self._stored.get((STEP_KIND_RUN, name))
        return stored.position if stored else -1

    def has_unclaimed_before(self, position: float) -> bool:
        with self._run.lock:
            return next(iter(self._unclaimed.values()), position) < position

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
            self._unsent.append(write := Write(step, next(self._positions)))
            self.names[write.position] = name
        return write

    def append_marker(self, name: str, value: str = "") -> None:
        """Appends a marker that must be durable before the handler's next effect."""
        with self._run.lock:
            self._markers.append(self.append(name, value))

    @property
    def needs_flush(self) -> bool:
        return bool(self._markers)

    # The remaining methods run in the background loop.

    async def flush_markers(self) -> None:
        while self._markers:
            await self.flush(write := self._markers[0])
            if self._markers and self._markers[0] is write:
                del self._markers[0]

    async def load(self) -> None:
        if not self.is_loaded:
            async with self._calling:
                if not self.is_loaded:
                    await self._read()

    async def flush(self, write: Write) -> int:
        """Returns the step's position once it is durable."""
        # The group holds the writes of other branches too, so it must outlive a cancellation.
        await asyncio.shield(self._send_group(write))
        error = write.error
        if isinstance(error, RefusedError) and error.code in ("invalid_field", "too_many_items"):
            raise NonRetryableError(f"step {write.step.name!r} cannot be recorded: {error}")
        if error is not None:
            raise error
        return write.position

    async def _read(self) -> None:
        run = self._run
        await run.require_support("a step or wait")
        request = ListTaskStepsRequest(id=run.assigned.task_id, fence=run.assigned.fence)
        read = partial(run.connection.read, lambda node: node.tasks.ListTaskSteps, request)
        steps: list[Step] = []
        has_more = run.assigned.resumed
        while has_more:
            page = await run.retrying(read)
            require_readable(page, "the task's steps")
            steps += page.steps
            request.cursor, has_more = page.next_cursor, bool(page.next_cursor)
        for position, step in enumerate(steps):
            name = step.name
            self._stored[step.kind, name] = Stored(step, position)
            self.names[position] = name
            if name.startswith(RESERVED_PREFIX):
                family = step.kind, name.split(":")[1]
                self._families.setdefault(family, []).append(Stored(step, position))
            is_outcome = name.startswith(ORDER_PREFIX) or not name.startswith(RESERVED_PREFIX)
            if step.kind == STEP_KIND_RUN and is_outcome:
                self._unclaimed[name] = position
        self.is_loaded = True

    async def _send_group(self, write: Write) -> None:
        """Concurrent calls could overtake each other, so only one group is in flight."""
        async with self._calling:
            if write.is_finished:
                return
            with self._run.lock:
                group, self._unsent = self._unsent, []
            await (asyncio.gather(*map(self._send, group)) if group[1:] else self._send(write))

    async def _send(self, write: Write) -> None:
        try:
            await self._run.retrying(partial(self._run.connection.record_step, write.step))
        except Exception as error:
            write.error = error
        write.is_finished = True
