"""Decides whether a handler waits or returns to its queue if a full Redis rejects its write."""

from typing import NoReturn

from ..transport.writer import Writer
from .run import Interrupted, Run
from .scope import is_step_aborted

#: The server matches this exact text, and delays the task.
REDIS_FULL = "Redis is full"


class RedisFull(Interrupted):
    """Unwinds a handler whose task is handed back."""


class RunWriter(Writer):
    def __init__(self, run: Run) -> None:
        super().__init__(run.assigned.task_id, run.assigned.fence)
        self._run = run

    def __enter__(self) -> None:
        self.start(self._run.assigned.type)

    def __exit__(self, *_: object) -> None:
        self.finish()

    def is_stopped(self) -> bool:
        return self._run.is_cancelled() or is_step_aborted()

    def before_wait(self, is_child: bool) -> None:
        """A parent frees its slot for its children. Other writes could take effect twice in
        another run, so they wait, unless that would make a step time out."""
        if is_child or any(one.has_timeout for one in self._run.caller_scope().lineage()):
            hand_back(self._run)


def hand_back(run: Run) -> NoReturn:
    run.fail(RedisFull(REDIS_FULL), halts=True)
