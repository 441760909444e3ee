"""Writes tasks to the PostgreSQL outbox, so that they exist only if the transaction commits.

It needs no connection to the mesh. `taskmesh-js outbox relay` turns the rows into tasks.
"""

from __future__ import annotations

import inspect
import json
import re
from collections.abc import Awaitable, Iterator
from contextlib import closing, contextmanager, nullcontext
from functools import partial
from typing import Any, ParamSpec, Protocol, overload

from google.protobuf.message import Message

from .app import App, Task
from .errors import invalid
from .options import Submission, child_key, submission_of
from .values import json_of
from .writes import new_id

__all__ = ["asubmit", "submit"]

P = ParamSpec("P")

# All values are text, so that no driver encodes the JSON a second time.
_INSERT = (
    "INSERT INTO taskmesh_outbox (id, type, data, options) "
    "VALUES (%s, %s, %s::text::json, %s::text::jsonb)"
)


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
def submit(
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
        pass `app=` to apply that app's client middleware and argument types
    :raises RefusedError: "invalid_field", before anything is written
    """
    if not hasattr(database, "execute") and not hasattr(database, "cursor"):
        raise invalid("database", "must be a DB-API connection or cursor")
    with (
        _row_of(task, args, kwargs) as row,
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
async def asubmit(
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
def _row_of(task: object, args: Any, kwargs: Any) -> Iterator[tuple[str, str, str, str]]:
    """Yields the parameters of the INSERT, inside the app's client middleware."""
    app: App | None
    if isinstance(task, Task):
        app, original = task.app, task.submission(*args, **kwargs)
    elif isinstance(task, Submission) and not args and kwargs.keys() <= {"app"}:
        app, original = kwargs.get("app"), task
    else:
        raise invalid("task", "must be a declared task and its arguments, or a Submission")
    # Middleware may edit the options, which the task's declaration shares.
    options = original.options.copy()
    if isinstance(metadata := options.get("metadata"), dict):
        options["metadata"] = metadata.copy()
    submission = Submission(original.type, original.data, options)
    with app._client_chain.around(submission) if app else nullcontext():
        encode = partial(app._encode, submission.type) if app else json_of
        request = submission_of(submission.type, submission.data, submission.options, encode)
        child_key(submission.options, is_child=False)
        fields = _json_of(request)
        if "runAtMs" in fields:
            fields["runAt"] = fields.pop("runAtMs")
        stored = {name: value for name, value in fields.items() if name not in ("type", "data")}
        id = new_id()
        yield id, request.type, request.data, json.dumps(stored)
        submission.id = id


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
