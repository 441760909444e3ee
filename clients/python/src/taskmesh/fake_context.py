"""Runs a task in a unit test. The worker's own code replays it, against a mesh in memory."""

from __future__ import annotations

import asyncio
import copy
import json
import warnings
from collections import deque
from collections.abc import Coroutine, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, ParamSpec, TypeVar, overload
from uuid import uuid4

from .client.app import Task
from .client.options import Submission
from .errors import RefusedError, ReplayDivergedError
from .gen import steps_pb2 as pb
from .gen.external_worker_service_pb2 import TaskToRun
from .gen.task_family_pb2 import (
    TASK_RELATION_DEPENDENCIES,
    TASK_RELATION_DESCENDANTS,
    ListTaskResultsRequest,
    ListTaskResultsResponse,
    RelatedResult,
)
from .gen.task_service_pb2 import (
    GetTaskRequest,
    GetTaskResponse,
    SubmitTaskRequest,
    SubmitTaskResponse,
)
from .round_trip import untyped_json
from .steps.current_task import CurrentTask
from .steps.progress import Progress
from .steps.step_log import NOTICE_PREFIX, RESERVED_PREFIX, REVISIT_PREFIX, TIMER_PREFIX
from .steps.step_values import step_json, step_result
from .steps.workflow.notices import MESSAGES
from .steps.workflow.undo_record import (
    CONTINUED_PREFIX,
    ROLLBACK_PREFIX,
    ROLLED_BACK_PREFIX,
    UNDOABLE_PREFIX,
)
from .times import now_ms
from .transport.channel import Channels
from .transport.connection import Connection
from .transport.forks import PerProcess
from .transport.mesh import Mesh
from .transport.node import Method
from .values import json_of, restore
from .worker.attempt import call_coroutine, call_function, current_task_of, start_run

P = ParamSpec("P")
R = TypeVar("R")

TASK_ID = "test"
DEFAULT_MAX_ATTEMPTS = 3
#: Ends a loop that sends reminders until an event arrives.
MAX_WAKES_WITHOUT_EVENT = 100


class Snoozed(Exception):
    """The task called `snooze`. Run it again with the same context to continue."""

    def __init__(self, seconds: float) -> None:
        super().__init__(f"the task is snoozed for {seconds} s")
        self.seconds = seconds


class FakeContext:
    """Runs a task without a mesh. Waits take no time, and the handler replays after each.

    :param events: values by name. A wait for any other event times out, or fails the test
    :param steps: results of steps that have already run, by name
    :param children: a result or an exception for each child, in order. Default: None for each
    :param descendants: the same for further descendants, which follow the children
    :param results: the same for the task's dependencies
    :param max_attempts: default: 3, or what a workflow declares
    """

    def __init__(
        self,
        *,
        events: Mapping[str, Any] | None = None,
        steps: Mapping[str, Any] | None = None,
        children: Sequence[Any] = (),
        descendants: Sequence[Any] = (),
        results: Sequence[Any] = (),
        attempt: int = 1,
        max_attempts: int | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> None:
        self._mesh = MemoryMesh(children, results, descendants)
        self._max_attempts, self._key_seed = max_attempts, uuid4().hex
        self._submitted: list[Submission] = []
        self._progress: deque[Progress] = deque()
        #: The error that has started the active rollback.
        self._rollback_cause: Exception | None = None
        self._assigned = TaskToRun(
            task_id=TASK_ID,
            queue="default",
            priority=5,
            attempt=attempt,
            metadata=metadata,
            after=[one.id for one in self._mesh.dependencies],
            resumed=True,
            created_at_ms=now_ms(),
        )
        for name, value in (steps or {}).items():
            self._mesh.add(pb.STEP_KIND_RUN, name, step_json(name, value, Any))
        for name, value in (events or {}).items():
            self._mesh.add(pb.STEP_KIND_EVENT, name, untyped_json(value, f"events.{name}"))

    @property
    def steps(self) -> dict[str, Any]:
        """Stored results by name. Those that a return annotation restores are plain JSON."""
        return {
            name: step_result(name, step.value, Any)
            for (kind, name), step in self._mesh.steps.items()
            if kind == pb.STEP_KIND_RUN and not name.startswith(RESERVED_PREFIX)
        }

    @property
    def sleeps(self) -> dict[str, float]:
        """Seconds by name."""
        return {
            name: (step.wake_at_ms - step.started_at_ms) / 1000
            for (kind, name), step in self._mesh.steps.items()
            if kind == pb.STEP_KIND_SLEEP and not name.startswith((TIMER_PREFIX, REVISIT_PREFIX))
        }

    @property
    def notices(self) -> list[tuple[str, str]]:
        """The kind and subject of each notice that a mesh would report as `unsafe-replay`."""
        names = (name for _, name in self._mesh.steps if name.startswith(NOTICE_PREFIX))
        parts = (name.removeprefix(NOTICE_PREFIX).partition(":") for name in names)
        return [(kind, subject) for kind, _, subject in parts]

    @property
    def progressed(self) -> list[Any]:
        """Every valid value of `progress`, in order, including those of replays."""
        return [percent if data is None else json.loads(data) for percent, data in self._progress]

    @property
    def submitted(self) -> list[Submission]:
        """The tasks that were submitted through the task's App. They do not run."""
        return list({one.id: one for one in self._submitted if one.id}.values())

    @overload
    def run(
        self, task: Task[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    def run(self, task: Task[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    def run(self, task: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Runs one attempt, and returns its result or raises its error. Steps stay stored.

        If the error would make the task dead, the undos of its steps run first.
        """
        if task.is_async:
            return asyncio.run(self.arun(task, *args, **kwargs))
        with self._connected(task, task.submission(*args, **kwargs)):
            while True:
                with self._next_run(task) as current:
                    return _restored(task, call_function(task, current))

    async def arun(
        self, task: Task[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        with self._connected(task, task.submission(*args, **kwargs)):
            while True:
                with self._next_run(task) as current:
                    # A suspension cancels the handler's task, which must not be the test's.
                    text = await asyncio.create_task(call_coroutine(task, current))
                    result: R = _restored(task, text)
                    return result

    @contextmanager
    def _connected(self, task: Task[..., Any], call: Submission) -> Iterator[None]:
        app = task.app
        self._assigned.type, self._assigned.data = task.name, app._encode(task.name, call.data)
        self._assigned.queue = task.options.get("queue") or "default"
        declared = task.options.get("max_attempts") if task._step_defaults else None
        self._assigned.max_attempts = self._max_attempts or declared or DEFAULT_MAX_ATTEMPTS
        if self._rollback_cause:
            self._mesh.mark(CONTINUED_PREFIX, self._assigned.fence)
        known = len(self.notices)
        saved = app._connection, app._client_chain
        app._connection = PerProcess(lambda: self._mesh)
        app._client_chain = app._client_chain.extended(self._record)
        try:
            yield
        finally:
            app._connection, app._client_chain = saved
            self._mesh.close()
            for kind, subject in self.notices[known:]:
                if kind in MESSAGES:
                    message = f"unsafe-replay: {MESSAGES[kind].format(subject)}"
                    warnings.warn(message, RuntimeWarning, stacklevel=4)

    def _record(self, submission: Submission) -> Iterator[None]:
        self._submitted.append(submission)
        yield

    @contextmanager
    def _next_run(self, task: Task[..., Any]) -> Iterator[CurrentTask]:
        self._assigned.fence += 1
        assigned = copy.copy(self._assigned)
        if self._rollback_cause:
            assigned.attempt = 1
        current = current_task_of(assigned)
        current._unsent_progress, current._key_seed = self._progress, self._key_seed
        run = start_run(task, assigned, current)
        run.skips_backoff = True
        try:
            yield current
        except asyncio.CancelledError:
            if run.suspension is None:
                raise
        except Exception as error:
            is_final = not (current.will_retry(error) or isinstance(error, ReplayDivergedError))
            if self._rollback_cause or not is_final or not self._mesh.has_undos:
                raise
            self._rollback_cause = error
            self._mesh.mark(ROLLBACK_PREFIX, self._assigned.fence)
        if run.suspension is not None and run.suspension.rolled_back and self._rollback_cause:
            cause, self._rollback_cause = self._rollback_cause, None
            self._mesh.mark(ROLLED_BACK_PREFIX, self._assigned.fence)
            raise cause
        if run.suspension is not None and (
            run.is_snoozed or not run.suspension.HasField("snooze_ms")
        ):
            self._mesh.resume(run.suspension)


def _restored(task: Task[..., Any], text: str) -> Any:
    return restore(json.loads(text), task._annotation("return"), "result")


class MemoryMesh(Connection):
    def __init__(
        self, children: Sequence[Any], dependencies: Sequence[Any], descendants: Sequence[Any] = ()
    ) -> None:
        super().__init__(["memory"], Channels(), timeout=60)
        self.steps: dict[tuple[int, str], pb.Step] = {}
        self.dependencies = [
            _related(f"dependency-{number}", "", one) for number, one in enumerate(dependencies, 1)
        ]
        self._descendants = [
            _related(f"descendant-{number}", "", one) for number, one in enumerate(descendants, 1)
        ]
        self._outcomes = iter(children)
        self._children: dict[str, RelatedResult] = {}
        self._child_data: dict[str, str] = {}
        self._independent = self._now_ms = self._wakes_without_event = 0

    @property
    def mesh(self) -> Mesh:
        raise RuntimeError("FakeContext does not support this call; use the taskmesh_mesh fixture")

    def add(self, kind: pb.StepKind, name: str, value: str) -> pb.Step:
        step = pb.Step(kind=kind, name=name, value=value, status=pb.STEP_STATUS_COMPLETED)
        return self.steps.setdefault((kind, name), step)

    @property
    def has_undos(self) -> bool:
        return any(name.startswith(UNDOABLE_PREFIX) for _, name in self.steps)

    def mark(self, prefix: str, index: int) -> None:
        """Adds one of the mesh's own markers."""
        self.add(pb.STEP_KIND_RUN, f"{prefix}{index}", "").fence = index

    def resume(self, suspension: pb.Suspension) -> None:
        """Advances the clock to the end of the earliest wait."""
        if suspension.HasField("snooze_ms"):
            raise Snoozed(suspension.snooze_ms / 1000)
        waits = [self.steps[pb.STEP_KIND_SLEEP, name] for name in suspension.sleeps]
        waits += [self.steps[pb.STEP_KIND_EVENT, name] for name in suspension.events]
        timed = [wait for wait in waits if wait.HasField("wake_at_ms")]
        missing = [wait.name for wait in waits if not wait.HasField("wake_at_ms")]
        revisits = [wait for wait in timed if wait.name.startswith(REVISIT_PREFIX)]
        # Each revisit takes real time, so a test gets only the immediate one.
        timed = [wait for wait in timed if wait not in revisits or wait.wake_at_ms <= self._now_ms]
        self._wakes_without_event = self._wakes_without_event + 1 if missing else 0
        if not timed or self._wakes_without_event > MAX_WAKES_WITHOUT_EVENT:
            raise AssertionError(
                f"the task would wait forever for event {missing[0]!r}; "
                "add it to FakeContext(events=...)"
            )
        first = min(timed, key=lambda wait: wait.wake_at_ms)
        self._now_ms = first.finished_at_ms = max(self._now_ms, first.wake_at_ms)
        is_sleep = first.kind == pb.STEP_KIND_SLEEP
        first.status = pb.STEP_STATUS_COMPLETED if is_sleep else pb.STEP_STATUS_TIMED_OUT

    def validate(self, task: SubmitTaskRequest) -> None:
        """The mesh's rules would reject the readable IDs of this one."""

    async def record_step(self, step: pb.StepWrite) -> None:
        kind = pb.STEP_KIND_RUN if step.kind == pb.STEP_KIND_UNDOABLE else step.kind
        if (kind, step.name) in self.steps:
            return
        stored = self.add(kind, step.name, step.value)
        stored.fence, stored.started_at_ms = step.fence, self._now_ms
        if kind == pb.STEP_KIND_RUN:
            stored.started_at_ms -= step.duration_ms
            stored.finished_at_ms = self._now_ms
        else:
            stored.status = pb.STEP_STATUS_WAITING
            if step.HasField("duration_ms"):
                stored.wake_at_ms = self._now_ms + step.duration_ms

    async def send_event(self, request: pb.SendEventRequest) -> bool:
        if not request.name.startswith(RESERVED_PREFIX):
            return await super().send_event(request)
        event = self.add(pb.STEP_KIND_EVENT, request.name, request.value)
        event.status, event.value = pb.STEP_STATUS_COMPLETED, request.value
        return True

    async def submit(self, task: SubmitTaskRequest) -> SubmitTaskResponse:
        is_new = task.id not in self._children
        if not task.parent:
            self._independent += 1
            task.id = f"task-{task.idempotency_key or self._independent}"
        elif is_new:
            self._children[task.id] = _related(task.id, task.type, next(self._outcomes, None))
            self._child_data[task.id] = task.data
        return SubmitTaskResponse(created=is_new)

    async def get_task(self, id: str, wait: float, min_index: int, linearizable: bool) -> Any:
        return (await self.read(lambda node: node.tasks.GetTask, GetTaskRequest(id=id))).task

    async def read(self, method: Method, request: Any) -> Any:
        if isinstance(request, pb.ListTaskStepsRequest):
            if request.id != TASK_ID:
                return pb.ListTaskStepsResponse()
            return pb.ListTaskStepsResponse(steps=self.steps.values())
        if isinstance(request, GetTaskRequest):
            if request.id == TASK_ID:
                return GetTaskResponse(task={"id": TASK_ID, "started_at_ms": self._now_ms})
            if request.id not in self._children:
                raise RefusedError("not_found", f"task {request.id} does not exist")
            child = {field.name: value for field, value in self._children[request.id].ListFields()}
            return GetTaskResponse(
                task={**child, "parent": TASK_ID, "data": self._child_data[request.id]}
            )
        if not isinstance(request, ListTaskResultsRequest):
            return await super().read(method, request)
        if request.relation == TASK_RELATION_DEPENDENCIES:
            return ListTaskResultsResponse(results=self.dependencies)
        page = ListTaskResultsResponse(results=self._children.values())
        if request.relation == TASK_RELATION_DESCENDANTS:
            page.results.extend(self._descendants)
        counts = page.children
        counts.total = len(page.results)
        counts.dead = sum(child.HasField("error") for child in page.results)
        counts.completed = counts.total - counts.dead
        return page


def _related(id: str, task_type: str, outcome: Any) -> RelatedResult:
    if isinstance(outcome, Exception):
        error = {"name": type(outcome).__name__, "message": str(outcome)}
        return RelatedResult(id=id, type=task_type, status="TASK_STATUS_DEAD", error=error)
    result = json_of(outcome, "result")
    return RelatedResult(id=id, type=task_type, status="TASK_STATUS_COMPLETED", result=result)
