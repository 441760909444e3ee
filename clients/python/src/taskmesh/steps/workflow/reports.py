"""The problems that end a task once, so that an operator's retry acknowledges them.

A worker can crash between its marker and its report, and a plain retry leaves no marker. So the
next run reads the task's history, and stores what it shows before later attempts displace it.
"""

from __future__ import annotations

import json

from ...gen.task_pb2 import ATTEMPT_OUTCOME_FAILED
from ..run import Run
from ..step_log import RESERVED_PREFIX, StepLog

#: Holds a problem with which its run was about to fail.
REPORTING_PREFIX = f"{RESERVED_PREFIX}reporting:"
REPORTED_PREFIX = f"{RESERVED_PREFIX}reported:"


class Reports:
    def __init__(self, run: Run, log: StepLog) -> None:
        self._run, self._log = run, log
        #: By problem: the fence of the last run that has tried to report it.
        self.unconfirmed: dict[str, int] = {
            problem: marker.step.fence
            for _, marker in log.with_prefix(REPORTING_PREFIX)
            if not log.has(REPORTED_PREFIX + (problem := json.loads(marker.step.value)))
        }

    def must_report(self, problem: str) -> bool:
        """If so, the caller must end the run with a non-retryable error."""
        if self._log.has_marker(REPORTED_PREFIX + problem):
            return False
        if not self._run.ended.is_set():
            self._log.append_json(REPORTING_PREFIX, problem)
        return True

    async def confirm(self) -> None:
        """Runs in the background loop, before the handler."""
        history = (await self._log.fetch_task()).history
        following = [*(one.attempt for one in history[1:]), self._run.assigned.attempt]
        # The attempts start again only after a final failure.
        fences = {
            one.fence
            for one, attempt in zip(history, following, strict=False)
            if one.outcome == ATTEMPT_OUTCOME_FAILED and attempt == 1
        }
        for problem, fence in self.unconfirmed.items():
            if fence in fences:
                self._log.mark(REPORTED_PREFIX + problem)
