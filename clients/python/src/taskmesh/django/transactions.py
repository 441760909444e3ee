"""Ties submissions to the caller's open transactions."""

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

from django.db import connections
from django.db.transaction import TransactionManagementError

from .. import outbox
from ..client.app import App
from ..client.handle import Handle
from ..client.options import Submission
from ..errors import RefusedError, UnavailableError, invalid
from ..gen import task_pb2
from ..gen.task_service_pb2 import SubmitTaskRequest
from ..gen.transaction_pb2 import Change, SubmitChange, TaskRef, Transaction
from ..transport.writes import time_ms_of
from .deferred import DeferredHandle, DeferredTask, send

#: What a task that is cancelled before its submission keeps for a manual retry, by its outbox name.
KEPT_OPTIONS = {
    "concurrencyKey": "concurrency_key",
    "maxAttempts": "max_attempts",
    "priority": "priority",
    "queue": "queue",
    "metadata": "metadata",
    "requires": "requires",
    "timeoutMs": "timeout_ms",
}
#: By ID. A task disappears with its commit hook.
_deferred: WeakValueDictionary[str, DeferredTask] = WeakValueDictionary()
#: By ID. The commit hook keeps a handle alive.
_outbox_handles: WeakValueDictionary[str, OutboxHandle] = WeakValueDictionary()
#: The errors of the submissions of the commit whose hooks are running.
_commit_errors: ContextVar[list[Exception]] = ContextVar("taskmesh_commit_errors")


def open_transactions(on_commit: object) -> list[Any]:
    """The connections whose commits a submission waits for."""
    if on_commit is False:
        return []
    if on_commit is not True and not (isinstance(on_commit, str) and on_commit in connections):
        raise invalid("on_commit", "must be True, False or an alias in DATABASES")
    found = []
    for connection in connections.all(initialized_only=True):
        if on_commit not in (True, connection.alias):
            continue
        # The transactions that TestCase opens never commit.
        if any(not block._from_testcase for block in connection.atomic_blocks):
            found.append(connection)
        elif connection.connection and not (connection.autocommit or connection.in_atomic_block):
            raise TransactionManagementError(
                f"a task cannot wait for a manual commit of the database {connection.alias!r}; "
                "use atomic(), or submit with on_commit=False"
            )
    return found


class CommitHook(partial[None]):
    """A callback that runs after the commit even if an earlier callback raises."""


def after_commit(database: Any, callback: Callable[[], None]) -> None:
    """Django drops the callback if the transaction or a savepoint is rolled back."""
    # Django has no option for this. Moving the callback to the front instead would start the task
    # before earlier callbacks that it may rely on.
    run_hooks = database.run_and_clear_commit_hooks
    if getattr(run_hooks, "func", None) is not _run_commit_hooks:
        database.run_and_clear_commit_hooks = partial(_run_commit_hooks, database, run_hooks)
    database.on_commit(CommitHook(callback))


def _run_commit_hooks(database: Any, run_hooks: Callable[[], None]) -> None:
    database.validate_no_atomic_block()
    # Django removes each callback from this list before it calls it.
    remaining = database.run_on_commit
    with _raising_submission_errors():
        try:
            run_hooks()
        except BaseException:
            with ExitStack() as stack:
                for _, callback, _ in reversed(remaining):
                    if isinstance(callback, CommitHook):
                        stack.callback(callback)
            raise


@contextmanager
def _raising_submission_errors() -> Iterator[list[Exception]]:
    """Raises the first one at the end, because Django skips the callbacks after one that raises."""
    errors: list[Exception] = []
    token = _commit_errors.set(errors)
    try:
        yield errors
    finally:
        _commit_errors.reset(token)
    if errors:
        errors[0].add_note(
            f"The transaction has committed, but submitting {len(errors)} of its tasks failed. "
            "To store tasks with the transaction, set TASKMESH['OUTBOX']."
        )
        raise errors[0]


class OutboxHandle(DeferredHandle):
    #: Those that were open when its row was written.
    _savepoints: frozenset[str | None] = frozenset()

    def _commit(self) -> None:
        self._error = None

    async def _get(
        self, wait: float, min_index: int = 0, *, linearizable: bool = False
    ) -> task_pb2.Task:
        try:
            return await super()._get(wait, min_index, linearizable=linearizable)
        except RefusedError as error:
            if error.code != "not_found":
                raise
            message = f"task {self.id} has not left the outbox; check that a relay is running"
            raise UnavailableError("not_relayed", message) from None


def write_to_outbox(app: App, database: Any, submission: Submission) -> Handle[Any]:
    handle = OutboxHandle(app, outbox._submit_within_limit(database, submission, app))
    handle._savepoints = frozenset(database.savepoint_ids)
    _outbox_handles[handle.id] = handle
    after_commit(database, handle._commit)
    return handle


class Deferred:
    """Submissions that are encoded now, and sent when all the transactions have committed."""

    def __init__(self, app: App, databases: Sequence[Any]) -> None:
        self._app, self._connection = app, app.connection
        self._tasks: list[DeferredTask] = []
        self._uncommitted = len(databases)
        for database in databases:
            after_commit(database, self._committed)

    def add(self, submission: Submission) -> Handle[Any]:
        with self._app._outgoing(submission) as outgoing:
            self._connection.validate(outgoing._request)
            handle = DeferredHandle(self._app, outgoing.reserve_id())
        task = _deferred[handle.id] = DeferredTask(outgoing, handle)
        self._tasks.append(task)
        return handle

    def _committed(self) -> None:
        self._uncommitted -= 1
        if self._uncommitted == 0:
            tasks = [one for one in self._tasks if one.handle._withdrawn is None]
            self._tasks = []
            with ExitStack() as stack:
                # Django's tests can call a hook without a commit.
                if (errors := _commit_errors.get(None)) is None:
                    errors = stack.enter_context(_raising_submission_errors())
                send(self._connection, tasks, errors)
                self._connection.after_submitting(one.handle.id for one in tasks)


def withdraw(id: str, outbox_alias: str | None) -> bool:
    """Cancels a task whose transaction is still open. Returns whether there was one."""
    deferred = _deferred.get(id)
    handle = deferred.handle if deferred else _outbox_handles.get(id)
    if handle is None or not handle._is_uncommitted or not (task := unsent_task(id, outbox_alias)):
        return False
    if isinstance(handle, OutboxHandle):
        database = connections[outbox_alias]
        # A relay may have read a committed row, and a later savepoint could restore a deleted one.
        if not (database.in_atomic_block and handle._savepoints.issuperset(database.savepoint_ids)):
            return False
        _delete_row(database, id)
    handle._withdraw(task)
    return True


def cancel_unsent(app: App, id: str, outbox_alias: str | None) -> None:
    """Creates the task as cancelled, so that a submission in flight or a later one is a duplicate."""
    if not (fields := _unsent_fields(id, outbox_alias)):
        return
    kept = {name: fields[name] for name in fields.keys() & {"type", "data", *KEPT_OPTIONS.values()}}
    request = SubmitTaskRequest(id=id, accepts_unknown_type=True, **kept)
    changes = [Change(submit=SubmitChange(request=request)), Change(cancel=TaskRef(id=id))]
    app.store.transact(Transaction(queue=request.queue or "default", changes=changes))
    if outbox_alias is not None:
        # The row could outlast the task's retention. A lock on it would stall the relay until the
        # caller's commit.
        database = connections[outbox_alias]
        after_commit(database, partial(_delete_row, database, id))


def _delete_row(database: Any, id: str) -> None:
    with database.cursor() as cursor:
        cursor.execute("DELETE FROM taskmesh_outbox WHERE id = %s", [id])


def unsent_task(id: str, outbox_alias: str | None) -> task_pb2.Task | None:
    """A task that waits in the outbox, or in this process for a commit."""
    if not (fields := _unsent_fields(id, outbox_alias)):
        return None
    fields.setdefault("status", task_pb2.TASK_STATUS_PENDING)
    names = ("type", "data", "queue", "metadata", "run_at_ms", "status")
    shown = {name: fields[name] for name in names if name in fields}
    return task_pb2.Task(id=id, created_at_ms=time_ms_of(id), **shown)


def _unsent_fields(id: str, outbox_alias: str | None) -> dict[str, Any]:
    if (deferred := _deferred.get(id)) and deferred.handle.created:
        return {field.name: value for field, value in deferred.request.ListFields()}
    return {} if outbox_alias is None else _outbox_row(id, outbox_alias)


def _outbox_row(id: str, alias: str) -> dict[str, Any]:
    with connections[alias].cursor() as cursor:
        cursor.execute(
            "SELECT type, data::text, options::text, status FROM taskmesh_outbox WHERE id = %s",
            [id],
        )
        row = cursor.fetchone()
    if row is None:
        return {}
    type, data, options_text, status = row
    options = json.loads(options_text or "null") or {}
    return {
        "type": type,
        "data": data,
        **{field: options.get(name) for name, field in KEPT_OPTIONS.items()},
        "run_at_ms": run_at if isinstance(run_at := options.get("runAt"), int) else None,
        "status": task_pb2.TASK_STATUS_DEAD
        if status == "rejected"
        else task_pb2.TASK_STATUS_PENDING,
    }
