"""Task options and their conversion to a submission."""

from __future__ import annotations

import json
import sys
import traceback
import warnings
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Literal, TypedDict

from .current_task import current_task
from .errors import RefusedError
from .gen import task_pb2
from .gen.task_service_pb2 import SubmitTaskRequest
from .task_info import Backoff, Duration

PRIORITIES = {"high": 8, "normal": 5, "low": 2}


class Options(TypedDict, total=False):
    """The task options of docs/reference/http-api.md, with Python types for times."""

    queue: str
    #: 9 runs first.
    priority: Literal["high", "normal", "low"] | int
    max_attempts: int
    backoff: Backoff
    #: Time limit for one attempt.
    timeout: Duration
    #: Time limit for the whole task, counted from submission.
    deadline: Duration
    #: Labels that a worker must have.
    requires: Sequence[str]
    #: The earliest start, as a delay or as a time.
    delay: Duration
    run_at: datetime
    #: Submissions with the same key return the same task for 24 hours.
    idempotency_key: str
    #: Submissions with the same key return the same task until it finishes.
    unique_key: str
    #: A tenant or account. Keys in a queue take turns, and its per-key limits apply to each.
    concurrency_key: str
    #: IDs of tasks that must finish first.
    after: Sequence[str]
    #: What happens to this task if a dependency does not complete.
    on_dependency_failure: Literal["cancel", "run"]
    #: Searchable string pairs stored with the task.
    metadata: Mapping[str, str]
    #: W3C trace context; defaults to that of the current task.
    traceparent: str
    #: W3C tracestate. It is inherited from the current task unless `traceparent` is given.
    tracestate: str


def milliseconds(duration: Duration) -> int:
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    return round(seconds * 1000)


def wire_run_at(time: datetime) -> int:
    if time.utcoffset() is None:
        warn_caller(
            "run_at has no time zone and is read as this machine's local time; "
            "pass an aware datetime, such as datetime.now(UTC)"
        )
    return round(time.timestamp() * 1000)


def wire_backoff(backoff: Backoff) -> task_pb2.Backoff:
    return task_pb2.Backoff(
        type=f"BACKOFF_TYPE_{backoff.type.upper()}",
        delay_ms=milliseconds(backoff.delay),
        max_ms=milliseconds(backoff.max),
        jitter=backoff.jitter,
    )


#: How options are sent whose names or values are others there.
ON_THE_WIRE: dict[str, tuple[str, Callable[[Any], Any]]] = {
    "timeout": ("timeout_ms", milliseconds),
    "deadline": ("deadline_ms", milliseconds),
    "delay": ("delay_ms", milliseconds),
    "run_at": ("run_at_ms", wire_run_at),
    "priority": ("priority", lambda priority: PRIORITIES.get(priority, priority)),
    "backoff": ("backoff", wire_backoff),
    "on_dependency_failure": (
        "on_dependency_failure",
        lambda choice: f"ON_DEPENDENCY_FAILURE_{choice.upper()}",
    ),
}


def submission_of(type: str, data: Any, options: Options) -> SubmitTaskRequest:
    """:raises RefusedError: "invalid_field", for what cannot be sent; the rest is judged by the mesh"""
    try:
        task = SubmitTaskRequest(type=type, data=json_of(data))
    except (TypeError, ValueError) as error:
        raise invalid("data", f"cannot be sent: {error}") from error
    for name, value in with_trace_context(options).items():
        if name not in Options.__annotations__:
            raise invalid(
                name, f"is not a valid option; use one of: {', '.join(Options.__annotations__)}"
            )
        if value is None:
            continue
        field, converted = ON_THE_WIRE.get(name, (name, lambda value: value))
        try:
            task.MergeFrom(SubmitTaskRequest(**{field: converted(value)}))
        except (AttributeError, TypeError, ValueError) as error:
            raise invalid(name, f"cannot be {value!r}") from error
    return task


def with_trace_context(options: Options) -> Mapping[str, object]:
    """Adds the current task's trace context, unless the options name another trace."""
    if options.get("traceparent") is not None:
        return options
    parent = current_task()
    state = options.get("tracestate")
    if state is None:
        state = parent.tracestate or None
    return {**options, "traceparent": parent.traceparent, "tracestate": state}


def warn_caller(message: str) -> None:
    """Attributes a warning to the first frame outside this package. Call it on the caller's thread."""
    for level, (frame, _) in enumerate(traceback.walk_stack(sys._getframe()), start=1):
        if not frame.f_globals.get("__name__", "").startswith("taskmesh."):
            warnings.warn(message, stacklevel=level)
            return


def json_of(value: Any) -> str:
    """:raises TypeError, ValueError: for what is no JSON"""
    return json.dumps(value, allow_nan=False, ensure_ascii=False, separators=(",", ":"))


def invalid(field: str, rule: str) -> RefusedError:
    return RefusedError("invalid_field", f"{field} {rule}", field=field)
