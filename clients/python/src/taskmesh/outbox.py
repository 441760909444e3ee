"""Writes tasks to the PostgreSQL outbox, so that they exist only if the transaction commits.

It needs no connection to the mesh. `taskmesh-js outbox relay` turns the rows into tasks.
"""

import inspect
import json
import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any, Protocol, overload

from google.protobuf.message import Message

from .client.app import App, Task
from .client.options import Submission, child_key, submission_of
from .errors import TaskmeshError, invalid
from .gen.task_service_pb2 import SubmitTaskRequest
from .round_trip import untyped_json
from .task_info import uses_of
from .transport.writes import new_id
from .validation import DEFAULT_DATA_LIMIT_BYTES, validate

__all__ = ["asubmit", "submit"]


# All values are text, so that no driver encodes the JSON a second time.
_INSERT = (
    "INSERT INTO taskmesh_outbox (id, type, data, options) "
    "VALUES (%s, %s, %s::text::json, %s::text::jsonb)"
)
# These two match DECLARED_ENTRY and MAX_BYTES in src/sdk/outbox.
_DECLARED_ENTRY = "taskmesh=declared"
_MAX_BYTES = 8 * 1_048_576


class Cursor(Protocol):
    """A DB-API cursor with `%s` parameters, or a psycopg connection."""

    def execute(self, query: Any, parameters: Any, /) -> object: ...


class Connection(Protocol):
    """A DB-API connection, or Django's."""

    def cursor(self) -> Any: ...


class AsyncCursor(Protocol):
    """An asynchronous psycopg connection or cursor."""

    def execute(self, query: Any, parameters: Any, /) -> Awaitable[object]: ...


@overload
def submit[**P](
    database: Cursor | Connection, task: Task[P, Any], /, *args: P.args, **kwargs: P.kwargs
) -> str: ...
@overload
def submit(
    database: Cursor | Connection, task: Submission, /, *, app: App | None = None
) -> str: ...
def submit(database: Any, task: Any, /, *args: Any, **kwargs: Any) -> str:
    """Writes a task on the current transaction and returns its ID: `submit(conn, email, to=…)`.

    If one of its keys matches an existing task, no task gets that ID.

    :param task: a declared task followed by its arguments, or a `Submission`. For a `Submission`,
        pass `app=` to apply that app's task definitions and client middleware
    :raises RefusedError: "invalid_field", before anything is written
    """
    return _write(database, _row_of(task, args, kwargs))


def _submit_within_limit(database: Any, submission: Submission, app: App) -> str:
    """For an app that is configured for the relay's mesh, and so can read its size limit."""

    def read_limit_bytes() -> int:
        with suppress(TaskmeshError):
            return min(_MAX_BYTES, app.connection.run(app.connection._read_data_limit()))
        return _MAX_BYTES

    return _write(database, _row_of(submission, (), {"app": app}, read_limit_bytes))


def _write(database: Any, prepared: AbstractContextManager[tuple[str, ...]]) -> str:
    if not hasattr(database, "execute") and not hasattr(database, "cursor"):
        raise invalid("database", "must be a DB-API connection or cursor")
    with (
        prepared as row,
        nullcontext(database)
        if hasattr(database, "execute")
        else closing(database.cursor()) as executor,
    ):
        result = executor.execute(_INSERT, row)
        if inspect.iscoroutine(result):
            result.close()
            raise invalid("database", "is asynchronous; use `await outbox.asubmit(...)`")
    return row[0]


@overload
async def asubmit[**P](
    database: AsyncCursor, task: Task[P, Any], /, *args: P.args, **kwargs: P.kwargs
) -> str: ...
@overload
async def asubmit(database: AsyncCursor, task: Submission, /, *, app: App | None = None) -> str: ...
async def asubmit(database: Any, task: Any, /, *args: Any, **kwargs: Any) -> str:
    """Like `submit`, for an asynchronous connection or cursor."""
    if not inspect.iscoroutinefunction(getattr(database, "execute", None)):
        raise invalid("database", "is not asynchronous; use `outbox.submit(...)`")
    with _row_of(task, args, kwargs) as row:
        await database.execute(_INSERT, row)
    return row[0]


@contextmanager
def _row_of(
    task: object, args: Any, kwargs: Any, read_limit_bytes: Callable[[], int] = lambda: _MAX_BYTES
) -> Iterator[tuple[str, str, str, str]]:
    """Yields the parameters of the INSERT, inside the app's client middleware."""
    app: App | None
    if isinstance(task, Task):
        app, original = task.app, task.submission(*args, **kwargs)
    elif isinstance(task, Submission) and not args and kwargs.keys() <= {"app"}:
        app, original = kwargs.get("app"), task
    else:
        raise invalid("task", "must be a declared task and its arguments, or a Submission")
    submission = original._copy()
    with app._client_chain.around(submission) if app else nullcontext():
        encode = partial(app._encode, submission.type) if app else untyped_json
        request = submission_of(submission.type, submission.data, submission.options, encode)
        child_key(submission.options, is_child=False)
        _validate(request, read_limit_bytes)
        if app and request.type in app.tasks:
            request.tracestate = ",".join(filter(None, [request.tracestate, _DECLARED_ENTRY]))
        fields = _json_of(request)
        if "runAtMs" in fields:
            fields["runAt"] = fields.pop("runAtMs")
        if "uses" in fields:
            fields["uses"] = uses_of(request)
        if "onDead" in fields:
            fields["onDead"] = request.on_dead.type
        stored = {name: value for name, value in fields.items() if name not in ("type", "data")}
        id = new_id()
        yield id, request.type, request.data, json.dumps(stored)
        submission.id = id


def _validate(request: SubmitTaskRequest, read_limit_bytes: Callable[[], int]) -> None:
    """Applies the mesh's rules now, because the relay would reject the row after the commit."""
    size_bytes = len(request.data.encode())
    if size_bytes > DEFAULT_DATA_LIMIT_BYTES and size_bytes > (limit := read_limit_bytes()):
        raise invalid("data", f"must have at most {limit} bytes as JSON: pass a reference")
    validate(request)
    # The mesh accepts any text in these, but PostgreSQL would abort the caller's transaction.
    for field in ("traceparent", "tracestate"):
        if "\0" in getattr(request, field):
            raise invalid(field, "must have no NUL characters")


def _json_of(message: Message, is_nested: bool = False) -> dict[str, Any]:
    """Converts a request to the JSON of POST /tasks, whose names are those of its fields."""
    present = {field.name for field, _ in message.ListFields()}
    fields: dict[str, Any] = {}
    for field in message.DESCRIPTOR.fields:
        value = getattr(message, field.name)
        # Protobuf omits a zero, but a nested `delayMs` is required.
        if field.name not in present and not (is_nested and field.name == "delay_ms"):
            continue
        if field.enum_type is not None:
            prefix = re.sub(r"(?<=.)(?=[A-Z])", "_", field.enum_type.name).upper() + "_"
            value = field.enum_type.values_by_number[value].name.removeprefix(prefix).lower()
        elif isinstance(value, Message):
            value = _json_of(value, is_nested=True)
        elif not isinstance(value, str | int | float):
            value = dict(value) if hasattr(value, "keys") else list(value)
        fields[field.json_name] = value
    return fields
