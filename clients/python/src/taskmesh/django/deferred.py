"""Sends the tasks of a committed transaction."""

import asyncio
import logging
from collections.abc import Sequence

from django.dispatch import Signal

from ..client.app import App
from ..client.handle import Handle
from ..client.submitting import GROUP_SIZE, Outgoing
from ..errors import RefusedError, TaskmeshError, UnavailableError, is_temporary
from ..gen import task_pb2
from ..transport.clocks import monotonic
from ..transport.connection import Connection

logger = logging.getLogger("taskmesh")

#: Sent with `submission` and `error` if a task could not be submitted after its commit.
submission_failed = Signal()

RETRY_INTERVAL_SECONDS = 0.5
#: These failures take the whole timeout, and would affect any other submission too.
OUTAGE_CODES = ("no_node", "no_leader", "not_leader", "timed_out", "outcome_unknown")


class DeferredHandle(Handle[object]):
    """Has its ID immediately. Its methods work once the transaction has committed."""

    def __init__(self, app: App, id: str) -> None:
        super().__init__(app.connection, id, created=True, result_types=app._result_type)
        self._withdrawn: task_pb2.Task | None = None
        self._error: Exception | None = RefusedError(
            "not_committed",
            f"task {id} does not exist: its transaction is still open or was rolled back; "
            "use the handle after the commit, or submit with on_commit=False",
        )

    @property
    def _is_uncommitted(self) -> bool:
        return isinstance(self._error, RefusedError) and self._error.code == "not_committed"

    def _withdraw(self, task: task_pb2.Task) -> None:
        """The task is never sent, so only this handle knows that it was cancelled."""
        task.status = task_pb2.TASK_STATUS_CANCELLED
        self._withdrawn, self._error, self.created = task, None, False

    @property
    def _connection(self) -> Connection:
        if self._error is not None:
            raise self._error
        return self._target

    @_connection.setter
    def _connection(self, connection: Connection) -> None:
        self._target = connection

    async def _get(
        self, wait: float, min_index: int = 0, *, linearizable: bool = False
    ) -> task_pb2.Task:
        return self._withdrawn or await super()._get(wait, min_index, linearizable=linearizable)

    async def _poll_until_finished(self) -> task_pb2.Task:
        if self._error is not None:
            raise self._error
        return self._withdrawn or await super()._poll_until_finished()


class DeferredTask:
    def __init__(self, outgoing: Outgoing, handle: DeferredHandle) -> None:
        self.outgoing, self.handle, self.request = outgoing, handle, outgoing._request
        self._was_sent = False

    async def send(self) -> None:
        handle, is_resend, self._was_sent = self.handle, self._was_sent, True
        try:
            # Even a child waits for a full Redis, because another run may not commit again.
            sent = await handle._target.write(self.outgoing.send_once, is_resend=is_resend)
        except Exception as error:
            # A later temporary failure does not show that the earlier try had no effect.
            if not (_code_of(handle._error) == "outcome_unknown" and is_temporary(error)):
                handle._error = error
        else:
            handle.id, handle.created, handle.differs = sent.id, sent.created, sent.differs
            handle._index, handle._error = sent._index, None

    def report(self, error: Exception) -> None:
        submission = self.outgoing._submission
        self.handle.created = False
        logger.error(
            "the transaction committed, but submitting %s %s failed: %s",
            submission.type,
            submission.id,
            error,
            extra={"task_id": submission.id, "task_type": submission.type},
        )
        submission_failed.send_robust(sender=None, submission=submission, error=error)


def send(connection: Connection, tasks: Sequence[DeferredTask], errors: list[Exception]) -> None:
    """:param errors: those of the commit so far. It receives one for each task that fails"""
    outage = next((one for one in errors if _code_of(one) in OUTAGE_CODES), None)
    for task in tasks:
        reason = f"task {task.handle.id} has not reached the mesh"
        task.handle._error = UnavailableError("not_submitted", reason)
        task.handle._error.__cause__ = outage
    if outage is None:
        connection.background.run(_send_until_timeout(connection, tasks))
    for task in tasks:
        if error := task.handle._error:
            task.report(error)
            errors.append(error)


async def _send_until_timeout(connection: Connection, tasks: Sequence[DeferredTask]) -> None:
    for start in range(0, len(tasks), GROUP_SIZE):
        unsent, deadline = tasks[start : start + GROUP_SIZE], monotonic() + connection.retry_for
        while True:
            await asyncio.gather(*(one.send() for one in unsent))
            unsent = [one for one in unsent if (error := one.handle._error) and is_temporary(error)]
            if not unsent:
                break
            if monotonic() + RETRY_INTERVAL_SECONDS >= deadline:
                return
            await asyncio.sleep(RETRY_INTERVAL_SECONDS)


def _code_of(error: Exception | None) -> str | None:
    return error.code if isinstance(error, TaskmeshError) else None
