"""Ties submissions to the caller's open transactions."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from typing import Any

from django.db import connections
from django.db.transaction import TransactionManagementError
from django.dispatch import Signal

from .. import outbox
from ..app import App
from ..connection import Connection
from ..errors import RefusedError, TaskmeshError, UnavailableError, invalid
from ..gen import task_pb2
from ..handle import Handle
from ..options import Submission
from ..submitting import GROUP_SIZE, Outgoing

logger = logging.getLogger("taskmesh")

#: Sent with `submission` and `error` if a task could not be submitted after its commit.
submission_failed = Signal()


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


class DeferredHandle(Handle[Any]):
    """Has its ID immediately. Its methods work once the transaction has committed."""

    def __init__(self, app: App, id: str) -> None:
        super().__init__(app.connection, id, created=True, result_types=app._result_type)
        self._error: TaskmeshError | None = RefusedError(
            "not_committed",
            f"task {id} does not exist: its transaction is still open or was rolled back; "
            "use the handle after the commit, or submit with on_commit=False",
        )

    @property
    def _connection(self) -> Connection:
        if self._error is not None:
            raise self._error
        return self._target

    @_connection.setter
    def _connection(self, connection: Connection) -> None:
        self._target = connection


class OutboxHandle(DeferredHandle):
    def _commit(self) -> None:
        self._error = None

    async def _get(self, wait: float, linearizable: bool = False) -> task_pb2.Task:
        try:
            return await super()._get(wait, linearizable)
        except RefusedError as error:
            if error.code != "not_found":
                raise
            message = f"task {self.id} has not left the outbox; check that a relay is running"
            raise UnavailableError("not_relayed", message) from None


def write_to_outbox(app: App, database: Any, submission: Submission) -> Handle[Any]:
    handle = OutboxHandle(app, outbox.submit(database, submission, app=app))
    database.on_commit(handle._commit)
    return handle


class Deferred:
    """Submissions that are encoded now, and sent when all the transactions have committed."""

    def __init__(self, app: App, databases: Sequence[Any]) -> None:
        self._app, self._connection = app, app.connection
        self._tasks: list[tuple[Outgoing, DeferredHandle]] = []
        self._uncommitted = len(databases)
        for database in databases:
            # Django drops the callback if the transaction or a savepoint is rolled back.
            database.on_commit(self._committed)

    def add(self, submission: Submission) -> Handle[Any]:
        with self._app._outgoing(submission) as task:
            handle = DeferredHandle(self._app, task.reserve_id())
        self._tasks.append((task, handle))
        return handle

    def _committed(self) -> None:
        """A failure is not raised: it would skip later callbacks, and suggest a rollback."""
        self._uncommitted -= 1
        if self._uncommitted != 0:
            return
        for start in range(0, len(self._tasks), GROUP_SIZE):
            self._connection.background.run(self._send(self._tasks[start : start + GROUP_SIZE]))
        for task, handle in self._tasks:
            if handle._error is not None:
                _report(task._submission, handle._error)
        self._connection.after_submitting(handle.id for _, handle in self._tasks)

    async def _send(self, tasks: Sequence[tuple[Outgoing, DeferredHandle]]) -> None:
        await asyncio.gather(*(self._send_one(*one) for one in tasks))

    async def _send_one(self, task: Outgoing, handle: DeferredHandle) -> None:
        try:
            sent = await self._connection.timed(task.send())
        except TaskmeshError as error:
            handle.created, handle._error = False, error
        else:
            handle.id, handle.created, handle.differs = sent.id, sent.created, sent.differs
            handle._index, handle._error = sent._index, None


def _report(submission: Submission, error: TaskmeshError) -> None:
    logger.error(
        "the transaction committed, but submitting %s %s failed: %s",
        submission.type,
        submission.id,
        error,
        exc_info=error,
        extra={"task_id": submission.id, "task_type": submission.type},
    )
    submission_failed.send_robust(sender=None, submission=submission, error=error)
