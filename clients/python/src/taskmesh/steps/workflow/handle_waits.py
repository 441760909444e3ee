"""A workflow's wait for the handle of its child.

A replay repeats the I/O outside steps, so the wait keeps its slot and stores nothing, unless the
worker reports a deadlock. Inside a step it always keeps the slot: a replay would repeat the effects
of that step, although another worker may still start the child.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import math
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from dataclasses import replace
from typing import Any

from ...errors import TimedOutError
from ...gen.steps_pb2 import STEP_KIND_SLEEP, STEP_STATUS_WAITING
from ...gen.task_pb2 import Task
from ..mode import Mode
from ..relatives import Relatives
from ..run import Run, Scope, step_scope
from ..step_log import RESERVED_PREFIX
from ..step_options import MAX_WAIT_MS
from ..suspender import OpenWait, ReadSteps
from .child_waits import FINISHED
from .invocations import child_suspension
from .workflow_steps import LIMIT_PREFIX, WorkflowSteps

logger = logging.getLogger("taskmesh")

#: The handler has received the timeout of a suspended wait, so the next wait starts a new one.
TIMED_OUT_PREFIX = f"{RESERVED_PREFIX}timed-out:"

#: Returns the finished task, given a timeout in seconds.
Poll = Callable[[float | None], Coroutine[Any, Any, Task]]


class HandleWait:
    def __init__(
        self, run: Run, steps: WorkflowSteps, relatives: Relatives, id: str, seconds: float | None
    ) -> None:
        self._run, self._steps, self._log = run, steps, steps.log
        self._relatives, self._id, self._seconds = relatives, id, seconds
        self._started_at = time.monotonic()
        keys = (f"{id}:{seconds}:{number}" for number in itertools.count())
        self._key = next(key for key in keys if not self._log.has_marker(TIMED_OUT_PREFIX + key))
        self._limit = self._log.find(LIMIT_PREFIX + self._key, STEP_KIND_SLEEP)

    async def run(self, poll: Poll, mode: Mode) -> Task:
        steps, background = self._steps, self._run.connection.background
        if scope := step_scope.get():
            return await mode.call(background, self._wait_in_step(poll, scope))
        if child := await mode.call(background, self._wait_in_slot(poll)):
            return child
        await steps.load(mode)
        if not self._is_overdue():
            if steps.rollback:
                await steps.rollback.hold(mode)
            await steps.suspender.park(self._open(), mode)
        return await mode.call(background, self._outcome(poll))

    def _is_overdue(self) -> bool:
        if rollback := self._steps.rollback:
            # The child is unfinished, so only a timeout can have led to further steps.
            return self._seconds is not None and bool(rollback.undos.missing)
        return self._limit is not None and self._limit.step.status != STEP_STATUS_WAITING

    def _open(self) -> OpenWait:
        async def check(_: ReadSteps, is_due: bool) -> bool | None:
            return is_due or await self._has_finished() or None

        if self._seconds is None:
            return OpenWait(child_suspension(self._id), check)
        remaining = self._started_at + self._seconds - time.monotonic()
        duration_ms = math.ceil(min(MAX_WAIT_MS, max(0, remaining * 1000)))
        wait = self._steps.open_limit(LIMIT_PREFIX + self._key, duration_ms)
        wait.suspension.MergeFrom(child_suspension(self._id))
        return replace(wait, check=check)

    # The remaining methods run in the background loop.

    async def _wait_in_slot(self, poll: Poll) -> Task | None:
        """Returns None if the wait must give up its slot."""
        if self._limit or self._steps.rollback:
            return await poll(None) if await self._has_finished() else None
        polling, task_id = asyncio.create_task(poll(self._seconds)), self._run.assigned.task_id
        try:
            # The end of a shared child would not wake this task.
            if (
                await self._is_deadlocked(polling)
                and (await self._relatives.get(self._id)).parent == task_id
                and not polling.done()
            ):
                logger.warning(
                    "every slot waits for a child, so task %s is suspended and will be replayed; "
                    "use invoke instead of result()",
                    task_id,
                )
                return None
            return await polling
        finally:
            polling.cancel()

    async def _wait_in_step(self, poll: Poll, scope: Scope) -> Task:
        polling = asyncio.create_task(poll(self._seconds))
        self._run.waiting_steps.append(scope.outermost)
        try:
            if await self._is_deadlocked(polling):
                logger.warning(
                    "every slot waits for a child, and task %s cannot be suspended inside step %r; "
                    "start another worker, and use invoke outside the step instead of result()",
                    self._run.assigned.task_id,
                    scope.step,
                )
            while not polling.done():
                await self._is_deadlocked(polling)  # Other parents can still give way.
            return polling.result()
        finally:
            self._run.waiting_steps.remove(scope.outermost)
            polling.cancel()

    async def _is_deadlocked(self, polling: asyncio.Task[Task]) -> bool:
        """Shows the worker the wait, until it ends or the worker reports a deadlock."""
        self._run.handle_waits[deadlock := Future[Any]()] = self._id
        try:
            await asyncio.wait(
                [polling, asyncio.wrap_future(deadlock)], return_when=asyncio.FIRST_COMPLETED
            )
            return not polling.done()
        finally:
            self._run.handle_waits.pop(deadlock, None)

    async def _has_finished(self) -> bool:
        return (await self._relatives.get(self._id, linearizable=True)).status in FINISHED

    async def _outcome(self, poll: Poll) -> Task:
        if self._seconds is None or await self._has_finished():
            return await poll(None)
        self._log.mark(TIMED_OUT_PREFIX + self._key)
        raise TimedOutError(
            f"no response within {self._seconds} s: "
            f"task {self._id} was not cancelled and may still finish"
        )
