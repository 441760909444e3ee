"""Task options and their conversion to a submission."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from difflib import get_close_matches
from typing import Any, Literal, Protocol, TypedDict, cast

from ..errors import RefusedError, converting, invalid
from ..gen import task_pb2
from ..gen.task_service_pb2 import SubmitTaskRequest
from ..round_trip import untyped_json
from ..steps.current_task import current_task
from ..task_info import Backoff, Debounce, Key, Retention
from ..times import AWARE_DATETIME, Duration, epoch_ms, milliseconds
from ..tracing import active_trace_context
from .handle import Handle
from .option_values import Priority, optional_ms, wire_priority


class DeclaredTask(Protocol):
    name: str


class Options(TypedDict, total=False):
    """The task options of docs/reference/http-api.md, with Python types for times."""

    queue: str
    #: 9 runs first.
    priority: Priority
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
    idempotency_key: Key
    #: Submissions with the same key return the same task until it finishes.
    unique_key: Key
    #: Which tasks share `unique_key` and `idempotency_key`. Default: those of the same type.
    key_scope: Literal["mesh", "queue", "type"]
    #: Replaces the data of the key's waiting task and postpones it.
    debounce: Debounce
    #: How long the task is kept after it finishes.
    retention: Retention
    #: A tenant or account. Keys in a queue take turns, and its per-key limits apply to each.
    concurrency_key: Key
    #: The amount that each start takes from named limits, such as `{"llm": 900}`.
    uses: Mapping[str, int]
    #: Handles or IDs of tasks that must finish first. In an atomic `submit_many`, an integer is
    #: the position of an earlier task.
    after: Handle[Any] | Sequence[str | int | Handle[Any]]
    #: What happens to this task if a dependency does not complete.
    on_dependency_failure: Literal["cancel", "run"]
    #: The task, or its type, to submit whenever this one dies.
    on_dead: str | DeclaredTask
    #: What happens to this child if its parent dies or is cancelled first. Default: "run".
    on_parent_failure: Literal["cancel", "run"]
    #: Searchable string pairs stored with the task.
    metadata: Mapping[str, Key]
    #: W3C trace context; defaults to that of the active OpenTelemetry span, or the current task.
    traceparent: str
    #: W3C tracestate. It has the same default, unless `traceparent` is given.
    tracestate: str
    #: Identifies a child among those of its type, in place of its arguments. Only in a handler.
    key: Key
    #: If false, a handler submits an independent task each time it runs.
    child: bool
    #: Only for `invoke`. If the workflow rolls back, it receives the completed child's result.
    #: "none" declares that the child needs no undo.
    undo: Callable[[Any], object] | Literal["none"] | None
    #: Only for `invoke`. Nothing is undone once the child has been submitted.
    final: bool


@dataclass
class Submission:
    """A task to submit, as `submit_many` takes it and client middleware receives it."""

    type: str
    data: Any = None
    options: Options = field(default_factory=Options)
    #: Middleware can read the task's ID here after its `yield`.
    id: str | None = field(default=None, init=False)

    @property
    def metadata(self) -> dict[str, Key]:
        """The `metadata` option, for middleware to edit."""
        pairs = self.options.get("metadata")
        if not isinstance(pairs, dict):
            pairs = self.options["metadata"] = dict(pairs or {})
        return pairs

    def _copy(self) -> Submission:
        """Middleware may edit the options, which the task's declaration shares."""
        options = self.options.copy()
        if isinstance(metadata := options.get("metadata"), dict):
            options["metadata"] = metadata.copy()
        return Submission(self.type, self.data, options)


def as_sequence(values: str | Sequence[str]) -> Sequence[str]:
    """A single string is one item, not a sequence of characters."""
    return (values,) if isinstance(values, str) and values else values


def wire_text(value: Key) -> str:
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, bool) or not isinstance(value, Key):
        raise TypeError("not a string")
    return value if isinstance(value, str) else str(value)


def wire_after(after: Any) -> list[str]:
    tasks = [after] if isinstance(after, Handle) else as_sequence(after)
    return [task.id if isinstance(task, Handle) else task for task in tasks]


def wire_uses(uses: Mapping[str, int]) -> task_pb2.LimitUses:
    return task_pb2.LimitUses(items=[{"name": name, "amount": n} for name, n in uses.items()])


def wire_alert(task: str | DeclaredTask) -> task_pb2.TypeDefaults:
    return task_pb2.TypeDefaults(type=task if isinstance(task, str) else task.name)


def wire_backoff(backoff: Backoff) -> task_pb2.Backoff:
    return task_pb2.Backoff(
        type=f"BACKOFF_TYPE_{backoff.type.upper()}",
        delay_ms=milliseconds(backoff.delay),
        max_ms=milliseconds(backoff.max),
        jitter=backoff.jitter,
    )


def wire_debounce(debounce: Debounce) -> task_pb2.Debounce:
    return task_pb2.Debounce(
        key=wire_text(debounce.key),
        delay_ms=milliseconds(debounce.delay),
        max_delay_ms=optional_ms(debounce.max_delay),
    )


def wire_retention(retention: Retention) -> task_pb2.TaskRetention:
    if not isinstance(retention, Retention):
        raise TypeError("not a Retention")
    return task_pb2.TaskRetention(
        completed_ms=optional_ms(retention.completed), dead_ms=optional_ms(retention.dead)
    )


DURATION = "seconds or a timedelta"
KEY = "a string, an integer or a UUID"
#: For each option: its field in the request, its conversion and the values that it accepts.
WIRE_FIELDS: dict[str, tuple[str, Callable[[Any], Any], str]] = {
    "queue": ("queue", wire_text, "a string"),
    "priority": (
        "priority",
        wire_priority,
        '0 to 9, "high", "normal" or "low"',
    ),
    "max_attempts": ("max_attempts", lambda count: count, "a positive integer"),
    "backoff": ("backoff", wire_backoff, 'a Backoff, such as Backoff(delay=1, type="fixed")'),
    "timeout": ("timeout_ms", milliseconds, DURATION),
    "deadline": ("deadline_ms", milliseconds, DURATION),
    "requires": ("requires", as_sequence, "a list of labels"),
    "delay": ("delay_ms", milliseconds, f"{DURATION}, or run_at for a datetime"),
    "run_at": ("run_at_ms", epoch_ms, f"{AWARE_DATETIME}, or delay for a duration"),
    "idempotency_key": ("idempotency_key", wire_text, KEY),
    "unique_key": ("unique_key", wire_text, KEY),
    "key_scope": (
        "key_scope",
        lambda scope: f"KEY_SCOPE_{scope.upper()}",
        '"mesh", "queue" or "type"',
    ),
    "debounce": ("debounce", wire_debounce, 'a Debounce, such as Debounce("page-1", delay=2)'),
    "retention": ("retention", wire_retention, "a Retention, such as Retention(completed=60)"),
    "concurrency_key": ("concurrency_key", wire_text, KEY),
    "uses": ("uses", wire_uses, 'a dict of positive integers, such as {"llm": 900}'),
    "after": ("after", wire_after, "a list of handles or task IDs"),
    "on_dependency_failure": (
        "on_dependency_failure",
        lambda choice: f"ON_DEPENDENCY_FAILURE_{choice.upper()}",
        '"cancel" or "run"',
    ),
    "on_dead": ("on_dead", wire_alert, "a declared task, or the name of a type"),
    "on_parent_failure": (
        "on_parent_failure",
        lambda choice: f"ON_PARENT_FAILURE_{choice.upper()}",
        '"cancel" or "run"',
    ),
    "metadata": (
        "metadata",
        lambda pairs: {name: wire_text(value) for name, value in pairs.items()},
        "a dict of strings, integers or UUIDs",
    ),
    "traceparent": ("traceparent", wire_text, "a string"),
    "tracestate": ("tracestate", wire_text, "a string"),
}


def unknown_option(name: str, hint: str = "") -> RefusedError:
    valid = list(Options.__annotations__)
    suggestion = "".join(f" did you mean {one}?" for one in get_close_matches(name, valid, 1, 0.7))
    return invalid(name, f"is not a valid option;{suggestion} use one of: {', '.join(valid)}{hint}")


def submission_of(
    type: str, data: Any, options: Options, encode: Callable[[Any], str] = untyped_json
) -> SubmitTaskRequest:
    """:raises RefusedError: "invalid_field" if a value cannot be sent. The mesh checks the rest."""
    for name in filter(options.get, ("undo", "final")):
        raise invalid(name, "requires invoke, because a workflow does not undo other submissions")
    with converting("type", type, "the task's name"):
        task = SubmitTaskRequest(type=type)
    try:
        task.data = encode(data)
    except ValueError as error:
        raise invalid("data", f"cannot be sent: {error}") from error
    for name, value in with_trace_context(options).items():
        if name not in Options.__annotations__:
            raise unknown_option(name)
        if value == "" and name in ("idempotency_key", "unique_key"):
            raise invalid(name, "must not be empty: give a key, or omit it")
        if value is not None and name in WIRE_FIELDS:
            wire_name, convert, expected = WIRE_FIELDS[name]
            with converting(name, value, expected):
                task.MergeFrom(SubmitTaskRequest(**{wire_name: convert(value)}))
    return task


def defaults_of(type: str, options: Options) -> task_pb2.TypeDefaults:
    """What a worker declares for a task. The fields have the same numbers as in a submission."""
    shared = {name: value for name, value in options.items() if name in WIRE_FIELDS}
    request = submission_of(type, None, cast(Options, shared))
    defaults = task_pb2.TypeDefaults.FromString(request.SerializeToString())
    defaults.DiscardUnknownFields()
    return defaults


def apply_declarations(
    request: SubmitTaskRequest, declared: Callable[[str], task_pb2.TypeDefaults | None]
) -> None:
    """Adds the options that the application declares for the task, and for its alert."""
    if (defaults := declared(request.type)) is not None:
        _add_omitted(request, defaults)
    add_alert_definition(request, declared)


def add_alert_definition(
    request: SubmitTaskRequest | task_pb2.TypeDefaults,
    declared: Callable[[str], task_pb2.TypeDefaults | None],
) -> None:
    if request.HasField("on_dead") and (alert := declared(request.on_dead.type)) is not None:
        request.on_dead.CopyFrom(alert)
        request.on_dead.ClearField("on_dead")
        request.on_dead.ClearField("metadata")
        request.on_dead.from_client = True


def _add_omitted(request: SubmitTaskRequest, defaults: task_pb2.TypeDefaults) -> None:
    request.accepts_unknown_type = True
    is_set = {field.name for field, _ in request.ListFields()}
    # A parent finds its child by ID, and a debounced task cannot have the other two.
    is_set |= {"unique_key"} if request.parent else set()
    is_set |= {"unique_key", "deadline_ms"} if "debounce" in is_set else set()
    omitted = {one.name: value for one, value in defaults.ListFields() if one.name not in is_set}
    request.MergeFrom(SubmitTaskRequest(**omitted))
    if defaults.queue and request.queue == defaults.queue:
        request.declares_queue = True


def child_key(options: Options, is_child: bool) -> str | None:
    key = options.get("key")
    if key is None:
        return None
    if not is_child:
        raise invalid("key", "identifies a child of a running task; use idempotency_key instead")
    with converting("key", key, KEY):
        return wire_text(key)


def with_trace_context(options: Options) -> Mapping[str, object]:
    """Adds the caller's trace context, unless the options name another trace."""
    if options.get("traceparent") is not None:
        return options
    traceparent, inherited_state = active_trace_context()
    if not traceparent:
        parent = current_task()
        traceparent, inherited_state = parent.traceparent, parent.tracestate
    state = options.get("tracestate")
    if state is None:
        state = inherited_state or None
    return {**options, "traceparent": traceparent or None, "tracestate": state}
