"""Finds the errors that no call can have compensated for, by who has made the later calls."""

from __future__ import annotations

import sys
from collections import defaultdict, deque
from typing import NamedTuple

from ..run import Run
from .callers import Caller


class Received(NamedTuple):
    id: str
    #: How many callers and jobs had been started by then.
    children: int
    jobs: int

    def precedes(self, child: Caller, jobs: int) -> bool:
        """A job can wait in the queue of its pool, so its submission counts."""
        return self.children < child.number and not (child.is_job and self.jobs == jobs > 0)


class ErrorReach:
    """An error can reach its caller, that caller's ancestors and whatever they start afterwards.

    Hold the run's lock.
    """

    def __init__(self, run: Run) -> None:
        self._run = run
        #: The IDs of the errors that have reached no call.
        self.unanswered: set[str] = set()
        self._received: defaultdict[Caller, deque[Received]] = defaultdict(deque)

    def on_error(self, id: str, caller: Caller) -> None:
        self.unanswered.add(id)
        for one in caller.lineage():
            self._received[one].append(Received(id, one.children, self._run.scope.jobs))

    def on_call(self, caller: Caller) -> None:
        if sys.exception() is not None:
            # Any branch can await the failed one, or be cancelled because of it.
            self.unanswered.clear()
        child: Caller | None = None
        for one in caller.lineage():
            errors = self._received.get(one)
            while errors and (child is None or errors[0].precedes(child, self._run.scope.jobs)):
                self.unanswered.discard(errors.popleft().id)
            child = one
