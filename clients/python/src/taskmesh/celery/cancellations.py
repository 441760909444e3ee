"""Reports the tasks that were cancelled in the mesh as revoked, since no worker will receive them.

Only a worker can write to the application's result backend. One at a time reads a queue's list of
cancelled tasks from where the last one stopped, so this also covers times without a worker.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from celery import signals, states
from celery.app.task import Context
from celery.backends.base import DisabledBackend

from ..client.store import Store
from ..errors import is_temporary
from ..gen.query_pb2 import Query, QueryResult, TaskRange, VariableRange
from ..gen.task_pb2 import ATTEMPT_OUTCOME_FAILED, TASK_STATE_CANCELLED, Task
from ..gen.transaction_pb2 import Transaction
from .large_messages import stored_message
from .names import LABEL
from .worker_state import celery_worker

logger = logging.getLogger(__package__)

#: The log time before which every cancellation has been reported.
POSITION = "kombu:cancelled:position"
LOCK = "kombu:cancelled:lock"
#: The time for a page, after which another worker may report it again.
LOCK_SECONDS, PAGE_SIZE = 30.0, 50
POLL_SECONDS = 2.0
#: For an idle worker of a large fleet.
RESTING_POLL_SECONDS = 60.0
#: Limits the cost for a worker that has many queues.
MIN_POLL_INTERVAL_SECONDS = 0.5


@dataclass
class Cancellation:
    """Passes a task to the worker's event loop, which may use the backend and send events."""

    task: Task
    #: Belongs to the background loop. A green pool's locks must not be shared with that thread.
    reported: asyncio.Future[None]

    def report(self, channel: Any) -> None:
        if self.reported.cancelled():
            return
        failure = None
        try:
            if (message := stored_message(channel, self.task)) and "task" in message.headers:
                _mark_as_revoked(message)
        except Exception as error:
            failure = error
        self.reported.get_loop().call_soon_threadsafe(self._finish, failure)

    def _finish(self, failure: Exception | None) -> None:
        if self.reported.cancelled():
            return
        if failure is None:
            self.reported.set_result(None)
        else:
            self.reported.set_exception(failure)


async def follow(
    store: Store,
    queues: list[str],
    deliver: Callable[[Cancellation], object],
    is_resting: Callable[[], bool],
) -> None:
    positions = dict.fromkeys(queues, 0)
    while positions:
        for queue, known_ms in positions.items():
            try:
                positions[queue] = await _catch_up(store, queue, known_ms, deliver)
            except Exception as error:
                if not is_temporary(error):
                    logger.warning("will retry reporting cancellations in %s: %r", queue, error)
            seconds = RESTING_POLL_SECONDS if is_resting() else POLL_SECONDS
            await asyncio.sleep(max(seconds / len(queues), MIN_POLL_INTERVAL_SECONDS))


async def _catch_up(
    store: Store, queue: str, known_ms: int, deliver: Callable[[Cancellation], object]
) -> int:
    """Returns a position that has been reached."""

    async def read(*queries: Query) -> list[QueryResult]:
        return await store._query(queue, queries)

    async def write(position_ms: int, lock_seconds: float) -> None:
        lock = Store.set_change(LOCK, "1", lock_seconds)
        position = Store.set_change(POSITION, str(position_ms))
        await store._transact(Transaction(queue=queue, changes=[lock, position]))

    position, lock = (Query(variables=VariableRange(key=key)) for key in (POSITION, LOCK))
    total, known, stored, locked = await read(_range(), _range(before_ms=known_ms), position, lock)
    if (start_ms := _number_of(stored)) > known_ms:
        total, known = await read(_range(), _range(before_ms=start_ms))
    if total.count == known.count or locked.variables:
        return start_ms
    [newest] = await read(_range(start=-1, end=-1, limit=1))
    # After this commit, the list is complete up to the millisecond of its newest task.
    if not newest.tasks or not await store.aset_if_unset(queue, {LOCK: "1"}, LOCK_SECONDS):
        return start_ms
    start_ms = _number_of(*await read(position))
    end_ms = max(start_ms, newest.tasks[0].task.finished_at_ms + 1)
    before, until = await read(_range(before_ms=start_ms), _range(before_ms=end_ms))
    # Retention removes the oldest, so positions count from the end.
    query = _range(before_ms=end_ms, start=before.count - until.count, end=-1, limit=PAGE_SIZE)
    while until.count > before.count:
        async with asyncio.timeout(LOCK_SECONDS):
            [page] = await read(query)
            for task in (one.task for one in page.tasks):
                if task.finished_at_ms >= start_ms and not _is_cancelled_by_celery(task):
                    deliver(cancellation := Cancellation(task, asyncio.Future()))
                    await cancellation.reported
        if not page.cursor:
            break
        query.range.cursor = page.cursor
        await write(page.tasks[-1].task.finished_at_ms, LOCK_SECONDS)
    # Each retry cancels a task, so the remaining lock keeps a busy fleet from writing continuously.
    await write(end_ms, POLL_SECONDS)
    return end_ms


def _range(**fields: Any) -> Query:
    return Query(range=TaskRange(state=TASK_STATE_CANCELLED, list=LABEL, **fields))


def _number_of(result: QueryResult) -> int:
    return int(result.variables[0].value) if result.variables else 0


def _is_cancelled_by_celery(task: Task) -> bool:
    """A worker that retries or discards a task fails its attempt in the same transaction."""
    return any(
        (one.outcome, one.finished_at_ms) == (ATTEMPT_OUTCOME_FAILED, task.finished_at_ms)
        for one in task.history
    )


def _mark_as_revoked(message: Any) -> None:
    """Does what Celery does when it discards a revoked task."""
    app, consumer = celery_worker.controller.app, celery_worker.controller.consumer
    reply = {name: message.properties.get(name) for name in ("reply_to", "correlation_id")}
    request = Context(message.headers, **reply)
    # An operator may have cancelled a pickle that kills workers, so only a chord justifies that risk.
    if message.content_type == "application/json" or request.group:
        message.accept = consumer.task_consumer.accept
        with suppress(Exception):
            args, kwargs, canvas = message.payload
            request.update(canvas or {}, args=args, kwargs=kwargs)
    task = app.tasks.get(request.task)
    backend = (task or app).backend
    is_readable = backend.persistent and not isinstance(backend, DisabledBackend)
    # A running task is not stopped, so it may have finished since.
    if is_readable and backend.get_state(request.id) in (states.SUCCESS, states.FAILURE):
        return
    stores = not request.ignore_result or bool(task and task.store_errors_even_if_ignored)
    backend.mark_as_revoked(request.id, "cancelled", request=request, store_result=stores)
    details = {"terminated": False, "signum": None, "expired": False}
    if consumer.event_dispatcher:
        consumer.event_dispatcher.send("task-revoked", uuid=request.id, **details)
    signals.task_revoked.send(task, request=request, **details)
