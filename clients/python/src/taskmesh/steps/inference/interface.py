"""What the engine asks of the inference. These classes infer nothing.

That suffices for a workflow with its I/O in steps and a distinct name for each item.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum, auto
from types import FrameType
from typing import Any, NamedTuple

from ..replay.sequencer import Replay
from ..run import Run
from ..step_log import StepLog, Stored, Write
from ..workflow.callers import Caller, Callers
from ..workflow.names import Names
from ..workflow.undo_record import UndoRecord


class Handler(Enum):
    """What becomes of the replayed handler while its undos run."""

    #: No undo uses anything that unwinding could close.
    UNWIND = auto()
    #: The handler appears to hold only what its undos use.
    PAUSE = auto()
    #: The handler is paused until an undo stalls.
    WATCH = auto()


class UndoPlan(NamedTuple):
    handler: Handler
    #: Whether the undos use a client that is bound to the handler's thread, or to its loop.
    needs_thread: bool = False
    needs_loop: bool = False


class FailedItems:
    """Follows the handler's calls, to prepare for a retry of the failed steps and to align it."""

    def on_call(self, label: str) -> None: ...
    def on_child_wait(self, name: str) -> None: ...
    def on_result(self, step: str, text: str) -> None: ...
    def on_error(self, step: str) -> None: ...
    def on_failed_children(self, wait: str) -> None: ...
    def on_unmatched(self, type: str, position: float) -> None: ...
    def on_death(self, blamed: set[str]) -> None: ...

    def alongside(self, raised: list[str]) -> set[str]:
        """The other failed steps that belong to the same loop."""
        return set()

    def kind_of(self, label: str) -> str:
        """The label without the ID of its item."""
        return label


class StaleResults:
    """Follows a retry after a rollback, to stop at a kept result that refers to an undone one."""

    def on_step(self, name: str, undone: list[str]) -> None: ...
    def on_child(self, type: str, data: str | None, position: float, step: str | None) -> None: ...
    def on_result(self, outcome: Stored | Write) -> None: ...
    def on_unmatched(self, type: str, position: float) -> None: ...


class Inference:
    """Hold the run's lock."""

    def __init__(self, run: Run, log: StepLog, replay: Replay, undos: UndoRecord) -> None:
        self._run, self._log, self._replay = run, log, replay
        self.items, self.kept = FailedItems(), StaleResults()

    def names(self, step: str | None, root: object) -> Names:
        """For the handler or one try of a step, which runs in the task or thread `root`."""
        return Names(step, Callers(Caller, self._run.branches, root))

    def plan_undos(self, undos: list[Any], stack: Iterable[FrameType], has_hung: bool) -> UndoPlan:
        return UndoPlan(Handler.WATCH)
