"""Iteration over paginated lists."""

import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from itertools import islice
from typing import Any, Protocol

#: The items and the cursor of the next page, which is empty after the last one.
type Page[T] = tuple[Iterable[T], str]


class Caller(Protocol):
    """Runs a coroutine in the background loop."""

    def run[T](self, work: Coroutine[Any, Any, T]) -> T: ...
    async def arun[T](self, work: Coroutine[Any, Any, T]) -> T: ...


class Listing[T]:
    """Supports `for` and `async for`. Each iteration fetches pages on demand."""

    def __init__(
        self,
        connection: Caller,
        fetch: Callable[[str], Coroutine[Any, Any, Page[T]]],
        limit: int = sys.maxsize,
    ) -> None:
        self._connection = connection
        self._fetch = fetch
        self._limit = limit

    def __iter__(self) -> Iterator[T]:
        cursor, remaining = "", self._limit
        while remaining > 0:
            items, cursor = self._connection.run(self._fetch(cursor))
            for item in islice(items, remaining):
                remaining -= 1
                yield item
            if cursor == "":
                return

    async def __aiter__(self) -> AsyncIterator[T]:
        cursor, remaining = "", self._limit
        while remaining > 0:
            items, cursor = await self._connection.arun(self._fetch(cursor))
            for item in islice(items, remaining):
                remaining -= 1
                yield item
            if cursor == "":
                return
