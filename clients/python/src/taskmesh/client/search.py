"""Lists the tasks that match a filter, and changes them in bulk."""

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import Any, Literal, TypedDict, get_args

from ..errors import converting, invalid
from ..gen.task_selection_pb2 import ChangeTasksRequest, CountTasksRequest, TaskFilter
from ..gen.task_service_pb2 import ListTasksRequest
from ..listing import Listing, Page
from ..task_info import Key, Status, TaskInfo, WaitReason
from ..times import AWARE_DATETIME, epoch_ms
from ..transport.connection import Connection
from .handle import Handle
from .options import KEY, as_sequence, wire_after, wire_text

PAGE_SIZE = 100
MAX_IDS = 1_000
EMPTY_RULE = "is empty, which would match every task: give a value, or omit it"


class Selection(TypedDict, total=False):
    """The filters of `App.list`, and `ids`. It needs at least one. An empty list selects nothing."""

    #: Selects every task, if there is no other filter.
    all: Literal[True]
    ids: Sequence[str | Handle[Any]]
    status: Status | Sequence[Status]
    type: str | Sequence[str]
    queue: str | Sequence[str]
    worker: str | Sequence[str]
    text: str
    error: str
    unique_key: Key
    debounce_key: Key
    idempotency_key: Key
    concurrency_key: Key
    parent: str
    since: datetime
    until: datetime
    finished_since: datetime
    finished_until: datetime
    waiting_for: WaitReason | Sequence[WaitReason]
    job_id: Key
    job_name: Key


STRINGS = "a string or a list of strings"
#: For each filter: its field in the request, its conversion and the values that it accepts.
FILTERS: dict[str, tuple[str, Callable[[Any], Any], str]] = {
    "status": (
        "statuses",
        lambda status: [f"TASK_STATUS_{one.upper()}" for one in as_sequence(status)],
        f"one of: {', '.join(get_args(Status))}",
    ),
    "type": ("types", as_sequence, STRINGS),
    "queue": ("queues", as_sequence, STRINGS),
    "worker": ("worker_ids", as_sequence, STRINGS),
    "text": ("text", lambda text: text, "a string"),
    "error": ("error", lambda text: text, "a string"),
    "concurrency_key": ("concurrency_key", wire_text, KEY),
    "unique_key": ("unique_key", wire_text, KEY),
    "debounce_key": ("debounce_key", wire_text, KEY),
    "idempotency_key": ("idempotency_key", wire_text, KEY),
    "ids": ("ids", wire_after, "a list of task IDs or handles"),
    "parent": ("parent", lambda id: id, "a task ID"),
    "since": ("from_ms", epoch_ms, AWARE_DATETIME),
    "until": ("to_ms", epoch_ms, AWARE_DATETIME),
    "finished_since": ("finished_from_ms", epoch_ms, AWARE_DATETIME),
    "finished_until": ("finished_to_ms", epoch_ms, AWARE_DATETIME),
    "waiting_for": (
        "waiting_for",
        lambda reasons: {"reasons": as_sequence(reasons)} if reasons else None,
        STRINGS,
    ),
    "job_id": ("job_id", wire_text, KEY),
    "job_name": ("job_name", wire_text, KEY),
}


#: The filters that take several values accept these.
LISTS = (list, tuple, set, frozenset)


def filter_of(filters: Mapping[str, Any]) -> TaskFilter | None:
    """Omits filters that are `...`. Returns None if one is an empty list, and selects nothing."""
    task_filter, is_possible = TaskFilter(), True
    for name, value in filters.items():
        if name not in FILTERS:
            raise invalid(name, f"is not a valid filter; use one of: {', '.join(FILTERS)}")
        if value is ...:
            continue
        if any(one in (None, "") for one in (value if isinstance(value, LISTS) else [value])):
            raise invalid(name, EMPTY_RULE)
        field, convert, expected = FILTERS[name]
        with converting(name, value, expected):
            part = TaskFilter(**{field: convert(value)})
        is_possible &= part != TaskFilter()
        task_filter.MergeFrom(part)
    return task_filter if is_possible else None


def strict_filter_of(selection: Mapping[str, Any]) -> TaskFilter | None:
    """For calls that need at least one filter."""
    if all(value is ... for value in selection.values()):
        raise invalid("filter", "is empty: give at least one, such as queue, or pass all=True")
    filters = dict(selection)
    if filters.pop("all", True) is not True:
        raise invalid("all", "must be True, or omitted")
    return filter_of(filters)


def list_tasks(
    connection: Connection,
    task_filter: TaskFilter | None,
    order: str = "newest",
    page_size: int = PAGE_SIZE,
) -> Listing[TaskInfo]:
    with converting("order", order, '"newest" or "oldest"'):
        first = ListTasksRequest(
            filter=task_filter, order=f"TASK_ORDER_{order.upper()}", limit=page_size
        )

    async def page(cursor: str) -> Page[TaskInfo]:
        if task_filter is None:
            return [], ""
        request = ListTasksRequest(cursor=cursor)
        request.MergeFrom(first)
        response = await connection.read(lambda node: node.tasks.ListTasks, request)
        return [TaskInfo.of(task) for task in response.tasks], response.next_cursor

    return Listing(connection, page)


async def change_tasks(
    connection: Connection,
    action: str,
    selection: Mapping[str, Any],
    dry_run: bool,
    descendants: bool = False,
    dependents: bool = False,
    label: str | None = None,
) -> int:
    """Returns the number of tasks that were changed. The time limit applies to each page."""
    task_filter = strict_filter_of(selection)
    if task_filter is None:
        return 0
    task_filter.MergeFrom(TaskFilter(label=label))

    async def page(chunk: TaskFilter, cursor: str) -> tuple[int, str]:
        name = f"TASK_ACTION_{action.upper()}"
        if dry_run:
            count = CountTasksRequest(action=name, filter=chunk, cursor=cursor)
            counted = await connection.read(lambda node: node.tasks.CountTasks, count)
            return counted.count, counted.next_cursor
        request = ChangeTasksRequest(
            action=name, filter=chunk, cursor=cursor, descendants=descendants, dependents=dependents
        )
        request.all = "all" in selection
        changed = await connection.change(lambda node: node.tasks.ChangeTasks, request)
        return len(changed.ids), changed.next_cursor

    ids, total = list(dict.fromkeys(task_filter.ids)), 0
    for start in range(0, max(1, len(ids)), MAX_IDS):
        chunk = TaskFilter()
        chunk.CopyFrom(task_filter)
        chunk.ids[:] = ids[start : start + MAX_IDS]
        cursor = None
        while cursor != "":
            count, cursor = await connection.timed(page(chunk, cursor or ""))
            total += count
    return total
