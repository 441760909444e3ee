"""Receives tasks for a framework that runs them itself, and reports their outcomes."""

import asyncio
import math
import sys
import time
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from ..client.app import FALLBACK, App
from ..errors import TaskmeshError, is_temporary
from ..gen.steps_pb2 import ListTaskStepsRequest, StepWrite, Suspension
from ..gen.task_pb2 import (
    ATTEMPT_OUTCOME_CANCELLED,
    ATTEMPT_OUTCOME_FAILED,
    ATTEMPT_OUTCOME_LAPSED,
    ATTEMPT_OUTCOME_LOST,
    ATTEMPT_OUTCOME_SUSPENDED,
)
from ..gen.transaction_pb2 import AttemptEnd, Change, TaskRef, Transaction
from ..times import Duration
from ..transport.writer import Writer
from ..values import json_of
from .attempt import Attempt, Outcome, failure
from .runners import MAX_CONCURRENCY, LoopRunner
from .session import FINAL_REPORTS_TIMEOUT_SECONDS
from .worker import GIL_SWITCH_INTERVAL_SECONDS, Worker

#: With the attempt's fence, the name of the step that forbids a redelivery.
FINAL_STEP = "taskmesh:final:"
#: These steps are collected for this long. A task that finishes meanwhile needs none.
FINAL_BATCH_SECONDS = 0.005
#: With the attempt's fence, the name of the step that shows that a task started after a loss.
START_STEP = "taskmesh:start:"
#: Starts are recorded only after a loss, so it takes a second to show that a task was only waiting.
LOSSES_BEFORE_RESET = 2
LOSSES = (ATTEMPT_OUTCOME_LOST, ATTEMPT_OUTCOME_LAPSED)
#: Reading the earlier attempts of many redelivered tasks together would delay lease renewals.
MAX_CONCURRENT_RESUMES = 16
RETRY_SECONDS = 0.2
LOST_MESSAGE = (
    "an earlier worker acknowledged it and was lost without reporting its outcome, so it was not "
    "delivered again. It may have succeeded: check before you retry it"
)


class Consumer:
    """Takes tasks of any type from `queues`, and renews their lease until they are settled.

    The callbacks run in the connection's thread, and must not block.

    :param on_error: receives the error with which the mesh has rejected the consumer
    :param limit: the most unsettled tasks. At most 1,024 are delivered
    :param types: taken even if the nodes have example handlers for them
    :param only_label: one of `labels`. Tasks that do not require it are left to other workers
    :param records_starts: lost workers count against a task only after `HeldTask.record_start`
    """

    def __init__(
        self,
        app: App,
        queues: Sequence[str],
        on_task: Callable[[HeldTask], object],
        on_error: Callable[[Exception], object],
        *,
        limit: int = MAX_CONCURRENCY,
        name: str = "consumer",
        labels: Sequence[str] = (),
        types: Sequence[str] = (),
        lease: Duration | None = None,
        records_starts: bool = False,
        only_label: str | None = None,
    ) -> None:
        self._background = app.connection.background
        self._worker = _Relay(
            app,
            on_task,
            types,
            records_starts,
            concurrency=min(limit, MAX_CONCURRENCY),
            queues=queues or None,
            name=name,
            labels=labels,
            lease=lease,
        )
        if only_label is not None:
            self._worker._registration.only_label = only_label
        sys.setswitchinterval(min(GIL_SWITCH_INTERVAL_SECONDS, sys.getswitchinterval()))
        self._served = self._background.start(self._worker.serve(on_error))

    @property
    def is_closed(self) -> bool:
        return self._served.done()

    @property
    def is_resting(self) -> bool:
        """Whether it is an idle member of a large fleet."""
        return self._worker._session.is_resting

    @property
    def _has_lease(self) -> bool:
        return self._worker._session.lease.is_held

    def set_limit(self, limit: int) -> None:
        self._worker.set_concurrency(min(limit, MAX_CONCURRENCY))

    def stop(self) -> None:
        """No task is delivered after it returns. The consumer closes once all are settled."""
        self._worker.pause()
        self._worker.stop()

    def flush(self) -> None:
        """After `stop`, waits up to 3 s until the outcomes of the settled tasks are durable."""

        async def wait() -> None:
            worker, seconds = self._worker, FINAL_REPORTS_TIMEOUT_SECONDS
            if worker.unsettled:
                await worker._assignments.wait_until(
                    lambda: worker.unsettled.issuperset(worker._assignments.attempts.values()),
                    seconds,
                )
            else:
                with suppress(TimeoutError):
                    await asyncio.wait_for(worker.has_closed.wait(), seconds)

        self._background.run(wait())


class HeldTask:
    """A task that a `Consumer` has delivered. Its methods work in any thread.

    The first call of `complete`, `fail`, `cancel` or `release` settles it; later ones are ignored.
    """

    def __init__(self, worker: _Relay, attempt: Attempt, is_suspect: bool = False) -> None:
        self._worker, self._attempt, self._is_suspect = worker, attempt, is_suspect
        self.id: str = attempt.assigned.task_id
        self._writer = Writer(self.id, attempt.assigned.fence)
        self.queue: str = attempt.assigned.queue
        #: JSON text.
        self.data: str = attempt.assigned.data
        self.is_redelivered: bool = attempt.assigned.resumed
        self._is_final = False

    @property
    def is_owned(self) -> bool:
        """False once it is settled or cancelled, or may have another owner. Do not start it then."""
        worker, attempt = self._worker, self._attempt
        return (
            attempt in worker.unsettled and not attempt.is_stopped and worker._session.lease.is_held
        )

    @property
    def is_connected(self) -> bool:
        """Whether the leader has responded recently, usually within 800 ms."""
        worker = self._worker
        # A resting worker has no permit until it asks for one, and the caller may be waiting.
        if worker._session.is_resting:
            worker._background.loop.call_soon_threadsafe(worker._session.mark_active)
        return time.monotonic() < worker._assignments.permit.starts_until

    def start(self) -> None:
        """Starts the clock for its run time."""
        self._attempt.start_clock()

    def record_start(self) -> bool:
        """Returns whether the task may start. Blocks for a commit if it has lost a worker before."""
        if self._is_suspect and self.is_owned:
            recording = self._worker.record(self._attempt, START_STEP)
            self._is_suspect = not self._worker._background.run(recording)
        return self.is_owned and not self._is_suspect

    def forbid_redelivery(self) -> bool:
        """Losing this consumer then makes the task dead instead of pending. Blocks until that is
        durable, and returns False if the task was lost first."""
        self._is_final = self._worker._background.run(
            self._worker.record(self._attempt, FINAL_STEP)
        )
        return self._is_final

    def forbid_redelivery_soon(self) -> None:
        """Like `forbid_redelivery`, but does not wait."""
        if not self._is_final:
            self._is_final = True
            self._worker.record_final_soon(self._attempt)

    def complete(self, result: Any = None) -> None:
        self._finish({"result": json_of(result)})

    def fail(self, name: str, message: str, stack: str = "") -> None:
        """Makes the task a dead letter."""
        self._finish({"failure": failure(name, message, stack=stack, retryable=False)})

    def cancel(self, name: str, message: str, stack: str = "") -> None:
        """Records a failed attempt and cancels the task."""
        if self._settle():
            outcome = {"failure": failure(name, message, stack=stack, retryable=False)}
            self._worker._assignments.mailbox.post(
                self._worker.spawn, self._worker.cancel(self._attempt, outcome)
            )

    def release(self, reason: str) -> None:
        """Returns the task to its queue, or fails it if it must not be redelivered."""
        if self._is_final:
            self.fail("WorkerLostError", reason)
        else:
            self._finish({"handed_back": reason})

    def decline(self, reason: str) -> None:
        """Releases the task and stops its consumer, which would receive it again. Does not block."""
        self._worker.stop()
        self.release(reason)

    def _finish(self, outcome: Outcome) -> None:
        if self._settle():
            self._attempt.finish(outcome)

    def _settle(self) -> bool:
        try:
            self._worker.unsettled.remove(self._attempt)
        except KeyError:
            return False
        return True


class _Relay(Worker):
    """A worker that passes its attempts to a callback. It runs in the background loop."""

    def __init__(
        self,
        app: App,
        on_task: Callable[[HeldTask], object],
        types: Sequence[str],
        records_starts: bool,
        **options: Any,
    ) -> None:
        self._on_task, self._types = on_task, [FALLBACK, *types]
        self._records_starts = records_starts
        super().__init__(app, stop_grace=math.inf, **options)
        self._coroutines = LoopRunner(self._background.loop)
        self._connection = app.connection
        self._assignments.reporter.has_progress_and_logs = False
        self.unsettled: set[Attempt] = set()
        self.has_closed = asyncio.Event()
        self._resuming = asyncio.Semaphore(MAX_CONCURRENT_RESUMES)
        #: The unfinished attempts that were passed to `record_final_soon`.
        self._acknowledged: set[Attempt] = set()
        #: The next batch. Any thread adds to it.
        self._final: deque[Attempt] = deque()
        self._finished: deque[Attempt] = deque()
        self._is_batch_scheduled = False
        self._calls: set[asyncio.Task[object]] = set()

    async def serve(self, on_error: Callable[[Exception], object]) -> None:
        try:
            # Steps go to the leader. Reports that a follower relays arrive later and cost more.
            if leader := self._connection.mesh.connected_leader:
                stream = self._session.stream
                stream.nodes = list(dict.fromkeys([leader, *stream.nodes]))
            await self._serve()
        except Exception as error:
            on_error(error)
        finally:
            self.has_closed.set()

    def spawn(self, work: Coroutine[Any, Any, object]) -> None:
        call = asyncio.create_task(work)
        self._calls.add(call)
        call.add_done_callback(self._calls.discard)

    def record_final_soon(self, attempt: Attempt) -> None:
        self._acknowledged.add(attempt)
        self._final.append(attempt)
        self._schedule_batch()

    async def cancel(self, attempt: Attempt, outcome: Outcome) -> None:
        task = attempt.assigned
        transaction = Transaction(
            queue=task.queue,
            attempt=AttemptEnd(
                task_id=task.task_id,
                fence=task.fence,
                started_at_ms=attempt._started_at_ms,
                failed=outcome["failure"].error,
            ),
            changes=[Change(cancel=TaskRef(id=task.task_id, states=["TASK_STATE_DELAYED"]))],
        )
        with suppress(TaskmeshError):
            await self._retrying(attempt, partial(self._app.store.atransact, transaction))
        # The mesh ignores this report if the transaction has ended the attempt.
        attempt.finish(outcome)

    def _types_of(self, app: App) -> list[str]:
        return self._types

    def _has_own_spans(self) -> bool:
        return False

    def _post_begin(self, attempt: Attempt) -> None:
        """Time limits are left to the framework."""

    def _post_finish(self, attempt: Attempt) -> None:
        """A report joins the batch of final steps, so that they can share a log entry. That delays
        the next assignment, so it needs a reserved task for each running one."""
        has_reserve = len(self.unsettled) >= 2 * len(self._acknowledged)
        if has_reserve and attempt in self._acknowledged:
            self._finished.append(attempt)
            self._schedule_batch()
        else:
            super()._post_finish(attempt)
        self._acknowledged.discard(attempt)

    def _start(self, attempt: Attempt) -> None:
        if attempt.assigned.resumed:
            self.spawn(self._redeliver(attempt))
        else:
            self._deliver(attempt)

    def _deliver(self, attempt: Attempt, is_suspect: bool = False) -> None:
        if attempt.begin():
            self.unsettled.add(attempt)
            self._on_task(HeldTask(self, attempt, is_suspect))

    async def _redeliver(self, attempt: Attempt) -> None:
        try:
            async with self._resuming:
                await self._retrying(attempt, partial(self._resume, attempt))
        except TaskmeshError as error:
            attempt.finish({"handed_back": f"its earlier attempts cannot be read: {error.code}"})

    async def _resume(self, attempt: Attempt) -> None:
        id, fence = attempt.assigned.task_id, attempt.assigned.fence
        request = ListTaskStepsRequest(id=id, fence=fence)
        page = await self._connection.read(lambda node: node.tasks.ListTaskSteps, request)
        fences = [step.fence for step in page.steps if step.name.startswith(FINAL_STEP)]
        has_started = any(step.name.startswith(START_STEP) for step in page.steps)
        is_unstarted = self._records_starts and not has_started
        if not fences and not is_unstarted:
            self._deliver(attempt)
            return
        history = (await self._connection.get_task(id, 0, fence, False)).history
        # A task that has finished since its final step was retried by an operator.
        finished = (ATTEMPT_OUTCOME_FAILED, ATTEMPT_OUTCOME_CANCELLED)
        finished_at = max((one.fence for one in history if one.outcome in finished), default=0)
        resets = [one.fence for one in history if one.outcome == ATTEMPT_OUTCOME_SUSPENDED]
        reset_at = max([finished_at, *resets])
        losses = sum(one.outcome in LOSSES and one.fence > reset_at for one in history)
        if max(fences, default=0) > finished_at:
            attempt.finish({"failure": failure("WorkerLostError", LOST_MESSAGE, retryable=False)})
        elif is_unstarted and losses >= LOSSES_BEFORE_RESET:
            # A suspension resets the mesh's count of losses.
            attempt.finish({"suspended": Suspension(snooze_ms=0)})
        else:
            self._deliver(attempt, is_suspect=is_unstarted and losses > 0)

    def _schedule_batch(self) -> None:
        if not self._is_batch_scheduled:
            self._is_batch_scheduled, loop = True, self._background.loop
            due_at = loop.time() + FINAL_BATCH_SECONDS
            loop.call_soon_threadsafe(loop.call_at, due_at, self._send_batch)

    def _send_batch(self) -> None:
        # Cleared first, so that a concurrent addition is either seen below or schedules a batch.
        self._is_batch_scheduled = False
        while self._final:
            if (attempt := self._final.popleft()).outcome is None:
                self.spawn(self.record(attempt, FINAL_STEP))
        while self._finished:
            self._assignments.on_finish(self._finished.popleft())
        self._assignments.reporter.flush()

    async def record(self, attempt: Attempt, prefix: str) -> bool:
        id, fence = attempt.assigned.task_id, attempt.assigned.fence
        step = StepWrite(task_id=id, fence=fence, kind="STEP_KIND_RUN", name=f"{prefix}{fence}")
        # It is rejected if the attempt has ended.
        with suppress(TaskmeshError):
            await self._retrying(attempt, partial(self._connection.record_step, step))
            return True
        return False

    async def _retrying[T](self, attempt: Attempt, call: Callable[[], Awaitable[T]]) -> T:
        while True:
            try:
                return await call()
            except TaskmeshError as error:
                if (
                    not is_temporary(error)
                    or attempt.is_stopped
                    or not self._assignments.is_running(attempt)
                ):
                    raise
            await asyncio.sleep(RETRY_SECONDS)
