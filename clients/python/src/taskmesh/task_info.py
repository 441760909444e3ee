"""The fields of a task, as in the HTTP API but with Python types for times."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Literal, cast
from uuid import UUID

from .gen import steps_pb2, task_pb2, workflow_pb2
from .gen.task_service_pb2 import SubmitTaskRequest
from .times import Duration

Status = Literal["scheduled", "pending", "running", "completed", "failed", "dead", "cancelled"]
WaitReason = Literal["delay", "retry", "sleep", "event", "children", "dependencies"]

Key = str | int | UUID

OUTCOMES: dict[int, str] = {
    number: name.removeprefix("ATTEMPT_OUTCOME_").lower()
    for name, number in task_pb2.AttemptOutcome.items()
    if number != task_pb2.ATTEMPT_OUTCOME_UNSPECIFIED
}

UNDOS: dict[int, Literal["function", "none", "final"]] = {
    workflow_pb2.REVERSAL_UNDO: "function",
    workflow_pb2.REVERSAL_NONE: "none",
    workflow_pb2.REVERSAL_FINAL: "final",
}

KeyScope = Literal["type", "queue", "mesh"]


def key_scope_of(task: task_pb2.Task | task_pb2.TaskDefinition) -> KeyScope | None:
    if task.HasField("key_scope"):
        return "queue" if task.key_scope == task_pb2.KEY_SCOPE_QUEUE else "type"
    return "mesh" if task.unique_key or task.idempotency_key else None


RELATIONS: dict[int, Literal["cause", "context", "member"]] = {
    task_pb2.ERROR_RELATION_CONTEXT: "context",
    task_pb2.ERROR_RELATION_MEMBER: "member",
}


@dataclass(frozen=True)
class Backoff:
    """Delays between attempts."""

    #: The initial delay.
    delay: Duration
    type: Literal["exponential", "fixed"] = "exponential"
    #: The maximum delay; 0 uses the mesh's default.
    max: Duration = 0
    #: Fraction of the delay that is added at random, 0 to 1.
    jitter: float = 0


@dataclass(frozen=True)
class Debounce:
    """Merges the submissions with the same queue, type and key into one task, until it starts."""

    key: Key
    #: The task starts this long after the latest submission.
    delay: Duration
    #: It is postponed no further than this from its first submission.
    max_delay: Duration | None = None

    @classmethod
    def of(cls, rule: task_pb2.Debounce) -> Debounce:
        return cls(rule.key, rule.delay_ms / 1000, optional_seconds(rule, "max_delay_ms"))


@dataclass(frozen=True)
class Retention:
    """How long a finished task is kept. None uses the setting of its queue, or else of the mesh."""

    completed: Duration | None = None
    #: Also applies if the task is cancelled.
    dead: Duration | None = None

    @classmethod
    def of(cls, rule: task_pb2.TaskRetention) -> Retention:
        return cls(optional_seconds(rule, "completed_ms"), optional_seconds(rule, "dead_ms"))


@dataclass(frozen=True)
class AttemptInfo:
    """A finished attempt."""

    attempt: int
    worker_id: str | None
    fence: int
    started_at: datetime | None
    finished_at: datetime
    #: completed, failed, timed_out, lost, handed_back, cancelled, lapsed, suspended or unknown.
    outcome: str
    error: str | None
    stack: str | None

    @classmethod
    def of(cls, record: task_pb2.AttemptRecord) -> AttemptInfo:
        return cls(
            attempt=record.attempt,
            worker_id=record.worker_id or None,
            fence=record.fence,
            started_at=time_of(record.started_at_ms) if record.started_at_ms else None,
            finished_at=time_of(record.finished_at_ms),
            outcome=OUTCOMES.get(record.outcome, "unknown"),
            error=record.error or None,
            stack=record.stack or None,
        )


@dataclass(frozen=True)
class ErrorCause:
    """An error that a task's error wraps."""

    #: `__cause__`, `__context__`, or a member of an exception group.
    relation: Literal["cause", "context", "member"]
    #: 1 if the task's error wraps it directly.
    depth: int
    name: str
    message: str
    code: str | None

    @classmethod
    def of(cls, cause: task_pb2.ErrorCause) -> ErrorCause:
        relation = RELATIONS.get(cause.relation, "cause")
        return cls(relation, cause.depth, cause.name, cause.message, cause.code or None)


@dataclass(frozen=True)
class ChildCounts:
    """A task's direct children. Those not completed, dead or cancelled are unfinished."""

    total: int
    completed: int
    dead: int
    cancelled: int

    @staticmethod
    def of(counts: task_pb2.ChildCounts) -> ChildCounts:
        return ChildCounts(counts.total, counts.completed, counts.dead, counts.cancelled)


@dataclass(frozen=True)
class SuspensionInfo:
    """What a suspended task waits for. It resumes when any of these is over."""

    sleeps: tuple[str, ...]
    events: tuple[str, ...]
    children: bool
    #: None if the task can wait indefinitely.
    wake_at: datetime | None
    #: With `children`: whether it waits for all their descendants too.
    descendants: bool = False
    #: The steps that wait for their next try.
    retries: tuple[str, ...] = ()

    @classmethod
    def of(cls, waits: task_pb2.TaskSuspension) -> SuspensionInfo:
        wake_at = time_of(waits.wake_at_ms) if waits.HasField("wake_at_ms") else None
        return cls(
            tuple(waits.sleeps),
            tuple(waits.events),
            waits.children,
            wake_at,
            waits.descendants,
            tuple(waits.retries),
        )


@dataclass(frozen=True)
class StepFailure:
    """A failed try of a step."""

    name: str
    error: str
    attempt: int
    started_at: datetime
    finished_at: datetime

    @classmethod
    def of(cls, failure: steps_pb2.StepFailure) -> StepFailure:
        times = time_of(failure.started_at_ms), time_of(failure.finished_at_ms)
        return cls(failure.name, failure.error, failure.attempt, *times)


@dataclass(frozen=True)
class StepInfo:
    """A recorded step, sleep or event."""

    name: str
    #: run, sleep or event.
    kind: str
    #: waiting, started, completed, failed, timed_out or undone.
    status: str
    value: Any
    #: None for an event that arrived before the task waited for it.
    attempt: int | None
    fence: int | None
    started_at: datetime
    finished_at: datetime | None
    #: When the sleep ends or the wait times out.
    wake_at: datetime | None
    #: What a rollback does with it. None if it has declared nothing.
    undo: Literal["function", "none", "final"] | None = None
    #: Set if a try has recorded it.
    idempotency_key: str | None = None

    @classmethod
    def of(cls, step: steps_pb2.Step) -> StepInfo:
        return cls(
            name=step.name,
            undo=UNDOS.get(step.reversal),
            idempotency_key=step.idempotency_key or None,
            kind=steps_pb2.StepKind.Name(step.kind).removeprefix("STEP_KIND_").lower(),
            status=steps_pb2.StepStatus.Name(step.status).removeprefix("STEP_STATUS_").lower(),
            value=json.loads(step.value or "null"),
            attempt=step.attempt or None,
            fence=step.fence or None,
            started_at=time_of(step.started_at_ms),
            finished_at=time_of(step.finished_at_ms) if step.HasField("finished_at_ms") else None,
            wake_at=time_of(step.wake_at_ms) if step.HasField("wake_at_ms") else None,
        )


@dataclass(frozen=True)
class JobInfo:
    """A BullMQ or Celery job, as its framework shows it."""

    framework: str
    id: str
    name: str
    #: Without the envelope. For Celery: `args` and `kwargs`.
    data: Any = field(hash=False)

    @classmethod
    def of(cls, job: task_pb2.Job) -> JobInfo:
        return cls(job.framework, job.id, job.name, json.loads(job.data))


@dataclass(frozen=True)
class RollbackInfo:
    """The undoing of a workflow's steps after it failed or was cancelled."""

    #: `failed` means that the task died before all undos had run.
    state: Literal["active", "failed", "finished"]
    #: The task's status once the rollback has finished: `dead` or `cancelled`.
    status: Status
    #: Attempts with a higher fence belong to the rollback.
    fence: int

    @classmethod
    def of(cls, rollback: task_pb2.TaskRollback) -> RollbackInfo:
        return cls(cast(Any, rollback.state), status_of(rollback.status), rollback.fence)


@dataclass(frozen=True)
class TaskInfo:
    """A snapshot of a task."""

    id: str
    type: str
    data: Any
    queue: str
    status: Status
    #: Number of attempts started.
    attempts: int
    #: 0 to 100, as reported by the handler.
    progress: float | None
    result: Any
    #: The error of the last attempt.
    error: str | None
    #: The current or most recent worker.
    worker_id: str | None
    created_at: datetime
    finished_at: datetime | None
    #: Whether `data`, `result` and `metadata` are redacted because the caller may not read them.
    payload_hidden: bool = False
    #: 9 runs first.
    priority: int = 5
    max_attempts: int = 3
    run_at: datetime | None = None
    started_at: datetime | None = None
    #: Fencing token of the running or last attempt.
    fence: int | None = None
    #: The last 20 finished attempts, oldest first.
    history: tuple[AttemptInfo, ...] = ()
    backoff: Backoff | None = None
    #: Time limit per attempt, in seconds.
    timeout: float | None = None
    requires: tuple[str, ...] = ()
    idempotency_key: str | None = None
    #: The schedule that submitted the task.
    schedule: str | None = None
    #: The task whose handler submitted this one.
    parent: str | None = None
    metadata: Mapping[str, str] = field(default_factory=dict, hash=False)
    deadline_at: datetime | None = None
    unique_key: str | None = None
    after: tuple[str, ...] = ()
    on_dependency_failure: Literal["cancel", "run"] | None = None
    #: Unfinished tasks in `after`.
    waits_for: tuple[str, ...] = ()
    concurrency_key: str | None = None
    suspension: SuspensionInfo | None = None
    children: ChildCounts | None = None
    #: The code of `error`, such as ECONNREFUSED.
    error_code: str | None = None
    #: The errors that `error` wraps, depth first.
    error_causes: tuple[ErrorCause, ...] = ()
    #: None if its keys are shared by the whole mesh.
    key_scope: KeyScope | None = None
    debounce: Debounce | None = None
    retention: Retention | None = None
    #: The latest progress, if it is not a number from 0 to 100.
    progress_data: Any = field(default=None, hash=False)
    #: The ID of the BullMQ or Celery job.
    external_id: str | None = None
    job: JobInfo | None = None
    #: Why the task is scheduled.
    waiting_for: WaitReason | None = None
    #: Set from the start of a rollback until a retry runs the task forward again.
    rollback: RollbackInfo | None = None
    #: Whether a list has replaced large `data` or a large `result` with "(omitted)".
    values_omitted: bool = False
    #: Whether it is dead because its workflow cannot safely continue. `error` has the remedy.
    stopped: bool = False
    #: The amounts that each start takes from named limits.
    uses: Mapping[str, int] = field(default_factory=dict, hash=False)
    #: The type of the task that is submitted when this one dies.
    on_dead: str | None = None
    #: Set if it is cancelled when its parent dies or is cancelled.
    on_parent_failure: Literal["cancel"] | None = None

    @classmethod
    def of(cls, task: task_pb2.Task) -> TaskInfo:
        runs_anyway = task.on_dependency_failure == task_pb2.ON_DEPENDENCY_FAILURE_RUN
        return cls(
            id=task.id,
            type=task.type,
            data=json.loads(task.data or "null"),
            queue=task.queue,
            status=status_of(task.status),
            attempts=task.attempts,
            progress=task.progress if task.HasField("progress") else None,
            progress_data=json.loads(task.progress_data or "null"),
            result=json.loads(task.result or "null"),
            error=f"{task.error.name}: {task.error.message}" if task.HasField("error") else None,
            worker_id=task.worker_id or None,
            created_at=time_of(task.created_at_ms),
            finished_at=time_of(task.finished_at_ms) if task.HasField("finished_at_ms") else None,
            payload_hidden=task.payload_hidden,
            values_omitted=task.values_omitted,
            stopped=task.stopped,
            uses=uses_of(task),
            on_dead=task.on_dead or None,
            on_parent_failure="cancel" if task.on_parent_failure else None,
            priority=task.priority,
            max_attempts=task.max_attempts,
            run_at=time_of(task.run_at_ms),
            started_at=time_of(task.started_at_ms) if task.HasField("started_at_ms") else None,
            fence=task.fence or None,
            history=tuple(map(AttemptInfo.of, task.history)),
            backoff=backoff_of(task.backoff) if task.HasField("backoff") else None,
            timeout=task.timeout_ms / 1000 or None,
            requires=tuple(task.requires),
            idempotency_key=task.idempotency_key or None,
            schedule=task.schedule or None,
            parent=task.parent or None,
            metadata=dict(task.metadata),
            deadline_at=time_of(task.deadline_at_ms) if task.HasField("deadline_at_ms") else None,
            unique_key=task.unique_key or None,
            external_id=task.external_id or None,
            job=JobInfo.of(task.job) if task.HasField("job") else None,
            waiting_for=cast(WaitReason, task.waiting_for) if task.waiting_for else None,
            after=tuple(task.after),
            on_dependency_failure=("run" if runs_anyway else "cancel") if task.after else None,
            waits_for=tuple(task.waits_for),
            concurrency_key=task.concurrency_key or None,
            suspension=SuspensionInfo.of(task.suspension) if task.HasField("suspension") else None,
            children=ChildCounts.of(task.children) if task.HasField("children") else None,
            error_code=task.error.details.code or None,
            error_causes=tuple(map(ErrorCause.of, task.error.details.causes)),
            key_scope=key_scope_of(task),
            debounce=Debounce.of(task.debounce) if task.HasField("debounce") else None,
            rollback=RollbackInfo.of(task.rollback) if task.HasField("rollback") else None,
            retention=Retention.of(task.retention) if task.HasField("retention") else None,
        )


def uses_of(task: task_pb2.Task | task_pb2.TaskDefinition | SubmitTaskRequest) -> dict[str, int]:
    return {one.name: one.amount for one in task.uses.items}


def backoff_of(backoff: task_pb2.Backoff) -> Backoff:
    return Backoff(
        delay=backoff.delay_ms / 1000,
        type="fixed" if backoff.type == task_pb2.BACKOFF_TYPE_FIXED else "exponential",
        max=backoff.max_ms / 1000,
        jitter=backoff.jitter,
    )


def optional_seconds(message: Any, field_ms: str) -> float | None:
    return getattr(message, field_ms) / 1000 if message.HasField(field_ms) else None


def time_of(at_ms: int) -> datetime:
    return datetime.fromtimestamp(at_ms / 1000, UTC)


def status_of(status: task_pb2.TaskStatus) -> Status:
    return cast(Status, task_pb2.TaskStatus.Name(status).removeprefix("TASK_STATUS_").lower())
