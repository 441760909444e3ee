"""Suspends a workflow that waits for the handle of its child.

Unlike `invoke`, it stores no outcome, because a handle returns the whole task and its results have
no size limit. Only a timeout is stored.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any

from ...errors import TimedOutError, sources_of
from ...gen.steps_pb2 import STEP_KIND_SLEEP, STEP_STATUS_WAITING
from ..replay.branches import Call
from ..run import Run
from ..step_log import RESERVED_PREFIX
from ..step_options import MAX_WAIT_MS
from ..suspender import OpenWait, ReadSteps
from .child_waits import FAILED, FINISHED
from .invocations import child_suspension
from .workflow_steps import LIMIT_PREFIX, WorkflowSteps

TIMED_OUT_PREFIX = f"{RESERVED_PREFIX}timed-out:"
#: The timeout has failed an attempt, so the next one waits again.
RENEWED_PREFIX = f"{RESERVED_PREFIX}renewed:"
TIMED_OUT = object()


class HandleWait:
    """`run` returns the finished task, or None if it is not a child and cannot wake this one."""

    def __init__(
        self,
        run: Run,
        steps: WorkflowSteps,
        get_task: Callable[..., Awaitable[Any]],
        id: str,
        seconds: float | None,
    ) -> None:
        self._run, self._steps, self._log = run, steps, steps.log
        self._get, self._id, self._seconds = get_task, id, seconds

    def run(self) -> Any:
        steps = self._steps
        with steps.replay.call(f"result {self._id}") as call:
            outcome = self._run.run(self._read(key := self._key_of(call)))
            if _is_open(outcome):
                steps.rollback.hold() if steps.rollback else steps.replay.start(call)
                outcome = steps.suspender.park_blocking(self._open(key))
            steps.replay.deliver_blocking(call, steps.replay.record.ranks.get(call.key), None)
            return self._receive(outcome, key)

    async def arun(self) -> Any:
        steps = self._steps
        await steps.aload()
        with steps.replay.call(f"result {self._id}") as call:
            outcome = await self._run.arun(self._read(key := self._key_of(call)))
            if _is_open(outcome):
                await (steps.rollback.ahold() if steps.rollback else steps.replay.admit(call))
                outcome = await steps.suspender.park(self._open(key))
            await steps.replay.deliver(call, steps.replay.record.ranks.get(call.key))
            return self._receive(outcome, key)

    def _key_of(self, call: Call) -> str:
        keys = (f"{call.key}:{number}" for number in itertools.count())
        return next(key for key in keys if not self._log.has(RENEWED_PREFIX + key))

    async def _read(self, key: str, is_due: bool = False) -> Any:
        if self._log.has(TIMED_OUT_PREFIX + key):
            return TIMED_OUT
        task = await self._get(self._id)
        if not task.status or task.parent != self._run.assigned.task_id:
            return None
        if task.status in FAILED:
            # A node that lags may not have seen a retry yet.
            task = await self._get(self._id, linearizable=True)
        if sleep := self._log.find(LIMIT_PREFIX + key, STEP_KIND_SLEEP):
            is_due |= sleep.step.status != STEP_STATUS_WAITING
        return TIMED_OUT if is_due and _is_open(task) else task

    def _open(self, key: str) -> OpenWait:
        async def check(_: ReadSteps, is_due: bool) -> Any:
            return None if _is_open(outcome := await self._read(key, is_due)) else outcome

        if self._seconds is None:
            return OpenWait(child_suspension(self._id), check)
        duration_ms = math.ceil(min(MAX_WAIT_MS, max(0, self._seconds * 1000)))
        wait = self._steps.open_limit(LIMIT_PREFIX + key, duration_ms)
        wait.suspension.MergeFrom(child_suspension(self._id))
        return replace(wait, check=check)

    def _receive(self, outcome: Any, key: str) -> Any:
        self._steps.suspender.touch()
        if outcome is not TIMED_OUT:
            return outcome
        counts = self._steps.replay.counts
        calls = len(counts)
        timeout = TimedOutError(
            f"no response within {self._seconds} s: "
            f"task {self._id} was not cancelled and may still finish"
        )

        def renew(error: Exception) -> None:
            if len(counts) == calls or timeout in sources_of(error, follows_context=True):
                self._log.append_marker(RENEWED_PREFIX + key)

        if not self._log.has(TIMED_OUT_PREFIX + key):
            self._log.append_marker(TIMED_OUT_PREFIX + key)
        self._steps.on_failure.append(renew)
        raise timeout


def _is_open(outcome: Any) -> bool:
    return outcome is not None and outcome is not TIMED_OUT and outcome.status not in FINISHED
