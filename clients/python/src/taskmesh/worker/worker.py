"""The worker's side of docs/reference/worker-protocol.md."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import os
import secrets
import socket
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from importlib.metadata import version
from typing import Literal

from ..client.app import FALLBACK, App
from ..client.options import as_sequence
from ..errors import PROXY_LIMIT_HINT, invalid, is_retryable
from ..gen.external_worker_service_pb2 import (
    ATTEMPT_ENDING_CAUSE_OVERDUE,
    AttemptEndings,
    ExternalWorkerHello,
    HeldAttempt,
    TaskToRun,
    WorkerWelcome,
    WorkResponse,
)
from ..gen.task_pb2 import TypeDefaultsList
from ..gen.worker_service_pb2 import (
    Fallback,
    LeaseGrant,
    PermitRequest,
    TaskReport,
    WorkerKeepalive,
)
from ..steps.current_task import TaskLogHandler
from ..steps.run import KEY_HOLD_SECONDS
from ..steps.run_writer import REDIS_FULL
from ..times import Duration, now_ms, seconds_of
from ..tracing import records_spans
from ..transport import forks
from ..transport.background import Mailbox
from ..transport.dial import seeds_of
from ..validation import MAX_LEASE_SECONDS, MIN_LEASE_SECONDS
from .attempt import (
    LEASE_EXPIRED,
    UNSTARTED,
    Attempt,
    Outcome,
    notify_middleware,
)
from .deadlocks import Deadlocks
from .lease import Lease
from .node_stream import NodeStream
from .pool import ProcessPool
from .prefetch import MAX_TASKS, MAX_WAITING_BYTES, Permit
from .presence import Presence
from .report_window import MAX_RESETS
from .reporter import Reporter
from .runners import MAX_CONCURRENCY, LoopRunner, ThreadRunner
from .slots import Slots

logger = logging.getLogger("taskmesh")

#: How long the mesh may take to confirm the last reports, in seconds.
FINAL_REPORTS_TIMEOUT_SECONDS = 3.0
#: How long a handler that is aborted at shutdown gets to clean up, in seconds.
CLEANUP_SECONDS = 2.0
#: The GIL switch interval, in seconds. A lease renewal acquires the GIL several times, each time
#: behind every CPU-bound thread. With Python's default of 5 ms, ten such threads expire the lease.
GIL_SWITCH_INTERVAL_SECONDS = 0.0005
#: A fallback handler leaves the jobs of BullMQ applications to their own workers.
BULLMQ_TYPE_PREFIX = "bullmq:"
#: How long the first tasks wait for a presence stream, without which a crash would go unnoticed.
FIRST_WITNESS_SECONDS = 1.0
CHECK_SECONDS = 0.25
#: A worker whose tasks arrive within this time of each other keeps its permit fresh for as long.
STEADY_AFTER_SECONDS = 1.0
#: A task that arrives alone needs only one permit. That is usual in a large fleet.
STEADY_AFTER_LONE_SECONDS = 0.1
MAX_STUCK_CHARACTERS = 256
#: A report waits this long at most for a blocked event loop to cancel its handler.
ABORT_WAIT_SECONDS = 1.0
#: The mesh counts hand-backs with exactly this reason, so a task that always stalls becomes dead.
STALLED = "the node stood still for longer than its lease"
#: The server matches this exact text.
DISCONNECTED = "all connections to the mesh were closed"


class Worker:
    """Runs an application's tasks.

    :param concurrency: maximum concurrent tasks
    :param queues: queues to serve; default: all but those in which another application declares the task
    :param name: shown in worker lists and task history
    :param labels: matched against a task's `requires`
    :param stop_grace: seconds that handlers get to finish at shutdown
    :param lease: seconds for which a silent worker keeps its tasks; default: the mesh's setting
    :param fast_takeover: whether the mesh may treat closed connections as a crash
    :param prefetch: whether to receive short tasks ahead of a free slot
    :param pool: where synchronous tasks run
    :param max_tasks_per_child: replace a pool process after this many tasks
    :param max_memory_per_child_mb: replace a pool process that uses more MiB after a task
    """

    def __init__(
        self,
        app: App,
        *,
        concurrency: int = 10,
        queues: Sequence[str] | None = None,
        name: str = "worker",
        labels: Sequence[str] = (),
        stop_grace: Duration = 10.0,
        lease: Duration | None = None,
        fast_takeover: bool = True,
        prefetch: bool = True,
        pool: Literal["thread", "process"] = "thread",
        max_tasks_per_child: int | None = None,
        max_memory_per_child_mb: float | None = None,
    ) -> None:
        types = self._types_of(app)
        if app.connection.is_local:
            raise invalid("app", "is in the eager or capture mode, which has no workers")
        if not isinstance(concurrency, int) or concurrency < 1:
            raise invalid("concurrency", f"must be a positive integer, not {concurrency!r}")
        lease = None if lease is None else seconds_of(lease)
        if lease is not None and not (
            isinstance(lease, int | float) and MIN_LEASE_SECONDS <= lease <= MAX_LEASE_SECONDS
        ):
            raise invalid("lease", f"must be {MIN_LEASE_SECONDS} to {MAX_LEASE_SECONDS} seconds")
        if queues is not None and len(queues) == 0:
            raise invalid("queues", "is empty: name a queue, or omit it to serve all")
        if not isinstance(prefetch, bool):
            raise invalid("prefetch", "must be True or False; the mesh chooses the amount")
        if pool not in ("thread", "process"):
            raise invalid("pool", 'must be "thread" or "process"')
        for field, limit in (
            ("max_tasks_per_child", max_tasks_per_child),
            ("max_memory_per_child_mb", max_memory_per_child_mb),
        ):
            if limit is not None and not (isinstance(limit, int | float) and limit > 0):
                raise invalid(field, "must be a positive number")
            if limit is not None and pool != "process":
                raise invalid(field, 'requires pool="process" (--pool process)')
        self._app = app
        self._stop_grace_seconds = seconds_of(stop_grace)
        declared = [task for task in app.tasks.values() if task.name in types]
        defaults = [one._defaults for one in declared if one.name != FALLBACK]
        #: The template of every hello message.
        self._registration = ExternalWorkerHello(
            name=name,
            slots=concurrency,
            types=types,
            labels=as_sequence(labels),
            queues=as_sequence(queues or ()),
            host=socket.gethostname(),
            pid=os.getpid(),
            version=version("taskmesh"),
            started_at_ms=now_ms(),
            long_lease_ms=round((lease or 0) * 1000),
            prefetch=MAX_TASKS if prefetch else None,
            fallback=Fallback(except_prefix=BULLMQ_TYPE_PREFIX) if FALLBACK in types else None,
            defaults=TypeDefaultsList(items=defaults),
        )
        self._is_paused = self._is_stopping = False
        #: Whether the concurrency was lowered. The leader may still assign to the removed slots.
        self._has_shrunk = False
        self._background = app.connection.background
        self._lease = Lease()
        self._stream = NodeStream(
            seeds_of(app.nodes),
            app.channels,
            self._lease,
            self._hello,
            self._receive,
            self._send_keepalive,
            self._on_stream_reset,
        )
        #: The attempts that the mesh has assigned to this worker and not ended, by task ID.
        self._attempts: dict[str, Attempt] = {}
        #: Attempts with a key whose handlers were stopped and have not returned, and since when.
        self._abandoned: dict[Attempt, float] = {}
        self._slots = Slots(concurrency)
        self._permit = Permit()
        self._start_limit_timer: asyncio.TimerHandle | None = None
        #: Prefetched tasks are rejected until the log ends this attempt, as they would overtake it.
        self._last_returned: Attempt | None = None
        self._reporter = Reporter(self._background.loop, self._stream, self._attempts)
        #: Tasks assigned up to this index may have been reassigned while no lease was held.
        self._stale_up_to_index = 0
        self._seen_index = 0
        #: The latest keepalive whose grant reported no assigned tasks.
        self._unassigned_sequence = 0
        self._mesh_id = ""
        self._welcome: WorkerWelcome | None = None
        #: Resolved once the leader knows the worker and its task types.
        self._registered: Future[None] = Future()
        self._stop_requested = asyncio.Event()
        self._attempts_changed = asyncio.Event()
        self._expiry: asyncio.TimerHandle | None = None
        self._checked_at = time.monotonic()
        self._fast_takeover = fast_takeover
        self._presence: Presence | None = None
        self._awaits_witness = False
        #: Until when it keeps its permit fresh, after a task or a change of status.
        self._active_until = -math.inf
        self._assigned_at = -math.inf
        #: The leader has slowed its keepalives, so it has no permit.
        self._is_resting = False
        #: Clear while it rests and has no tasks. It then needs no witnesses and no periodic checks.
        self._awake = asyncio.Event()
        self._awake.set()
        self._threads = ThreadRunner(concurrency)
        self._pool: ProcessPool | None = None
        if pool == "process":
            self._pool = ProcessPool(app, self._lease, max_tasks_per_child, max_memory_per_child_mb)

    def _types_of(self, app: App) -> list[str]:
        if not app.tasks:
            raise invalid("app.tasks", "is empty: import the modules that declare tasks")
        return list(app.tasks)

    @property
    def has_stuck_threads(self) -> bool:
        """Whether cancelled tasks still run in threads, which would keep Python from exiting."""
        return len(self._threads.running) > 0

    async def run(self) -> None:
        """Runs tasks until stopped or cancelled. Running tasks then get `stop_grace` seconds to
        finish, and the rest are handed back. Coroutines run in the caller's event loop.

        :raises RefusedError: if the mesh rejects the worker
        """
        self._app._start_process()
        self._coroutines = LoopRunner(asyncio.get_running_loop())
        forks.workers.add(self)
        self._app._workers.add(self)
        previous_interval = sys.getswitchinterval()
        sys.setswitchinterval(min(GIL_SWITCH_INTERVAL_SECONDS, previous_interval))
        log_handler = TaskLogHandler()
        logging.getLogger().addHandler(log_handler)
        served = asyncio.wrap_future(self._background.start(self._serve()))
        try:
            await asyncio.shield(served)
        except asyncio.CancelledError:
            self.stop()
            await served
            raise
        finally:
            logging.getLogger().removeHandler(log_handler)
            sys.setswitchinterval(previous_interval)
            self._threads.close()
            forks.workers.discard(self)
            self._app._workers.discard(self)

    def stop(self) -> None:
        """Starts a graceful shutdown. Safe to call from any thread."""
        self._background.loop.call_soon_threadsafe(self._stop_requested.set)

    @property
    def is_paused(self) -> bool:
        return self._is_paused

    def pause(self) -> None:
        """Stops taking tasks until `resume`. Once it returns, no further task starts, even while
        the mesh is down. Running tasks continue, and the others return to their queues without
        using an attempt. Safe to call from any thread."""
        self._background.run(self._set_paused(True))

    async def apause(self) -> None:
        await self._background.arun(self._set_paused(True))

    def resume(self) -> None:
        """Safe to call from any thread."""
        self._background.run(self._set_paused(False))

    def set_concurrency(self, concurrency: int) -> None:
        """Tasks beyond a lower limit continue until they finish. Safe to call from any thread."""
        if not isinstance(concurrency, int) or not 1 <= concurrency <= MAX_CONCURRENCY:
            rule = f"must be an integer from 1 to {MAX_CONCURRENCY}, not {concurrency!r}"
            raise invalid("concurrency", rule)
        self._background.run(self._resize(int(concurrency)))

    def _post_begin(self, attempt: Attempt) -> None:
        self._mailbox.post(self._on_begin, attempt)

    def _post_finish(self, attempt: Attempt) -> None:
        self._mailbox.post(self._on_finish, attempt)

    # The remaining methods run in the background loop.

    async def _set_paused(self, is_paused: bool) -> None:
        self._is_paused = is_paused
        self._send_status()
        if is_paused:
            self._return_unstarted()

    async def _resize(self, count: int) -> None:
        shrinks = count < self._slots.count
        self._has_shrunk |= shrinks
        self._registration.slots = self._slots.count = count
        self._threads.resize(count)
        self._send_status()
        if shrinks:
            self._return_unstarted()
        self._start_waiting()

    def _send_status(self) -> None:
        # `draining` also stops prefetching here. For the mesh, `paused` overrides it.
        self._registration.draining = self._is_stopping or self._is_paused
        self._registration.paused = self._is_paused and not self._is_stopping
        self._stream.hello_changed()
        self._mark_active()

    def _mark_active(self, seconds: float = STEADY_AFTER_SECONDS) -> None:
        self._active_until = max(self._active_until, time.monotonic() + seconds)
        if self._is_resting:
            self._follow_pace(None)
            self._send_keepalive()

    def _is_steady(self) -> bool:
        """Whether it needs no fresh permit, and waits for nothing from the mesh."""
        if self._is_stopping or self._registration.stuck:
            return False
        if time.monotonic() < self._active_until:
            return False
        return all(one.is_running and one.has_started for one in self._attempts.values())

    def _follow_pace(self, grant: LeaseGrant | None) -> None:
        """:param grant: one with `idle_ms`, or None for the full pace"""
        self._is_resting = grant is not None
        if grant is None:
            self._stream.speed_up()
        else:
            self._stream.slow_down(grant)
        if self._is_resting and not self._attempts:
            self._awake.clear()
            if self._presence is not None:
                self._presence.sleep()
        elif not self._awake.is_set():
            self._checked_at = time.monotonic()
            self._awake.set()
            if self._presence is not None and not self._is_stopping:
                self._awaits_witness |= self._presence.wake()

    def _return_unstarted(self) -> None:
        for attempt in self._attempts.values():
            if attempt.report is None and attempt.withdraw():
                self._return_attempt(attempt)

    async def _serve(self) -> None:
        self._mailbox = Mailbox(self._background.loop)
        # Not in the constructor, after which the process may have been copied.
        self._registration.session = secrets.token_hex(8)
        serving = asyncio.create_task(self._stream.run())
        stopping = asyncio.create_task(self._stop_requested.wait())
        watching = asyncio.create_task(self._watch_runners())
        unblocking = asyncio.create_task(self._break_deadlocks())
        try:
            await asyncio.wait({serving, stopping}, return_when=asyncio.FIRST_COMPLETED)
            if serving.done():
                await serving
            await self._drain()
        finally:
            stopping.cancel()
            serving.cancel()
            watching.cancel()
            unblocking.cancel()
            for attempt in self._attempts.values():
                self._abandon(attempt)
            if self._pool is not None:
                await self._pool.close()
            if self._presence is not None:
                self._presence.stop()

    async def _break_deadlocks(self) -> None:
        deadlocks = Deadlocks(self._app, self._slots, self._registration, self._awake)
        async for attempt in deadlocks.parents_to_suspend():
            if link := attempt.current._link:
                link.run.on_deadlock()
            elif self._pool is not None:
                self._pool.on_deadlock(attempt)

    async def _watch_runners(self) -> None:
        has_coroutines = any(task.is_async for task in self._app.tasks.values())
        while True:
            await self._awake.wait()
            await asyncio.sleep(CHECK_SECONDS)
            if self._is_resting:
                # At the full pace, they travel with the keepalives.
                self._reporter.send_progress_and_logs()
            now = time.monotonic()
            self._check_lease()
            self._checked_at = now
            self._fail_hung_rollbacks()
            reason = (has_coroutines and self._coroutines.check()) or self._threads.check()
            reason = reason[:MAX_STUCK_CHARACTERS]
            if reason != self._registration.stuck:
                if reason:
                    logger.error("the worker is stuck and accepts no tasks: %s", reason)
                else:
                    logger.info("the worker is no longer stuck")
                self._registration.stuck = reason
                self._stream.hello_changed()
                self._mark_active()
                self._start_waiting()
            if reason:
                self._return_prefetched()
                for attempt in self._attempts.values():
                    if attempt.report is None and attempt.withdraw():
                        self._hand_back(attempt, "the worker is stuck")

    async def _drain(self) -> None:
        if self._pool is not None:
            self._pool.drain()
        self._is_stopping = True
        self._send_status()
        self._return_prefetched()
        self._start_waiting()
        await self._wait_until(
            lambda: not any(one.is_running for one in self._attempts.values()),
            self._stop_grace_seconds,
        )
        aborted = [one for one in self._attempts.values() if one.is_running]
        for attempt in aborted:
            self._hand_back(attempt, "the worker stopped before the handler finished")
        await asyncio.gather(
            self._confirm_last_reports(),
            self._wait_until(
                lambda: all(one.outcome is not None for one in aborted if one.has_started),
                CLEANUP_SECONDS,
            ),
        )

    async def _confirm_last_reports(self) -> None:
        deadline = time.monotonic() + FINAL_REPORTS_TIMEOUT_SECONDS
        await self._wait_until(lambda: not self._attempts, FINAL_REPORTS_TIMEOUT_SECONDS)
        if self._stream.is_open or self._stream.is_reconnecting:
            # An assignment that is still in flight would stay here until the lease expired.
            sequence = self._send_keepalive()
            await self._wait_until(
                lambda: not self._attempts and self._unassigned_sequence >= sequence,
                deadline - time.monotonic(),
            )

    async def _wait_until(self, condition: Callable[[], bool], seconds: float) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not condition():
                    self._attempts_changed.clear()
                    await self._attempts_changed.wait()

    def _hello(self, attachment: int) -> ExternalWorkerHello:
        hello = ExternalWorkerHello()
        hello.CopyFrom(self._registration)
        hello.attachment = attachment
        hello.seen_index = self._seen_index
        hello.mesh_id = self._mesh_id
        hello.has_own_spans = self._has_own_spans()
        hello.held.extend(
            HeldAttempt(task_id=id, fence=attempt.assigned.fence)
            for id, attempt in self._attempts.items()
        )
        return hello

    def _has_own_spans(self) -> bool:
        return records_spans()

    def _receive(self, message: WorkResponse) -> None:
        self._check_lease()
        match message.WhichOneof("kind"):
            case "welcome":
                self._on_welcome(message.welcome)
            case "lease":
                self._on_lease_grant(message.lease)
            case "assignments":
                is_lone = time.monotonic() - self._assigned_at > STEADY_AFTER_SECONDS
                self._assigned_at = time.monotonic()
                self._mark_active(STEADY_AFTER_LONE_SECONDS if is_lone else STEADY_AFTER_SECONDS)
                for task in message.assignments.tasks:
                    self._on_assignment(task)
                self._start_waiting()
            case "endings":
                self._on_endings(message.endings)

    def _on_welcome(self, welcome: WorkerWelcome) -> None:
        if welcome.mesh_id != self._mesh_id:
            self._mesh_id, self._seen_index = welcome.mesh_id, 0
            self._permit = Permit()
        self._welcome = welcome
        if welcome.long_lease_ms:
            self._registration.long_lease_ms = welcome.long_lease_ms
        if welcome.fast_takeover and self._fast_takeover and self._presence is None:
            self._awaits_witness = True
            self._background.loop.call_later(FIRST_WITNESS_SECONDS, self._stop_awaiting_witness)
            self._presence = Presence(
                welcome.worker_id,
                self._app.channels,
                lambda: self._stream.nodes,
                self._stop_awaiting_witness,
                self._check_lease,
                lambda: self._lease.slowest_response_seconds,
            )
        self._send_keepalive()
        self._reporter.window.clear()
        self._reporter.resend_reports()

    def _on_stream_reset(self, address: str) -> None:
        """Replaces an undeliverable report with a retryable failure, as the proxy's limit may be
        raised.
        """
        attempt = self._attempts.get(self._reporter.window.on_stream_reset() or "")
        if attempt is None or (report := attempt.report) is None:
            return
        message = (
            f"the result ({len(report.result.encode()) or report.ByteSize()} bytes) cannot be sent: "
            f"the stream to {address} was reset {MAX_RESETS} times; {PROXY_LIMIT_HINT}"
        )
        attempt.create_report(**attempt.failed_outside_handler("ProxyLimitError", message))

    def _stop_awaiting_witness(self) -> None:
        self._awaits_witness = False
        self._start_waiting()

    def _on_lease_grant(self, grant: LeaseGrant) -> None:
        was_held = self._lease.is_held
        # Apply the recall before the permit is renewed, and even if the grant is a duplicate.
        self._recall(grant)
        sent_at = self._lease.grant(grant.sequence, grant.lease_ms / 1000)
        if sent_at is None:
            return
        # A task may have arrived since the keepalive was sent.
        self._follow_pace(grant if grant.idle_ms and self._is_steady() else None)
        if not grant.has_tasks:
            self._unassigned_sequence = grant.sequence
            self._attempts_changed.set()
        self._permit.renew(sent_at, time.monotonic(), grant.permit.permit_ms / 1000)
        if self._is_resting:
            # The next task waits for a fresh permit, and for witnesses.
            self._permit.starts_until = -math.inf
        remaining = self._lease.expires_at - time.monotonic()
        if self._expiry is not None:
            self._expiry.cancel()
        self._expiry = asyncio.get_running_loop().call_later(remaining, self._check_lease)
        if self._pool is not None:
            self._pool.lease_renewed()
        if self._welcome is not None:
            # The first grant shows that the leader has registered the worker too.
            logger.info(
                "%s takes tasks through node %s", self._welcome.worker_id, self._welcome.node_id
            )
            self._welcome = None
            if not self._registered.done():
                self._registered.set_result(None)
        if not was_held:
            self._stale_up_to_index = max(self._stale_up_to_index, grant.index)
            self._reporter.resend_reports()
        self._start_waiting()

    def _recall(self, grant: LeaseGrant) -> None:
        """Prefetched tasks are left to their start limit, which keeps them in order."""
        confirm_at = self._permit.recall(grant.recall_index, grant.permit.kept_task_ids)
        if confirm_at is None:
            return
        for one in self._attempts.values():
            is_waiting = one.report is None and not one.assigned.prefetched
            if is_waiting and self._is_recalled(one) and one.withdraw():
                self._return_attempt(one)
        self._background.loop.call_later(
            max(0, confirm_at - time.monotonic()), self._send_keepalive
        )

    def _is_recalled(self, attempt: Attempt) -> bool:
        return self._permit.is_recalled(attempt.assigned.task_id, attempt.assigned.fence)

    def _on_assignment(self, task: TaskToRun) -> None:
        self._seen_index = max(self._seen_index, task.fence)
        known = self._attempts.get(task.task_id)
        if known is not None:
            if known.assigned.fence >= task.fence:
                return
            self._abandon(known)
            del self._attempts[task.task_id]
            self._reporter.window.forget(task.task_id)
            self._reporter.send_reports()
        attempt = Attempt(task, self._lease, self._post_begin, self._post_finish)
        self._attempts[task.task_id] = attempt
        if task.prefetched:
            limit = self._permit.admit(task.fence, time.monotonic())
            if limit is None or not self._accepts_prefetched():
                self._return_attempt(attempt)
                return
            attempt.start_limit = limit
            if self._start_limit_timer is None:
                self._watch_start_limit(limit)
        elif self._is_recalled(attempt) or self._lacks_capacity():
            self._return_attempt(attempt)
            return
        self._slots.enqueue(attempt)

    def _lacks_capacity(self) -> bool:
        """Only a prefetched task has a start limit. Any other could wait for a slot indefinitely."""
        return self._is_paused or (self._has_shrunk and self._slots.is_full)

    def _accepts_prefetched(self) -> bool:
        return (
            not self._registration.draining
            and self._slots.waiting_bytes < MAX_WAITING_BYTES
            and (self._last_returned is None or not self._is_current(self._last_returned))
        )

    def _watch_start_limit(self, limit: float) -> None:
        seconds = limit - time.monotonic()
        self._start_limit_timer = self._background.loop.call_later(seconds, self._check_start_limit)

    def _check_start_limit(self) -> None:
        self._start_limit_timer = None
        oldest = next((one for one in self._attempts.values() if one.is_returnable), None)
        if oldest is None:
            return
        if time.monotonic() < oldest.start_limit:
            self._watch_start_limit(oldest.start_limit)
        else:
            self._return_prefetched()

    def _return_prefetched(self) -> None:
        for attempt in self._attempts.values():
            if attempt.is_returnable and attempt.withdraw():
                self._return_attempt(attempt)

    def _return_attempt(self, attempt: Attempt) -> None:
        # A dispatched attempt keeps its slot until its runner drops it. Otherwise each return
        # would add a pool process while the previous one is still starting.
        if not attempt.is_dispatched:
            self._slots.release(attempt)
        self._last_returned = attempt
        self._report(attempt.create_report(handed_back=UNSTARTED))

    def _start_waiting(self) -> None:
        if self._is_stopping:
            for waiting in list(self._slots.waiting):
                self._hand_back(waiting, "the worker is stopping")
        if not self._lease.is_held or self._registration.stuck or self._awaits_witness:
            return
        if time.monotonic() >= self._permit.starts_until:
            return
        while attempt := self._slots.take_next():
            if attempt.assigned.fence > self._stale_up_to_index:
                self._start(attempt)
            elif attempt.is_returnable:
                self._return_prefetched()
            else:
                self._hand_back(attempt, LEASE_EXPIRED)

    def _start(self, attempt: Attempt) -> None:
        task = self._app._handler(attempt.assigned.type)
        attempt.is_dispatched, attempt.permit = True, self._permit
        attempt.current.is_draining = self._stop_requested.is_set
        runner = self._coroutines if task.is_async else self._pool or self._threads
        runner.start(task, attempt)

    def _on_begin(self, attempt: Attempt) -> None:
        if attempt.assigned.timeout_ms > 0 and attempt.outcome is None:
            seconds = attempt.assigned.timeout_ms / 1000 - attempt.elapsed_seconds
            attempt.timeout = self._background.loop.call_later(seconds, self._on_timeout, attempt)

    def _on_finish(self, attempt: Attempt) -> None:
        if attempt.timeout is not None:
            attempt.timeout.cancel()
        self._slots.release(attempt)
        self._abandoned.pop(attempt, None)
        self._attempts_changed.set()
        if attempt.delayed_failure is not None:
            self._report_delayed_failure(attempt)
        elif attempt.outcome is not None and self._is_running(attempt):
            self._report_outcome(attempt, attempt.outcome)
        self._start_waiting()

    def _report_outcome(self, attempt: Attempt, outcome: Outcome) -> None:
        # Only a lost lease stops an attempt without ending it. A handler that noticed may have
        # returned partial work; any other has finished.
        if attempt.current.saw_cancellation:
            outcome = {"handed_back": attempt.abort_reason}
        if "handed_back" in outcome and attempt.is_returnable:
            self._return_prefetched()
        elif outcome.get("handed_back") != UNSTARTED or attempt.is_stopped:
            self._report(attempt.create_report(**outcome))
        elif self._is_recalled(attempt) or self._lacks_capacity():
            self._return_attempt(attempt)
        else:
            attempt.defer()
            self._slots.put_back(attempt)
            self._mark_active()

    def _on_timeout(self, attempt: Attempt) -> None:
        if self._is_running(attempt) and attempt.outcome is None:
            outcome = self._stop_late_handler(attempt)
            if attempt.assigned.ordered:
                # The task stays running in the log, which holds its key under any leader.
                attempt.delayed_failure = outcome
                attempt.timeout = self._background.loop.call_later(
                    KEY_HOLD_SECONDS, self._report_delayed_failure, attempt
                )
            else:
                self._report(attempt.create_report(**outcome))
            self._start_waiting()

    def _fail_hung_rollbacks(self) -> None:
        for attempt in [one for one in self._attempts.values() if one.current._hung_rollback]:
            if self._is_running(attempt) and attempt.outcome is None:
                self._abandon(attempt)
                name, message = "UndoFailedError", attempt.current._hung_rollback
                outcome = attempt.failed_outside_handler(name, message, retryable=False)
                self._report(attempt.create_report(**outcome))
                self._start_waiting()

    def _stop_late_handler(self, attempt: Attempt) -> Outcome:
        if attempt.current._has_waited_for_memory:
            self._abandon(attempt)
            return {"handed_back": REDIS_FULL}
        message = f"the handler did not finish within {attempt.assigned.timeout_ms} ms"
        error = attempt.current._timeout = TimeoutError(message)
        # A handler that stops would end its span without the error.
        attempt.scope.fail("timeout", error)
        self._abandon(attempt)
        if self._pool is not None and not self._app._handler(attempt.assigned.type).is_async:
            notify_middleware(self._app, attempt.assigned, error)
        retryable = is_retryable(error, self._app._handler(attempt.assigned.type).retry_on)
        return attempt.failed_outside_handler(
            "timeout",
            error,
            timed_out=True,
            retryable=retryable,
            resets_attempts=attempt.current._resets_attempts or None,
        )

    def _report_delayed_failure(self, attempt: Attempt) -> None:
        if attempt.delayed_failure is not None and self._is_running(attempt):
            self._report(attempt.create_report(**attempt.delayed_failure))

    def _is_running(self, attempt: Attempt) -> bool:
        return attempt.is_running and self._is_current(attempt)

    def _is_current(self, attempt: Attempt) -> bool:
        return self._attempts.get(attempt.assigned.task_id) is attempt

    def _on_endings(self, endings: AttemptEndings) -> None:
        self._seen_index = max(self._seen_index, endings.index)
        for ending in endings.attempts:
            attempt = self._attempts.get(ending.task_id)
            if attempt is not None and attempt.assigned.fence == ending.fence:
                del self._attempts[ending.task_id]
                self._reporter.window.forget(ending.task_id)
                if ending.cause == ATTEMPT_ENDING_CAUSE_OVERDUE and attempt.has_started:
                    error = TimeoutError("the task did not finish before its deadline")
                    attempt.failed_outside_handler("deadline", error, retryable=False)
                self._abandon(attempt)
        self._reporter.send_reports()
        self._start_waiting()
        self._attempts_changed.set()

    def _check_lease(self) -> None:
        """Stops handlers once the lease is lost. Each is reported when it returns, because handing
        it back now would discard work that the mesh may still accept."""
        is_uncovered = self._presence and self._presence.cover.must_abort(time.monotonic())
        if is_uncovered:
            self._lease.revoke()
        if self._lease.is_held:
            return
        running = [one for one in self._attempts.values() if one.is_running and not one.is_stopped]
        if not running:
            return
        if is_uncovered:
            reason = DISCONNECTED
            logger.warning("%s: stopping %d tasks", reason, len(running))
        else:
            was_stalled = time.monotonic() - self._checked_at > 2 * CHECK_SECONDS
            reason = STALLED if was_stalled else LEASE_EXPIRED
            logger.warning(
                "the lease expired: stopping %d tasks; "
                "if a task holds the GIL for this long, use --pool process or a longer --lease",
                len(running),
            )
        for attempt in running:
            attempt.abort_reason = reason
            attempt.stop()

    def _abandon(self, attempt: Attempt) -> None:
        """Stops the handler and frees its slot without waiting, since a thread may never stop."""
        if not attempt.is_returned:
            attempt.stop()
            self._slots.release(attempt)
            if may_hold_key(attempt):
                self._abandoned.setdefault(attempt, time.monotonic())

    def _hand_back(self, attempt: Attempt, reason: str) -> None:
        self._abandon(attempt)
        self._report(attempt.create_report(handed_back=reason))

    def _report(self, report: TaskReport) -> None:
        self._attempts_changed.set()
        attempt = self._attempts.get(report.task_id)
        if attempt is not None and attempt.pending_abort is not None:
            # The report lets the next owner start, so the handler must be aborted first.
            release = self._report_aborted
            attempt.pending_abort.add_done_callback(lambda _: self._mailbox.post(release, attempt))
            self._background.loop.call_later(ABORT_WAIT_SECONDS, release, attempt)
            return
        self._reporter.add(report, may_wait=bool(self._slots.waiting))

    def _report_aborted(self, attempt: Attempt) -> None:
        was_waiting, attempt.pending_abort = attempt.pending_abort is not None, None
        if was_waiting and attempt.report is not None and self._is_current(attempt):
            self._report(attempt.report)

    def _send_keepalive(self) -> int:
        """Returns its sequence number."""
        now = time.monotonic()
        self._abandoned = {
            one: since for one, since in self._abandoned.items() if now - since < KEY_HOLD_SECONDS
        }
        running = {
            one.assigned.task_id
            for one in (*self._attempts.values(), *self._abandoned)
            if may_hold_key(one) and self._is_recalled(one)
        }
        keepalive = WorkerKeepalive(
            sequence=self._lease.begin_renewal(),
            recalled_index=self._permit.recalled_index(now),
            permit=PermitRequest(
                permit_ms=round(self._permit.needed_seconds * 1000), running_task_ids=running
            ),
            # An ordered key waits for the keepalive that no longer lists its task.
            steady=not running and self._is_steady(),
        )
        self._stream.send(keepalive=keepalive)
        self._reporter.send_progress_and_logs()
        return keepalive.sequence


def may_hold_key(attempt: Attempt) -> bool:
    """Whether it has a key and its handler may be running."""
    has_key = bool(attempt.assigned.concurrency_key) or attempt.assigned.ordered
    return has_key and attempt.is_dispatched and attempt.outcome is None
