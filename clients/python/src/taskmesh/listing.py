"""Iteration over paginated lists, and the task search that returns one."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from typing import Any, Generic, TypeVar

from .connection import Connection
from .gen.task_selection_pb2 import TaskFilter
from .gen.task_service_pb2 import ListTasksRequest
from .task_info import Status, TaskInfo

T = TypeVar("T")

PAGE = 100

#: A page, and where the next one begins; empty at the end.
Page = tuple[Sequence[T], str]


class Listing(Generic[T]):
    """Supports `for` and `async for`. Each iteration fetches pages on demand."""

    def __init__(
        self, connection: Connection, fetch: Callable[[str], Coroutine[Any, Any, Page[T]]]
    ) -> None:
        self._connection = connection
        self._fetch = fetch

    def __iter__(self) -> Iterator[T]:
        after = ""
        while True:
            items, after = self._connection.run(self._fetch(after))
            yield from items
            if after == "":
                return

    async def __aiter__(self) -> AsyncIterator[T]:
        after = ""
        while True:
            items, after = await self._connection.arun(self._fetch(after))
            for item in items:
                yield item
            if after == "":
                return


def tasks_like(
    connection: Connection,
    status: Status | Sequence[Status],
    type: str | Sequence[str],
    queue: str | Sequence[str],
    text: str,
    concurrency_key: str | None = None,
) -> Listing[TaskInfo]:
    wanted = TaskFilter(
        statuses=[f"TASK_STATUS_{one.upper()}" for one in _each(status)],
        types=_each(type),
        queues=_each(queue),
        text=text,
        concurrency_key=concurrency_key,
    )

    async def page(cursor: str) -> Page[TaskInfo]:
        if concurrency_key is not None:
            await connection.require_keys("concurrency_key")
        request = ListTasksRequest(filter=wanted, limit=PAGE, cursor=cursor)
        answer = await connection.read(lambda node: node.tasks.ListTasks, request)
        return [TaskInfo.of(task) for task in answer.tasks], answer.next_cursor

    return Listing(connection, page)


def _each(values: str | Sequence[str]) -> Sequence[str]:
    return (values,) if isinstance(values, str) else values
