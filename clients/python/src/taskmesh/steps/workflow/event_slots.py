"""Assigns event waits to the slots `name`, `name#2` and so on, which the mesh fills in order."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Generator
from dataclasses import dataclass, field
from typing import Any

from ...gen.steps_pb2 import STEP_KIND_EVENT
from ..introspection import is_sdk_frame, race_of
from ..replay.branches import Branch
from ..run import Run
from .names import Names


class EventTask(asyncio.Task[Any]):
    """An asyncio task that only waits for an event.

    After it has lost a race, the handler may keep it or drop it. Only a later use shows which.
    """

    is_used = False

    def __await__(self) -> Generator[Any, None, Any]:
        self._on_use()
        return super().__await__()

    def done(self) -> bool:
        self._on_use()
        return super().done()

    def result(self) -> Any:
        self._on_use()
        return super().result()

    def _on_use(self) -> None:
        if super().done() and not is_sdk_frame(sys._getframe(2)):
            self.is_used = True


TASK_CLASSES: dict[str, type[asyncio.Task[Any]]] = {"CurrentTask.await_for_event": EventTask}


@dataclass(eq=False)
class Claim:
    """One wait's hold on a slot."""

    slot: str
    #: How many waits have abandoned the slot before.
    predecessors: int
    branch: Branch
    task: asyncio.Task[Any] | None
    #: The enclosing asyncio tasks that were in a race when the wait began.
    contenders: list[Branch]
    is_released: bool = False
    #: The task that has received the event after it lost a race.
    unread: EventTask | None = None
    _cancellations: int = field(init=False)

    def __post_init__(self) -> None:
        self._cancellations = self.task.cancelling() if self.task else 0

    @property
    def is_abandoned(self) -> bool:
        """A cancellation counts before it arrives, because the next wait may start first."""
        if self.is_released or (self.task and self.task.cancelling() > self._cancellations):
            return True
        *_, outermost = self.branch.lineage(while_awaited=True)
        return outermost in self.contenders


class EventSlots:
    def __init__(self, run: Run, names: Names) -> None:
        self._run, self._names = run, names
        #: By event name, in the order of their slots.
        self._unconsumed: dict[str, list[Claim]] = {}

    def claim(self, name: str) -> Claim:
        """Takes the first slot whose wait was cancelled or has lost a race, or else a new one."""
        branch = self._run.branches.current()
        task = asyncio.current_task() if asyncio._get_running_loop() else None
        waiter = branch, task, [one for one in branch.lineage() if race_of(one.task)]
        with self._run.lock:
            claims = self._unconsumed.setdefault(name, [])
            claims[:] = [one for one in claims if not (one.unread and one.unread.is_used)]
            for index, earlier in enumerate(claims):
                if earlier.is_abandoned:
                    claims[index] = Claim(earlier.slot, earlier.predecessors + 1, *waiter)
                    return claims[index]
            claims.append(Claim(self._names.claim(STEP_KIND_EVENT, name), 0, *waiter))
            return claims[-1]

    def consume(self, name: str, claim: Claim) -> None:
        """The wait has received the slot's event or timeout."""
        with self._run.lock:
            self._require_current(name, claim)
            if isinstance(claim.task, EventTask) and claim.is_abandoned:
                claim.unread = claim.task
            else:
                self.discard(name, claim)

    def discard(self, name: str, claim: Claim) -> None:
        with self._run.lock:
            self._require_current(name, claim)
            self._unconsumed[name].remove(claim)

    def _require_current(self, name: str, claim: Claim) -> None:
        if claim not in self._unconsumed[name]:
            raise asyncio.CancelledError(f"a later wait has taken event {name!r}")
