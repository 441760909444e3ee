"""The markers that let a rollback find the children of `invoke` without a replay."""

from __future__ import annotations

from ..step_log import RESERVED_PREFIX, StepLog
from .names import shortened
from .undo_record import UNDONE_PREFIX, UndoRecord

#: In a task that has an undo, it precedes the submission of the child with this ID.
INVOKED_PREFIX = f"{RESERVED_PREFIX}invoked:"


class InvokeRecord:
    """Hold the run's lock."""

    def __init__(self, log: StepLog, undos: UndoRecord) -> None:
        self._log, self._undos = log, undos
        self._has_undos = bool(undos.started_at)
        #: The open invokes of a task that has no undo yet.
        self.unmarked: dict[str, None] = {}

    def on_open(self, id: str) -> None:
        self.unmarked[id] = None
        if self._has_undos:
            self.on_undo()

    def on_undo(self) -> None:
        self._has_undos = True
        while self.unmarked:
            self._log.mark(INVOKED_PREFIX + self.unmarked.popitem()[0])

    def on_cancelled(self, id: str, fence: int) -> None:
        if not self.revival_marker(id):
            self._log.mark(f"{UNDONE_PREFIX}{fence}:cancelled:{id}")

    def revival_marker(self, id: str) -> str | None:
        """If a rollback has cancelled the child: the marker to add once it runs again."""
        position = self._undos.undone_at(f"cancelled:{id}")
        marker = f"{RESERVED_PREFIX}revived:{position}:{id}"
        return None if position < 0 or self._log.has_marker(marker) else marker


def child_step(type: str, id: str) -> str:
    return shortened(f"child:{type}:{id}")
