"""A worker: it runs the tasks of an application in this process, and keeps to docs/reference/worker-protocol.md."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import secrets
import socket
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from importlib.metadata import version
from typing import Any, TypeVar

from .app import App
from .attempt import Attempt, failure, now_ms, outcome_of
from .current_task import TaskLogHandler
from .gen.external_worker_service_pb2 import (
    AttemptEndings,
    ExternalWorkerHello,
    HeldAttempt,
    TaskToRun,
    WorkerWelcome,
    WorkResponse,
)
from .gen.worker_service_pb2 import (
    LeaseGrant,
    TaskLog,
    TaskLogs,
    TaskProgress,
    TaskProgresses,
    TaskReport,
    TaskReports,
    WorkerKeepalive,
)
from .lease import Lease
from .node_stream import NodeStream
from .options import invalid

T = TypeVar("T", TaskLog, TaskReport)

logger = logging.getLogger(__package__)

#: How long the mesh may take to confirm the last reports, in seconds.
SETTLE = 3.0
#: gRPC takes 4 MiB in every language.
MOST_MESSAGE_BYTES = 3 * 1_048_576
LINES_OF_A_LOG = 100
#: How long a thread may compute while others wait for the interpreter, in seconds. To ask for a lease and read
#: it takes several turns, each behind every function that computes: with Python's 5 ms ten of them cost the lease.
TURN = 0.0005


class Worker:
    """
    :param concurrency: tasks that run at a time
    :param queues: whose tasks it takes; default: all
    :param name: for people, in `GET /workers` and the history of tasks
    :param labels: what tasks may ask for with `requires`
    :param stop_grace: seconds that handlers may go on once the worker is to stop
    """

    def __init__(
        self,
        app: App,
        *,
        concurrency: int = 10,
        queues: Sequence[str] = (),
        name: str = "worker",
        labels: Sequence[str] = (),
        stop_grace: float = 10.0,
    ) -> None:
        if not app.tasks:
            raise invalid("app.tasks", "is empty: import the modules that declare tasks")
        self._app = app
        self._grace = stop_grace
        self._identity = ExternalWorkerHello(
            name=name,
            session=secrets.token_hex(8),
            slots=concurrency,
            types=list(app.tasks),
            labels=labels,
            queues=queues,
            host=socket.gethostname(),
            pid=os.getpid(),
            version=version("taskmesh"),
            started_at_ms=now_ms(),
        )
        self._background = app.connection.background
        self._lease = Lease()
        self._stream = NodeStream(
            app.nodes, app.channels, self._lease, self._hello, self._receive, self._beat
        )
        #: By task: what the mesh has given to this worker and has not ended.
        self._attempts: dict[str, Attempt] = {}
        self._waiting: list[Attempt] = []
        self._unsent: list[TaskReport] = []
        #: What was assigned up to here may have been given to others while no lease was held.
        self._doubted_index = 0
        self._seen_index = 0
        self._mesh_id = ""
        self._welcome: WorkerWelcome | None = None
        self._stop_asked = asyncio.Event()
        self._changed = asyncio.Event()
        # Threads of functions that do not stop when they are told to keep no others from starting.
        self._threads = ThreadPoolExecutor(2 * concurrency, thread_name_prefix="taskmesh-task")
        self._busy_threads: set[Future[str]] = set()

    @property
    def has_stuck_threads(self) -> bool:
        """Functions go on that were told to stop: Python would wait for them before it ends."""
        return len(self._busy_threads) > 0

    async def run(self) -> None:
        """Takes tasks until `stop`, or until it is cancelled, which is the same: what runs may end within the
        grace, and the rest goes to other workers. Coroutines run in the loop of the caller.

        :raises RefusedError: where the mesh takes no such worker
        """
        self._loop = asyncio.get_running_loop()
        usual_turn = sys.getswitchinterval()
        sys.setswitchinterval(min(TURN, usual_turn))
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
            sys.setswitchinterval(usual_turn)
            self._threads.shutdown(wait=False, cancel_futures=True)

    def stop(self) -> None:
        """Has `run` come to its end. From any thread."""
        self._background.loop.call_soon_threadsafe(self._stop_asked.set)

    # From here on everything happens in the background loop.

    async def _serve(self) -> None:
        serving = asyncio.create_task(self._stream.run())
        stopping = asyncio.create_task(self._stop_asked.wait())
        try:
            await asyncio.wait({serving, stopping}, return_when=asyncio.FIRST_COMPLETED)
            if serving.done():
                await serving
            await self._drain()
        finally:
            stopping.cancel()
            serving.cancel()

    async def _drain(self) -> None:
        self._identity.draining = True
        self._stream.hello_changed()
        self._start_waiting()
        await self._until(
            lambda: not any(one.is_running for one in self._attempts.values()), self._grace
        )
        for attempt in self._attempts.values():
            if attempt.is_running:
                self._hand_back(attempt, "the worker has stopped before the handler ended")
        await self._until(lambda: len(self._attempts) == 0, SETTLE)

    async def _until(self, is_so: Callable[[], bool], seconds: float) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not is_so():
                    self._changed.clear()
                    await self._changed.wait()

    def _hello(self, attachment: int) -> ExternalWorkerHello:
        hello = ExternalWorkerHello()
        hello.CopyFrom(self._identity)
        hello.attachment = attachment
        hello.seen_index = self._seen_index
        hello.mesh_id = self._mesh_id
        hello.held.extend(
            HeldAttempt(task_id=id, fence=attempt.assigned.fence)
            for id, attempt in self._attempts.items()
        )
        return hello

    def _receive(self, message: WorkResponse) -> None:
        self._check_lease()
        match message.WhichOneof("kind"):
            case "welcome":
                self._welcomed(message.welcome)
            case "lease":
                self._granted(message.lease)
            case "assignments":
                for task in message.assignments.tasks:
                    self._assigned(task)
                self._start_waiting()
            case "endings":
                self._ended(message.endings)

    def _welcomed(self, welcome: WorkerWelcome) -> None:
        if welcome.mesh_id != self._mesh_id:
            self._mesh_id, self._seen_index = welcome.mesh_id, 0
        self._welcome = welcome
        self._beat()
        self._send_reports(self._reports())

    def _granted(self, grant: LeaseGrant) -> None:
        was_held = self._lease.is_held
        if not self._lease.grant(grant.sequence, grant.lease_ms / 1000):
            return
        left = self._lease.ends_at - time.monotonic()
        asyncio.get_running_loop().call_later(left, self._check_lease)
        if self._welcome is not None:
            # Only now the leader has it, too.
            logger.info(
                "%s takes tasks by way of %s", self._welcome.worker_id, self._welcome.node_id
            )
            self._welcome = None
        if not was_held:
            self._doubted_index = max(self._doubted_index, grant.index)
            self._send_reports(self._reports())
        self._start_waiting()

    def _assigned(self, task: TaskToRun) -> None:
        self._seen_index = max(self._seen_index, task.fence)
        known = self._attempts.get(task.task_id)
        if known is not None:
            if known.assigned.fence >= task.fence:
                return
            known.stop()
        attempt = self._attempts[task.task_id] = Attempt(task)
        self._waiting.append(attempt)

    def _start_waiting(self) -> None:
        if not self._lease.is_held and not self._identity.draining:
            return
        waiting, self._waiting = self._waiting, []
        for attempt in waiting:
            if self._attempts.get(attempt.assigned.task_id) is not attempt:
                continue
            if self._identity.draining:
                self._hand_back(attempt, "the worker is stopping")
            elif attempt.assigned.fence <= self._doubted_index:
                self._hand_back(attempt, "the lease had run out")
            else:
                self._start(attempt)

    def _start(self, attempt: Attempt) -> None:
        task = self._app.tasks[attempt.assigned.type]
        future = attempt.start(task, self._lease, self._loop, self._threads)
        if not task.is_async:
            self._busy_threads.add(future)
            future.add_done_callback(self._busy_threads.discard)
        loop = self._background.loop
        timer: asyncio.TimerHandle | None = None
        if attempt.assigned.timeout_ms > 0:
            timer = loop.call_later(attempt.assigned.timeout_ms / 1000, self._timed_out, attempt)
        future.add_done_callback(
            lambda _: loop.call_soon_threadsafe(self._finished, attempt, future, timer)
        )

    def _finished(
        self, attempt: Attempt, future: Future[str], timer: asyncio.TimerHandle | None
    ) -> None:
        if timer is not None:
            timer.cancel()
        self._check_lease()
        if not self._is_running(attempt):
            return
        outcome = outcome_of(future)
        if "failure" in outcome:
            error = outcome["failure"].error
            logger.warning("%s failed: %s: %s", attempt, error.name, error.message)
        self._report(attempt.end(**outcome))

    def _timed_out(self, attempt: Attempt) -> None:
        if self._is_running(attempt):
            attempt.stop()
            message = f"the handler did not end within {attempt.assigned.timeout_ms} ms"
            self._report(attempt.end(failure=failure("timeout", message, timed_out=True)))

    def _is_running(self, attempt: Attempt) -> bool:
        return attempt.is_running and self._attempts.get(attempt.assigned.task_id) is attempt

    def _ended(self, endings: AttemptEndings) -> None:
        self._seen_index = max(self._seen_index, endings.index)
        for ending in endings.attempts:
            attempt = self._attempts.get(ending.task_id)
            if attempt is not None and attempt.assigned.fence == ending.fence:
                del self._attempts[ending.task_id]
                attempt.stop()
        self._changed.set()

    def _check_lease(self) -> None:
        """Without a lease nothing is this worker's own: its handlers are told to stop."""
        if self._lease.is_held:
            return
        running = [attempt for attempt in self._attempts.values() if attempt.is_running]
        if running:
            logger.warning("the lease has run out: %d tasks are told to stop", len(running))
        for attempt in running:
            self._hand_back(attempt, "the lease has run out")

    def _hand_back(self, attempt: Attempt, reason: str) -> None:
        attempt.stop()
        self._report(attempt.end(handed_back=reason))

    def _report(self, report: TaskReport) -> None:
        """Those of one turn of the loop travel together."""
        if not self._unsent:
            asyncio.get_running_loop().call_soon(self._send_unsent)
        self._unsent.append(report)
        self._changed.set()

    def _send_unsent(self) -> None:
        unsent, self._unsent = self._unsent, []
        self._send_reports(unsent)

    def _reports(self) -> list[TaskReport]:
        return [one.report for one in self._attempts.values() if one.report is not None]

    def _send_reports(self, reports: Iterable[TaskReport]) -> None:
        """Each is said until the log has it. Without a lease no result counts, and none is told."""
        is_held = self._lease.is_held
        told = [report for report in reports if is_held or report.HasField("handed_back")]
        if told:
            # What was said before the end: after it the mesh takes nothing more.
            self._say_words()
        for part in in_parts(told):
            self._stream.send(reports=TaskReports(reports=part))

    def _beat(self) -> None:
        self._stream.send(keepalive=WorkerKeepalive(sequence=self._lease.ask()))
        self._say_words()

    def _say_words(self) -> None:
        """Progress and log lines of the handlers."""
        if not self._stream.is_open:
            return
        progress, logs = [], []
        for id, attempt in self._attempts.items():
            key: dict[str, Any] = {"task_id": id, "fence": attempt.assigned.fence}
            current = attempt.current
            if current.percent is not None:
                progress.append(TaskProgress(**key, percent=current.percent))
                current.percent = None
            while current.lines:
                count = min(len(current.lines), LINES_OF_A_LOG)
                lines = [current.lines.popleft() for _ in range(count)]
                logs.append(TaskLog(**key, lines=lines))
        if progress:
            self._stream.send(progress=TaskProgresses(tasks=progress))
        for part in in_parts(logs):
            self._stream.send(logs=TaskLogs(tasks=part))


def in_parts(items: Iterable[T]) -> Iterator[list[T]]:
    """As many at a time as fit one message."""
    part: list[T] = []
    size = 0
    for item in items:
        size += item.ByteSize() + 8
        if part and size > MOST_MESSAGE_BYTES:
            yield part
            part, size = [], item.ByteSize()
        part.append(item)
    if part:
        yield part
