"""A worker: its options, its runners, and its life from start to shutdown."""

import asyncio
import copy
import logging
import os
import socket
import sys
from collections.abc import Sequence
from functools import partial
from importlib.metadata import version
from typing import Literal

from ..client.app import FALLBACK, App
from ..client.options import add_alert_definition, as_sequence
from ..errors import invalid
from ..gen.batch_pb2 import BatchType, BatchTypes
from ..gen.external_worker_service_pb2 import ExternalWorkerHello
from ..gen.task_pb2 import TypeDefaultsList
from ..gen.worker_service_pb2 import Fallback
from ..times import Duration, now_ms, seconds_of
from ..tracing import records_spans
from ..transport import forks
from ..validation import MAX_LEASE_SECONDS, MIN_LEASE_SECONDS
from .assignments import Execution
from .attempt import Attempt
from .batches import check_capacity
from .deadlocks import Deadlocks
from .pool import ProcessPool
from .prefetch import MAX_TASKS
from .runners import MAX_CONCURRENCY, LoopRunner, ThreadRunner
from .session import CHECK_SECONDS, Session
from .task_log import TaskLogHandler
from .time_limits import TimeLimits

logger = logging.getLogger("taskmesh")

#: How long a handler that is aborted at shutdown gets to clean up, in seconds.
CLEANUP_SECONDS = 2.0
#: The GIL switch interval, in seconds. A lease renewal acquires the GIL several times, each time
#: behind every CPU-bound thread. With Python's default of 5 ms, ten such threads expire the lease.
GIL_SWITCH_INTERVAL_SECONDS = 0.0005
#: A fallback handler leaves the jobs of BullMQ applications to their own workers.
BULLMQ_TYPE_PREFIX = "bullmq:"
MAX_STUCK_CHARACTERS = 256


class Worker:
    """Runs an application's tasks.

    :param concurrency: maximum concurrent tasks. A batch counts as one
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
        defaults = [copy.deepcopy(one._defaults) for one in declared if one.name != FALLBACK]
        for one_defaults in defaults:
            add_alert_definition(one_defaults, app._defaults_of)
        batch_types = [
            BatchType(type=one.name, size=one._batch.size, wait_ms=one._batch.wait_ms)
            for one in declared
            if one._batch
        ]
        check_capacity(batch_types, concurrency)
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
            batch_types=BatchTypes(items=batch_types) if batch_types else None,
        )
        self._background = app.connection.background
        execution = Execution(self._start, self._post_begin, self._post_finish)
        self._session = Session(
            app, self._registration, execution, fast_takeover, self._has_own_spans
        )
        self._assignments, self._registered = self._session.assignments, self._session.registered
        self._time_limits = TimeLimits(app, self._assignments, has_pool=pool == "process")
        self._stop_requested = asyncio.Event()
        self._threads = ThreadRunner(concurrency)
        self._pool: ProcessPool | None = None
        if pool == "process":
            self._pool = ProcessPool(
                app, self._session.lease, max_tasks_per_child, max_memory_per_child_mb
            )
            self._session.on_lease_renewed = self._pool.lease_renewed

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
        finish, and the rest are handed back. Coroutines run in the caller's event loop. Unless
        that comes from `new_event_loop`, a workflow's code outside its steps runs in another one.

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
        return self._assignments.is_paused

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
        check_capacity(self._registration.batch_types.items, concurrency)
        self._background.run(self._resize(int(concurrency)))

    def _post_begin(self, attempt: Attempt) -> None:
        self._assignments.mailbox.post(self._time_limits.start, attempt)

    def _post_finish(self, attempt: Attempt) -> None:
        self._assignments.mailbox.post(self._assignments.on_finish, attempt)

    # The remaining methods run in the background loop.

    async def _set_paused(self, is_paused: bool) -> None:
        self._assignments.is_paused = is_paused
        self._session.send_status()
        if is_paused:
            self._assignments.return_unstarted()

    async def _resize(self, count: int) -> None:
        shrinks = count < self._assignments.slots.count
        self._assignments.has_shrunk |= shrinks
        self._registration.slots = self._assignments.slots.count = count
        self._threads.resize(count)
        self._session.send_status()
        if shrinks:
            self._assignments.return_unstarted()
        self._assignments.start_waiting()

    async def _serve(self) -> None:
        serving = self._session.start()
        stopping = asyncio.create_task(self._stop_requested.wait())
        watching = asyncio.create_task(self._watch_runners())
        unblocking = asyncio.create_task(self._break_deadlocks())
        streaming = asyncio.create_task(self._assignments.chunks.run())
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
            streaming.cancel()
            self._assignments.abandon(*self._assignments.attempts.values())
            if self._pool is not None:
                await self._pool.close()
            self._session.stop()

    async def _break_deadlocks(self) -> None:
        deadlocks = Deadlocks(
            self._app, self._assignments.slots, self._registration, self._session.awake
        )
        async for attempt in deadlocks.blocked_parents():
            if engine := attempt.current._engine:
                engine.on_deadlock()
            elif self._pool is not None:
                self._pool.on_deadlock(attempt)

    async def _watch_runners(self) -> None:
        has_coroutines = any(task.is_async for task in self._app.tasks.values())
        while True:
            await self._session.awake.wait()
            await asyncio.sleep(CHECK_SECONDS)
            self._session.tick()
            reason = (has_coroutines and self._coroutines.check()) or self._threads.check()
            reason = reason[:MAX_STUCK_CHARACTERS]
            if reason != self._registration.stuck:
                if reason:
                    logger.error("the worker is stuck and accepts no tasks: %s", reason)
                else:
                    logger.info("the worker is no longer stuck")
                self._registration.stuck = reason
                self._session.stream.hello_changed()
                self._session.mark_active()
                self._assignments.start_waiting()
            if reason:
                self._assignments.return_prefetched()
                for attempt in self._assignments.attempts.values():
                    if attempt.report is None and attempt.withdraw():
                        self._assignments.hand_back(attempt, "the worker is stuck")

    async def _drain(self) -> None:
        if self._pool is not None:
            self._pool.drain()
        self._assignments.is_stopping = True
        self._session.send_status()
        self._assignments.return_prefetched()
        self._assignments.start_waiting()
        attempts = self._assignments.attempts.values()
        await self._assignments.wait_until(
            lambda: not any(one.is_running or one.chunk_wait for one in attempts),
            self._stop_grace_seconds,
        )
        aborted = [one for one in attempts if one.is_running]
        # The handler of a batch stops only with its last task, and must before any is reported.
        self._assignments.abandon(*aborted)
        for attempt in aborted:
            self._assignments.hand_back(attempt, "the worker stopped before the handler finished")
        for attempt in attempts:
            self._assignments.end_chunk_wait(attempt)
        await asyncio.gather(
            self._session.confirm_last_reports(),
            self._assignments.wait_until(
                lambda: all(one.outcome is not None for one in aborted if one.has_started),
                CLEANUP_SECONDS,
            ),
        )

    def _has_own_spans(self) -> bool:
        return records_spans()

    def _start(self, attempt: Attempt) -> None:
        task = self._app._handler(attempt.assigned.type)
        attempt.current.is_draining = self._stop_requested.is_set
        for member in attempt.members:
            member.current._on_chunk = partial(self._assignments.chunks.add, member)
        runner = self._coroutines if task.is_async else self._pool or self._threads
        runner.start(task, attempt)
