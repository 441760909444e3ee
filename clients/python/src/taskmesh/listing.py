"""Iteration over paginated lists."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from typing import Any, Generic, TypeVar

from .connection import Connection

T = TypeVar("T")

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
