"""Counts, reads and purges the messages in a queue of the mesh, which other tasks can share."""

from collections.abc import Iterator

from ..client.base import Client
from ..client.store import Store
from ..gen.cluster_service_pb2 import WORKER_STATE_ACTIVE, ListWorkersRequest
from ..gen.query_pb2 import FoundTask, Query, TaskRange
from ..gen.task_pb2 import TASK_STATE_DELAYED, TASK_STATE_PENDING, Task, TaskState
from ..gen.transaction_pb2 import Change, EachChange, ReportChange, TaskRef, Transaction
from .large_messages import PARTS_LABEL
from .names import LABEL

# A publisher must not import the steps, which handles need.
lazy from ..client.search import change_tasks

#: The labels of a worker.
LABELS = (LABEL, PARTS_LABEL)
PAGE_SIZE = 100
#: Other calls wait while Redis cancels a page.
PURGE_PAGE_SIZE = 500


def is_message(task: Task) -> bool:
    """Whether Celery's workers would take it."""
    return LABEL in task.requires and set(task.requires).issubset(LABELS)


def count(store: Store, queue: str, state: TaskState = TASK_STATE_PENDING) -> int:
    ranges = [TaskRange(state=state), TaskRange(state=state, list=LABEL)]
    listed, own = store.query(queue, [Query(range=one) for one in ranges])
    if listed.count == own.count:
        return own.count
    # The default list has either messages that were stored without a list, or another framework's jobs.
    [others] = store.query(queue, [Query(range=TaskRange(state=state, limit=1))])
    is_own = any(LABEL in found.task.requires for found in others.tasks)
    return listed.count if is_own else own.count


def listed_tasks(
    store: Store, queue: str, state: TaskState, list: str | None = None
) -> Iterator[FoundTask]:
    """:param list: None for all lists"""
    query = Query(range=TaskRange(state=state, end=-1, limit=PAGE_SIZE, list=list))
    while True:
        [page] = store.query(queue, [query])
        yield from page.tasks
        if not page.cursor:
            return
        query.range.cursor = page.cursor


def has_worker(app: Client, queue: str) -> bool:
    connection = app.connection
    listed = connection.read(lambda node: node.cluster.ListWorkers, ListWorkersRequest())
    return any(
        one.state == WORKER_STATE_ACTIVE and queue in one.queues and LABEL in one.labels
        for one in connection.run(listed).workers
    )


def purge(app: Client, queue: str, keeps_delayed: bool) -> int:
    connection = app.connection
    states = [TASK_STATE_PENDING] if keeps_delayed else [TASK_STATE_DELAYED, TASK_STATE_PENDING]
    listed = sum(_cancel_listed(app.store, queue, state) for state in states)
    # A search is slower, but it also finds the messages that are not on Celery's list.
    statuses = ["pending"] if keeps_delayed else ["pending", "scheduled"]
    waiting = {"queue": queue, "status": statuses}
    search = change_tasks(connection, "cancel", waiting, False, label=LABEL)
    return listed + connection.background.run(search)


def _cancel_listed(store: Store, queue: str, state: TaskState) -> int:
    changes = [Change(cancel=TaskRef(states=[state])), Change(report=ReportChange())]
    # The leader holds the next messages in memory, and would load others to replace them.
    each = EachChange(
        state=state, list=LABEL, reversed=True, limit=PURGE_PAGE_SIZE, changes=changes
    )
    cancelled = 0
    while True:
        result = store.transact(Transaction(queue=queue, changes=[Change(each=each)]))
        cancelled += len(result.reports)
        if not result.HasField("cursor"):
            return cancelled
        each.cursor = result.cursor
