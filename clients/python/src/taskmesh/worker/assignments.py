"""The attempts that the mesh has assigned to a worker: when each starts, and what is reported.

Used only in the background loop.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable
from typing import NamedTuple

from ..errors import PROXY_LIMIT_HINT
from ..gen.external_worker_service_pb2 import (
    ATTEMPT_ENDING_CAUSE_OVERDUE,
    AttemptEndings,
    ExternalWorkerHello,
    TaskToRun,
)
from ..gen.worker_service_pb2 import LeaseGrant, TaskReport
from ..steps.run import KEY_HOLD_SECONDS
from ..transport.background import Mailbox
from ..transport.connection import Connection
from .attempt import LEASE_EXPIRED, UNSTARTED, Attempt, Outcome
from .batches import Batches
from .chunk_sender import ChunkSender
from .lease import Lease
from .node_stream import NodeStream
from .prefetch import MAX_WAITING_BYTES, Permit
from .report_window import MAX_RESETS
from .reporter import Reporter
from .slots import Slots

#: A report waits this long at most for a blocked event loop to cancel its handler.
ABORT_WAIT_SECONDS = 1.0
#: A report waits this long at most for its task's chunks, which outlasts a failover of Redis.
CHUNK_WAIT_SECONDS = 60.0


class Execution(NamedTuple):
    """How a worker runs its attempts."""

    start: Callable[[Attempt], object]
    #: These two are called in the handler's thread.
    on_begin: Callable[[Attempt], object]
    on_finish: Callable[[Attempt], object]


class Assignments:
    """:param request_permit: called if an attempt has to wait for a fresh permit"""

    #: Set when the worker starts to serve.
    mailbox: Mailbox

    def __init__(
        self,
        connection: Connection,
        stream: NodeStream,
        lease: Lease,
        registration: ExternalWorkerHello,
        execution: Execution,
        request_permit: Callable[[], object],
    ) -> None:
        self._loop, self._lease, self._registration = (
            connection.background.loop,
            lease,
            registration,
        )
        self._execution, self._request_permit = execution, request_permit
        self.is_paused = self.is_stopping = self.awaits_witness = False
        #: Whether the concurrency was lowered. The leader may still assign to the removed slots.
        self.has_shrunk = False
        #: The attempts that the mesh has assigned to this worker and not ended, by task ID.
        self.attempts: dict[str, Attempt] = {}
        #: Attempts with a key whose handlers were stopped and have not returned, and since when.
        self._abandoned: dict[Attempt, float] = {}
        self.slots = Slots(registration.slots)
        self._batches = Batches(registration.batch_types.items, self._start_batch)
        self.permit = Permit()
        self._start_limit_timer: asyncio.TimerHandle | None = None
        #: Prefetched tasks are rejected until the log ends this attempt, as they would overtake it.
        self._last_returned: Attempt | None = None
        self.reporter = Reporter(self._loop, stream, self.attempts)
        self.chunks = ChunkSender(connection, self.end_chunk_wait)
        #: Tasks assigned up to this index may have been reassigned while no lease was held.
        self.stale_up_to_index = 0
        self.changed = asyncio.Event()

    async def wait_until(self, condition: Callable[[], bool], seconds: float) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not condition():
                    self.changed.clear()
                    await self.changed.wait()

    def add(self, task: TaskToRun) -> None:
        known = self.attempts.get(task.task_id)
        if known is not None:
            if known.assigned.fence >= task.fence:
                return
            self.abandon(known)
            del self.attempts[task.task_id]
            self.reporter.window.forget(task.task_id)
            self.reporter.send_reports()
        attempt = Attempt(task, self._lease, self._execution.on_begin, self._execution.on_finish)
        self.attempts[task.task_id] = attempt
        if task.prefetched:
            limit = self.permit.admit(task.fence, time.monotonic())
            if limit is None or not self._accepts_prefetched():
                self._return_attempt(attempt)
                return
            attempt.start_limit = limit
            if self._start_limit_timer is None:
                self._watch_start_limit(limit)
        elif self._is_recalled(attempt) or self._lacks_capacity():
            self._return_attempt(attempt)
            return
        if self._batches.takes(attempt):
            self._batches.add(attempt)
        else:
            self.slots.enqueue(attempt)

    def _start_batch(self, batch: Attempt) -> None:
        self.slots.enqueue(batch)
        self.start_waiting()

    def remove(self, endings: AttemptEndings) -> None:
        for ending in endings.attempts:
            attempt = self.attempts.get(ending.task_id)
            if attempt is not None and attempt.assigned.fence == ending.fence:
                del self.attempts[ending.task_id]
                self.reporter.window.forget(ending.task_id)
                if ending.cause == ATTEMPT_ENDING_CAUSE_OVERDUE and attempt.has_started:
                    error = TimeoutError("the task did not finish before its deadline")
                    attempt.failed_outside_handler("deadline", error, retryable=False)
                self.abandon(attempt)
        self.reporter.send_reports()
        self.start_waiting()
        self.changed.set()

    def recall(self, grant: LeaseGrant) -> float | None:
        """For a new recall, returns the time from which it can be confirmed.

        Prefetched tasks are left to their start limit, which keeps them in order.
        """
        confirm_at = self.permit.recall(grant.recall_index, grant.permit.kept_task_ids)
        if confirm_at is None:
            return None
        for one in self.attempts.values():
            is_waiting = one.report is None and not one.assigned.prefetched
            if is_waiting and self._is_recalled(one) and one.withdraw():
                self._return_attempt(one)
        return confirm_at

    def _is_recalled(self, attempt: Attempt) -> bool:
        return self.permit.is_recalled(attempt.assigned.task_id, attempt.assigned.fence)

    def recalled_key_holders(self, now: float) -> set[str]:
        """The IDs of the recalled tasks that have a key, and whose handlers may still be running."""
        self._abandoned = {
            one: since for one, since in self._abandoned.items() if now - since < KEY_HOLD_SECONDS
        }
        return {
            one.assigned.task_id
            for one in (*self.attempts.values(), *self._abandoned)
            if may_hold_key(one) and self._is_recalled(one)
        }

    def _lacks_capacity(self) -> bool:
        """Only a prefetched task has a start limit. Any other could wait for a slot indefinitely."""
        return self.is_paused or (self.has_shrunk and self.slots.is_full)

    def _accepts_prefetched(self) -> bool:
        return (
            not self._registration.draining
            and self.slots.waiting_bytes < MAX_WAITING_BYTES
            and (self._last_returned is None or not self._is_current(self._last_returned))
        )

    def _watch_start_limit(self, limit: float) -> None:
        seconds = limit - time.monotonic()
        self._start_limit_timer = self._loop.call_later(seconds, self._check_start_limit)

    def _check_start_limit(self) -> None:
        self._start_limit_timer = None
        oldest = next((one for one in self.attempts.values() if one.is_returnable), None)
        if oldest is None:
            return
        if time.monotonic() < oldest.start_limit:
            self._watch_start_limit(oldest.start_limit)
        else:
            self.return_prefetched()

    def return_prefetched(self) -> None:
        for attempt in self.attempts.values():
            if attempt.is_returnable and attempt.withdraw():
                self._return_attempt(attempt)

    def return_unstarted(self) -> None:
        for attempt in self.attempts.values():
            if attempt.report is None and attempt.withdraw():
                self._return_attempt(attempt)

    def _return_attempt(self, attempt: Attempt) -> None:
        # A dispatched attempt keeps its slot until its runner drops it. Otherwise each return
        # would add a pool process while the previous one is still starting.
        if not attempt.is_dispatched:
            self.slots.release(attempt)
        self._last_returned = attempt
        self.report(attempt.create_report(handed_back=UNSTARTED))

    def start_waiting(self) -> None:
        if self.is_stopping:
            queued = [one for waiting in self.slots.waiting for one in waiting.members]
            for one in (*queued, *self._batches.remove_all()):
                if one.report is None and self._is_current(one):
                    self.hand_back(one, "the worker is stopping")
        if not self._lease.is_held or self._registration.stuck or self.awaits_witness:
            return
        if time.monotonic() >= self.permit.starts_until:
            return
        while attempt := self.slots.take_next():
            for one in attempt.members:
                self._dispatch(one)
            if any(one.is_dispatched for one in attempt.members):
                self._execution.start(attempt)

    def _dispatch(self, attempt: Attempt) -> None:
        if attempt.is_stopped:
            return  # It has left its batch.
        if attempt.assigned.fence > self.stale_up_to_index:
            attempt.is_dispatched, attempt.permit = True, self.permit
        elif attempt.is_returnable:
            self.return_prefetched()
        else:
            self.hand_back(attempt, LEASE_EXPIRED)

    def on_finish(self, attempt: Attempt) -> None:
        if attempt.timeout is not None:
            attempt.timeout.cancel()
        self.slots.release(attempt)
        self._abandoned.pop(attempt, None)
        self.changed.set()
        if attempt.delayed_failure is not None:
            self.report_delayed_failure(attempt)
        elif attempt.outcome is not None and self.is_running(attempt):
            self._report_outcome(attempt, attempt.outcome)
        self.start_waiting()

    def _report_outcome(self, attempt: Attempt, outcome: Outcome) -> None:
        # Only a lost lease stops an attempt without ending it. A handler that noticed may have
        # returned partial work; any other has finished.
        if attempt.current.saw_cancellation:
            outcome = {"handed_back": attempt.abort_reason}
        if "handed_back" in outcome and attempt.is_returnable:
            self.return_prefetched()
        elif outcome.get("handed_back") != UNSTARTED or attempt.is_stopped:
            self.report(attempt.create_report(**outcome))
        elif self._is_recalled(attempt) or self._lacks_capacity():
            self._return_attempt(attempt)
        else:
            attempt.defer()
            if attempt.batch is None:
                self.slots.put_back(attempt)
            else:
                self._batches.add(attempt)
            self._request_permit()

    def report_delayed_failure(self, attempt: Attempt) -> None:
        if attempt.delayed_failure is not None and self.is_running(attempt):
            self.report(attempt.create_report(**attempt.delayed_failure))

    def is_running(self, attempt: Attempt) -> bool:
        return attempt.is_running and self._is_current(attempt)

    def _is_current(self, attempt: Attempt) -> bool:
        return self.attempts.get(attempt.assigned.task_id) is attempt

    def abandon(self, *attempts: Attempt) -> None:
        """Stops the handlers and frees their slots without waiting, since a thread may never stop."""
        for attempt in (one for one in attempts if not one.is_returned):
            attempt.stop()
            self.slots.release(attempt)
            if may_hold_key(attempt):
                self._abandoned.setdefault(attempt, time.monotonic())

    def hand_back(self, attempt: Attempt, reason: str) -> None:
        self.abandon(attempt)
        self.report(attempt.create_report(handed_back=reason))

    def report(self, report: TaskReport) -> None:
        self.changed.set()
        attempt = self.attempts.get(report.task_id)
        if attempt is not None and attempt.pending_abort is not None:
            # The report lets the next owner start, so the handler must be aborted first.
            release = self._report_aborted
            attempt.pending_abort.add_done_callback(lambda _: self.mailbox.post(release, attempt))
            self._loop.call_later(ABORT_WAIT_SECONDS, release, attempt)
            return
        if attempt is not None and attempt.chunks_sent < attempt.chunks_streamed:
            end = self.end_chunk_wait
            attempt.chunk_wait = self._loop.call_later(CHUNK_WAIT_SECONDS, end, attempt)
            return
        self.reporter.add(report, may_wait=bool(self.slots.waiting))

    def end_chunk_wait(self, attempt: Attempt) -> None:
        wait, attempt.chunk_wait = attempt.chunk_wait, None
        if wait is not None and attempt.report is not None:
            wait.cancel()
            self.changed.set()
            self.reporter.add(attempt.report, may_wait=False)

    def _report_aborted(self, attempt: Attempt) -> None:
        was_waiting, attempt.pending_abort = attempt.pending_abort is not None, None
        if was_waiting and attempt.report is not None and self._is_current(attempt):
            self.report(attempt.report)

    def on_stream_reset(self, address: str) -> None:
        """Replaces an undeliverable report with a retryable failure, as the proxy's limit may be
        raised.
        """
        attempt = self.attempts.get(self.reporter.window.on_stream_reset() or "")
        if attempt is None or (report := attempt.report) is None:
            return
        message = (
            f"the result ({len(report.result.encode()) or report.ByteSize()} bytes) cannot be sent: "
            f"the stream to {address} was reset {MAX_RESETS} times; {PROXY_LIMIT_HINT}"
        )
        attempt.create_report(**attempt.failed_outside_handler("ProxyLimitError", message))


def may_hold_key(attempt: Attempt) -> bool:
    """Whether it has a key and its handler may be running."""
    has_key = bool(attempt.assigned.concurrency_key) or attempt.assigned.ordered
    return has_key and attempt.is_dispatched and attempt.outcome is None
