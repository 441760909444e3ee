"""Lets the readers of live output share calls. Used only in the background loop."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context
from itertools import batched
from typing import Any

from ..gen.stream_service_pb2 import StreamPage, StreamPosition

#: The mesh's limit.
STREAMS_PER_CALL = 100
#: A read waits this long for others to join its call.
GATHER_SECONDS = 0.005

type Read = tuple[StreamPosition, asyncio.Future[StreamPage]]


class StreamReads:
    """A call returns for all of its streams once one has grown, so idle streams are kept apart."""

    def __init__(
        self, send: Callable[[Sequence[StreamPosition]], Awaitable[Sequence[StreamPage]]]
    ) -> None:
        self._send = send
        self._gathered: dict[bool, list[Read]] = {}
        self._calls: set[asyncio.Task[None]] = set()

    async def read(self, position: StreamPosition, is_idle: bool) -> StreamPage:
        loop = asyncio.get_running_loop()
        if is_idle not in self._gathered:
            self._gathered[is_idle] = []
            loop.call_later(GATHER_SECONDS, self._start_calls, is_idle, context=Context())
        page: asyncio.Future[StreamPage] = loop.create_future()
        self._gathered[is_idle].append((position, page))
        return await page

    def _start_calls(self, is_idle: bool) -> None:
        reads = [read for read in self._gathered.pop(is_idle) if not read[1].done()]
        for group in batched(reads, STREAMS_PER_CALL, strict=False):
            call = asyncio.create_task(self._serve(group))
            self._calls.add(call)
            call.add_done_callback(self._calls.discard)

    async def _serve(self, reads: Sequence[Read]) -> None:
        positions, futures = zip(*reads, strict=True)
        call = asyncio.ensure_future(self._send(positions))
        try:
            # The futures are done early only if all of their readers have left.
            left = asyncio.gather(*futures, return_exceptions=True)
            either: list[asyncio.Future[Any]] = [call, left]
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        finally:
            call.cancel()
        for at, future in enumerate(futures):
            if future.done():
                continue
            if error := call.exception():
                future.set_exception(error)
            else:
                future.set_result(call.result()[at])
