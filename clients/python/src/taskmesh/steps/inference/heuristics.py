"""The inference that workers use."""

from __future__ import annotations

from ..replay.sequencer import Replay
from ..run import Run
from ..step_log import StepLog
from ..workflow.undo_record import UndoRecord
from .held_locks import plan_undos
from .identities import Identities
from .interface import Inference
from .kept_results import KeptResults
from .reruns import Reruns
from .shared_names import SharedNames


class Heuristics(Inference):
    items: Reruns
    plan_undos = staticmethod(plan_undos)

    def __init__(self, run: Run, log: StepLog, replay: Replay, undos: UndoRecord) -> None:
        super().__init__(run, log, replay, undos)
        self.items, self.kept = Reruns(run, log, undos), KeptResults(run, log, undos)
        self._identities = Identities(replay.record)

    def names(self, step: str | None, root: object) -> SharedNames:
        names = SharedNames(
            self._run, self._log, self._replay, self._identities, self.items, step, root
        )
        if step is None:
            self.items.callers = names.callers
        return names
