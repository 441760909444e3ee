"""Lists the tasks that match a filter."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import Any, get_args

from .connection import Connection
from .errors import converting
from .gen.task_selection_pb2 import TaskFilter
from .gen.task_service_pb2 import ListTasksRequest
from .listing import Listing, Page
from .options import KEY, each, wire_text
from .task_info import Status, TaskInfo

PAGE = 100


def _epoch_ms(time: datetime) -> int:
    return round(time.timestamp() * 1000)


NAMES = "a string or a list of strings"
#: For each filter: its field in the request, its conversion and the values that it accepts.
FILTERS: dict[str, tuple[str, Callable[[Any], Any], str]] = {
    "status": (
        "statuses",
        lambda status: [f"TASK_STATUS_{one.upper()}" for one in each(status)],
        f"one of: {', '.join(get_args(Status))}",
    ),
    "type": ("types", each, NAMES),
    "queue": ("queues", each, NAMES),
    "worker": ("worker_ids", each, NAMES),
    "text": ("text", lambda text: text, "a string"),
    "error": ("error", lambda text: text, "a string"),
    "concurrency_key": ("concurrency_key", wire_text, KEY),
    "parent": ("parent", lambda id: id, "a task ID"),
    "since": ("from_ms", _epoch_ms, "a datetime"),
    "until": ("to_ms", _epoch_ms, "a datetime"),
}


def tasks_like(connection: Connection, order: str, **filters: Any) -> Listing[TaskInfo]:
    with converting("order", order, '"newest" or "oldest"'):
        first = ListTasksRequest(order=f"TASK_ORDER_{order.upper()}", limit=PAGE)
    for name, value in filters.items():
        if value is not None:
            field, convert, expected = FILTERS[name]
            with converting(name, value, expected):
                first.filter.MergeFrom(TaskFilter(**{field: convert(value)}))

    async def page(cursor: str) -> Page[TaskInfo]:
        for name in ("concurrency_key", "parent"):
            if filters[name] is not None:
                await connection.require_version(name)
        request = ListTasksRequest(cursor=cursor)
        request.MergeFrom(first)
        answer = await connection.read(lambda node: node.tasks.ListTasks, request)
        return [TaskInfo.of(task) for task in answer.tasks], answer.next_cursor

    return Listing(connection, page)
