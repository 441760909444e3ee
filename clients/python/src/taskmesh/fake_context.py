"""Runs one task in a unit test, with given events and outcomes of children."""

import json
from collections import deque
from collections.abc import Coroutine, Iterator, Mapping, Sequence
from typing import Any, overload
from uuid import uuid4

from .client.app import Task
from .client.options import Submission
from .gen import task_pb2
from .gen import workflow_pb2 as pb
from .gen.steps_pb2 import StepWrite, Suspension
from .gen.task_service_pb2 import SubmitTaskRequest, SubmitTaskResponse
from .memory_mesh import DEFAULT_MAX_ATTEMPTS, MemoryMesh
from .progress import Progress
from .round_trip import untyped_json
from .steps.current_task import CurrentTask
from .steps.journal import has_outcome
from .steps.loop import run_in_new_loop
from .steps.mode import Mode, block_on
from .steps.names import numbered
from .steps.step_values import step_json, step_result
from .transport.forks import PerProcess
from .transport.mesh import Mesh
from .values import json_of, restore

TASK_ID = "test"


class Snoozed(Exception):
    """The task called `snooze`. Run it again with the same context to continue."""

    def __init__(self, seconds: float) -> None:
        super().__init__(f"the task is snoozed for {seconds} s")
        self.seconds = seconds


class FakeContext:
    """Runs a task without a mesh. Waits take no time, and the handler replays after every step.

    A program that breaks a rule of workflows raises TaskStoppedError.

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
        self._mesh = mesh = FakeMesh(children, descendants)
        self._max_attempts, self._submitted = max_attempts, list[Submission]()
        after = [mesh.add(f"dependency-{at}", one).id for at, one in enumerate(results, 1)]
        self._task = mesh._store(SubmitTaskRequest(id=TASK_ID, metadata=metadata, after=after))
        self._task.attempts = attempt
        for name, value in (steps or {}).items():
            fact = pb.Fact(type=pb.FACT_TYPE_COMPLETED, kind=pb.CALL_KIND_STEP, name=name)
            fact.is_inserted = True  # The handler need not have reached it.
            mesh.journal.append(fact, step_json(value, Any), 0)
        for name, value in (events or {}).items():
            mesh.unsent[name] = untyped_json(value, f"events.{name}")

    @property
    def steps(self) -> dict[str, Any]:
        """Stored results by name. Those that a return annotation restores are plain JSON."""
        prefixes = {pb.CALL_KIND_STEP: "", pb.CALL_KIND_INVOKE: "", pb.CALL_KIND_UNDO: "undo:"}
        return {
            prefixes[call.kind] + call.name: step_result(call.value, Any)
            for call in self._mesh.journal.calls.values()
            if call.kind in prefixes and call.status == pb.CALL_STATUS_COMPLETED
        }

    @property
    def sleeps(self) -> dict[str, float]:
        """Seconds by name."""
        return self._mesh.sleeps.copy()

    @property
    def progressed(self) -> list[Any]:
        """Every valid value of `progress`, in order. A replay repeats none."""
        return [
            percent if data is None else json.loads(data) for percent, data in self._mesh.progress
        ]

    @property
    def streamed(self) -> list[Any]:
        """Every chunk of `stream`, in order. A replay repeats none."""
        return [json.loads(item.chunk) for item in self._mesh._streams[TASK_ID]]

    @property
    def blocked(self) -> dict[str, float]:
        """The seconds of the latest `app.limits.block`, by name."""
        return self._mesh.blocked.copy()

    @property
    def submitted(self) -> list[Submission]:
        """The tasks that were submitted through the task's App. They do not run."""
        return list({one.id: one for one in self._submitted if one.id}.values())

    @overload
    def run[**P, R](
        self, task: Task[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    def run[**P, R](self, task: Task[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    def run(self, task: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Runs one attempt, and returns its result or raises its error. Steps stay stored.

        If the error would make the task dead, the undos of its steps run first.
        """
        if task.is_async:
            return run_in_new_loop(self._run(task, task.submission(*args, **kwargs), Mode.ASYNC))
        return block_on(self._run(task, task.submission(*args, **kwargs), Mode.BLOCKING))

    async def arun[**P, R](
        self, task: Task[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        result: R = await self._run(task, task.submission(*args, **kwargs), Mode.ASYNC)
        return result

    async def _run(self, task: Task[..., Any], call: Submission, mode: Mode) -> Any:
        app, stored = task.app, self._task
        stored.type, stored.data = task.name, app._encode(task.name, call.data)
        stored.queue = task.options.get("queue") or "default"
        declared = task.options.get("max_attempts") if task._step_defaults else None
        stored.max_attempts = self._max_attempts or declared or DEFAULT_MAX_ATTEMPTS
        self._mesh.journal.retry()
        saved = app._connection, app._client_chain
        app._connection = PerProcess(lambda: self._mesh)
        app._client_chain = app._client_chain.extended(self._record)
        try:
            text = await self._mesh._attempt(task, stored, mode)
        finally:
            app._connection, app._client_chain = saved
            self._mesh.close()
        return restore(json.loads(text), task._annotation("return"), "result")

    def _record(self, submission: Submission) -> Iterator[None]:
        self._submitted.append(submission)
        yield


class FakeMesh(MemoryMesh):
    """A submitted child has already finished, with the next of the given outcomes."""

    def __init__(self, children: Sequence[Any], descendants: Sequence[Any]) -> None:
        super().__init__()
        self.journal, self._outcomes = self._journals[TASK_ID], iter(children)
        self._descendants = [
            self.add(f"descendant-{n}", one) for n, one in enumerate(descendants, 1)
        ]
        self.unsent: dict[str, str] = {}
        self.sleeps: dict[str, float] = {}
        self.progress: deque[Progress] = deque()
        self._sent: set[str] = set()
        self._key_seed, self._independent = uuid4().hex, 0

    @property
    def mesh(self) -> Mesh:
        raise RuntimeError("FakeContext does not support this call; use the taskmesh_mesh fixture")

    def add(self, id: str, outcome: Any, request: SubmitTaskRequest | None = None) -> task_pb2.Task:
        stored = self._store(request or SubmitTaskRequest(id=id))
        if isinstance(outcome, Exception):
            stored.status = task_pb2.TASK_STATUS_DEAD
            stored.error.name, stored.error.message = type(outcome).__name__, str(outcome)
        else:
            stored.status, stored.result = (
                task_pb2.TASK_STATUS_COMPLETED,
                json_of(outcome, "result"),
            )
        return stored

    def validate(self, task: SubmitTaskRequest) -> None:
        """The mesh's rules would reject the readable IDs of this one."""

    async def submit(self, task: SubmitTaskRequest) -> SubmitTaskResponse:
        is_new = task.id not in self._tasks
        if not task.parent:
            self._independent += 1
            task.id = f"task-{task.idempotency_key or self._independent}"
        elif is_new:
            self.add(task.id, next(self._outcomes, None), task)
        return SubmitTaskResponse(created=is_new)

    async def record_step(self, step: StepWrite) -> None:
        await super().record_step(step)
        if step.fact.kind == pb.CALL_KIND_SLEEP and step.fact.type == pb.FACT_TYPE_STARTED:
            until_ms = max(0, step.fact.wake_at_ms - self._now_ms())
            self.sleeps[step.fact.name] = (step.fact.delay_ms or until_ms) / 1000

    def _next_run(self, task: Task[..., Any], stored: task_pb2.Task, replays: int) -> CurrentTask:
        """The event "message#2" arrives once "message" has, or once the wait for that is over."""
        for name in sorted(self.unsent, key=lambda one: (len(one), one)):
            event, _, number = name.rpartition("#")
            event, previous = (event, int(number) - 1) if number.isdecimal() else (name, 0)
            wait = self.journal.calls.get((pb.CALL_KIND_EVENT, numbered(event, previous)))
            if (
                not previous
                or numbered(event, previous) in self._sent
                or has_outcome(wait or pb.Call())
            ):
                self._sent.add(name)
                self.journal.add_event(event, self.unsent.pop(name), self._now_ms() - 1)
        current = super()._next_run(task, stored, replays)
        current._unsent_progress, current._worker_engine.run.key_seed = (
            self.progress,
            self._key_seed,
        )
        return current

    async def _resume(
        self, stored: task_pb2.Task, suspension: Suspension, is_hopeless: bool, mode: Mode
    ) -> None:
        if not suspension.HasField("known_events"):
            raise Snoozed(suspension.snooze_ms / 1000)
        await super()._resume(stored, suspension, is_hopeless, mode)

    def _related(self, id: str, descendants: bool) -> list[task_pb2.Task]:
        return super()._related(id, False) + (self._descendants if descendants else [])
