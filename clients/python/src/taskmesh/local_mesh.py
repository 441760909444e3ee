"""The eager and capture modes, in which submitted tasks stay in the process."""

import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any

from .client.app import FALLBACK, App, Task
from .client.finish_waits import FINISHED
from .client.options import apply_declarations
from .errors import RefusedError, TaskStoppedError
from .gen import task_pb2 as pb
from .gen.steps_pb2 import Suspension
from .gen.stream_service_pb2 import StreamPage, StreamPosition
from .gen.task_service_pb2 import SubmitTaskRequest, SubmitTaskResponse
from .gen.workflow_pb2 import CALL_KIND_CHILDREN, CALL_KIND_INVOKE
from .memory_mesh import MemoryMesh, has_failure
from .steps.current_task import parent_engine
from .steps.mode import Mode, block_on
from .steps.scope import setting
from .task_info import TaskInfo
from .times import now_ms
from .transport.forks import PerProcess
from .transport.mesh import Mesh
from .transport.writes import new_id
from .validation import DEFAULT_DATA_LIMIT_BYTES
from .values import json_of
from .worker.attempt import failure_of

#: Older tasks are forgotten, so that a long-running process does not grow.
MAX_TASKS = 10_000

#: The tasks that have died during the outermost call that runs tasks, with their errors.
_deaths: ContextVar[list[tuple[pb.Task, Exception]]] = ContextVar("taskmesh_deaths")


class LocalMesh(MemoryMesh):
    """Records submitted tasks, and runs them on the caller's thread.

    Delays, backoff, keys, queue limits and hard time limits do not apply.
    """

    is_local = True

    def __init__(self, app: App, *, is_eager: bool, propagate: bool = True) -> None:
        super().__init__()
        self._app, self._is_eager, self._propagate = app, is_eager, propagate
        self._unstarted: dict[str, pb.Task] = {}
        self._lock = threading.Lock()

    @property
    def tasks(self) -> list[TaskInfo]:
        """The submitted tasks, oldest first."""
        with self._lock:
            return [TaskInfo.of(task) for task in self._tasks.values()]

    def run_all(self) -> None:
        """Runs the tasks that have not started, including those that they submit."""
        while ids := list(self._unstarted):
            block_on(self._run(ids, Mode.BLOCKING))

    async def arun_all(self) -> None:
        while ids := list(self._unstarted):
            await self._run(ids, Mode.ASYNC)

    @property
    def mesh(self) -> Mesh:
        raise RuntimeError(
            "this call needs a mesh, but the app is in the eager or capture mode; "
            "in a test, use the taskmesh_mesh fixture or TemporaryMesh"
        )

    async def _read_data_limit(self) -> int:
        return DEFAULT_DATA_LIMIT_BYTES

    def after_submitting(self, ids: Iterable[str]) -> None:
        if self._is_eager:
            block_on(self._run(ids, Mode.BLOCKING))

    async def aafter_submitting(self, ids: Iterable[str]) -> None:
        if self._is_eager:
            work, engine = self._run(ids, Mode.ASYNC), parent_engine(self)
            await (engine.in_order(work) if engine else work)

    async def run_invoked(self, id: str, is_async: bool) -> None:
        with setting(_deaths, []):
            await self._run([id], Mode.ASYNC if is_async else Mode.BLOCKING)

    async def submit(self, task: SubmitTaskRequest) -> SubmitTaskResponse:
        task.id = task.id or new_id()
        with self._lock:
            if task.parent and task.id in self._tasks:
                return SubmitTaskResponse()
            stored = self._unstarted[task.id] = self._store(task)
            if task.delay_ms:
                stored.run_at_ms = stored.created_at_ms + task.delay_ms
            if len(self._tasks) > MAX_TASKS:
                oldest = next(iter(self._tasks))
                tables = self._tasks, self._unstarted, self._journals, self._children, self._streams
                for table in tables:
                    table.pop(oldest, None)
        return SubmitTaskResponse(created=True)

    async def submit_atomic(self, tasks: Sequence[SubmitTaskRequest]) -> list[SubmitTaskResponse]:
        return [await self.submit(task) for task in tasks]

    async def get_task(self, id: str, wait: float, min_index: int, linearizable: bool) -> pb.Task:
        stored: pb.Task = await super().get_task(id, wait, min_index, linearizable)
        if wait > 0 and stored.status not in FINISHED:
            raise RefusedError(
                "not_run",
                f"task {id} ({stored.type}) was captured and has no result; "
                "call run_all() on the capture, or use the eager mode",
            )
        return stored

    async def read_stream(self, position: StreamPosition, is_idle: bool) -> StreamPage:
        """It has the chunks, and the statuses with which attempts start and tasks finish."""
        tasks = [await self.get_task(position.id, 1, 0, False)]
        tasks += self._related(position.id, True) if position.descendants else []
        items = [one for task in tasks for one in self._streams[task.id]]
        later = (one for one in items if one.cursor > position.after)
        return StreamPage(items=sorted(later, key=lambda one: one.cursor), ended=True)

    async def _run(self, ids: Iterable[str], mode: Mode) -> None:
        """A task that dies keeps no other from running. Only the outermost call raises its error."""
        is_outermost = (deaths := _deaths.get(None)) is None
        with setting(_deaths, deaths := [] if deaths is None else deaths):
            for stored in filter(None, map(self._take, ids)):
                if (task := self._handler(stored)).is_async == (mode is Mode.ASYNC):
                    await self._run_task(task, stored, mode)
                elif task.is_async:
                    self._app._run_blocking(partial(self._run_task, task, stored, Mode.ASYNC))
                else:
                    work = self._run_task(task, stored, Mode.BLOCKING)
                    await self._app._run_in_thread(partial(block_on, work))
        for stored, error in deaths if is_outermost and self._propagate else ():
            if not self._is_awaited(stored):
                raise error

    def _is_awaited(self, stored: pb.Task) -> bool:
        """Whether its parent has received its failure."""
        calls = self._journals[stored.parent].calls.values() if stored.parent else ()
        return any(
            one.kind == CALL_KIND_CHILDREN
            or (one.kind == CALL_KIND_INVOKE and one.child_id == stored.id)
            for one in calls
        )

    async def _resume(
        self, stored: pb.Task, suspension: Suspension, is_hopeless: bool, mode: Mode
    ) -> None:
        while suspension.children or suspension.child_ids:
            family = self._related(stored.id, suspension.descendants)
            ids = [one.id for one in family if one.id in self._unstarted]
            if not ids or (suspension.fail_fast and has_failure(family)):
                break
            await self._run(ids[:1] if suspension.fail_fast else ids, mode)
        await super()._resume(stored, suspension, is_hopeless, mode)

    def _take(self, id: str) -> pb.Task | None:
        """Returns the task, unless it has started or a dependency has cancelled it."""
        with self._lock:
            stored = self._unstarted.pop(id, None)
            if stored is None or stored.on_dependency_failure == pb.ON_DEPENDENCY_FAILURE_RUN:
                return stored
            statuses = {self._tasks[one].status for one in stored.after if one in self._tasks}
            if statuses.isdisjoint((pb.TASK_STATUS_DEAD, pb.TASK_STATUS_CANCELLED)):
                return stored
            self._finish(stored, pb.TASK_STATUS_CANCELLED)
            return None

    def _finish(self, stored: pb.Task, status: pb.TaskStatus) -> None:
        stored.status, stored.finished_at_ms = status, now_ms()
        self._add_item(stored, status=status)
        for child in self._related(stored.id, False) if status != pb.TASK_STATUS_COMPLETED else ():
            if child.on_parent_failure and child.id in self._unstarted:
                del self._unstarted[child.id]
                child.error.name = "ParentFailed"
                self._finish(child, pb.TASK_STATUS_CANCELLED)

    async def _submit_alert(self, dead: pb.Task, mode: Mode) -> None:
        data = {"id": dead.id, "type": dead.type, "queue": dead.queue}
        key, error = (
            dead.concurrency_key or None,
            {"name": dead.error.name, "message": dead.error.message},
        )
        text = json_of({**data, "concurrencyKey": key, "error": error})
        alert = SubmitTaskRequest(type=dead.on_dead, data=text)
        apply_declarations(alert, self._app._defaults_of)
        alert.ClearField("on_dead")
        await self.submit(alert)
        if self._is_eager:
            await self._run([alert.id], mode)

    def _handler(self, stored: pb.Task) -> Task[..., Any]:
        if stored.type not in self._app.tasks and FALLBACK not in self._app.tasks:
            raise RefusedError(
                "unknown_type", f"task {stored.type!r} is not declared; import its module"
            )
        return self._app._handler(stored.type)

    async def _run_task(self, task: Task[..., Any], stored: pb.Task, mode: Mode) -> None:
        while stored.status not in FINISHED:
            stored.attempts += 1
            stored.status, stored.started_at_ms = pb.TASK_STATUS_RUNNING, now_ms()
            record = stored.history.add(attempt=stored.attempts, started_at_ms=stored.started_at_ms)
            self._add_item(stored, status=stored.status)
            try:
                stored.result = await self._attempt(task, stored, mode)
            except Exception as error:
                stored.error.CopyFrom(failure_of(error).error)
                record.outcome = pb.ATTEMPT_OUTCOME_FAILED
                record.error, record.stack = stored.error.message, stored.error.stack
                if stored.status != pb.TASK_STATUS_FAILED:
                    stored.status = pb.TASK_STATUS_DEAD
                    stored.stopped = isinstance(error, TaskStoppedError)
                    _deaths.get().append((stored, error))
            else:
                stored.ClearField("error")
                stored.status = pb.TASK_STATUS_COMPLETED
                record.outcome = pb.ATTEMPT_OUTCOME_COMPLETED
            record.finished_at_ms = now_ms()
        self._finish(stored, stored.status)
        if stored.status == pb.TASK_STATUS_DEAD and stored.on_dead:
            await self._submit_alert(stored, mode)


def eager(app: App, *, propagate: bool = True) -> AbstractContextManager[LocalMesh]:
    """Within the block, submitting a task runs it, with its retries, before returning.

    :param propagate: whether the submission raises the exception of a task that becomes dead
    """
    return _using(app, LocalMesh(app, is_eager=True, propagate=propagate))


def capture(app: App, *, propagate: bool = True) -> AbstractContextManager[LocalMesh]:
    """Within the block, submitted tasks are recorded in `tasks`, and wait for `run_all`.

    :param propagate: whether `run_all` raises the exception of a task that becomes dead
    """
    return _using(app, LocalMesh(app, is_eager=False, propagate=propagate))


@contextmanager
def _using(app: App, mesh: LocalMesh) -> Iterator[LocalMesh]:
    saved, app._connection = app._connection, PerProcess(lambda: mesh)
    try:
        yield mesh
    finally:
        app._connection = saved
        mesh.close()
