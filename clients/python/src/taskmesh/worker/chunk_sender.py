"""Sends the chunks that a worker's handlers stream."""

import asyncio
import threading
from collections import deque
from collections.abc import Callable

from ..chunks import GAP
from ..errors import TaskmeshError, is_temporary, warn_once
from ..gen.stream_service_pb2 import AppendChunksRequest, AttemptChunks
from ..transport.connection import Connection
from .attempt import Attempt

MAX_CHUNKS_PER_CALL, MAX_BYTES_PER_CALL = 1_000, 1_048_576
#: Beyond it, the oldest chunks are dropped, which readers see as a gap.
MAX_UNSENT_BYTES = 8 * 1_048_576
#: What a chunk counts against that limit, in addition to its size.
OVERHEAD_BYTES = 128
#: The least time between the starts of two calls. Fewer, larger calls cost the mesh less.
CALL_SECONDS = 0.01
RETRY_SECONDS = 0.2


class ChunkSender:
    """One call is in flight at a time, which keeps the chunks in order.

    Any thread can call `add`. Everything else runs in the background loop.

    :param on_sent: receives an attempt that has no unsent chunks any more
    """

    def __init__(self, connection: Connection, on_sent: Callable[[Attempt], object]) -> None:
        self._connection, self._on_sent = connection, on_sent
        #: Oldest first, each with its number in its attempt.
        self._unsent: deque[tuple[Attempt, int, bytes]] = deque()
        self._unsent_bytes = 0
        #: For each attempt with dropped chunks, the number that follows them.
        self._gaps: dict[Attempt, int] = {}
        self._lock, self._is_idle = threading.Lock(), True
        self._loop, self._has_work = connection.background.loop, asyncio.Event()

    def add(self, attempt: Attempt, chunk: bytes) -> None:
        if attempt.outcome is not None or attempt.report is not None:
            return
        with self._lock:
            self._unsent.append((attempt, attempt.chunks_streamed, chunk))
            self._unsent_bytes += len(chunk) + OVERHEAD_BYTES
            attempt.chunks_streamed += 1
            while self._unsent_bytes > MAX_UNSENT_BYTES:
                owner, number, _ = self._take_oldest()
                self._gaps[owner] = number + 1
            if self._is_idle:
                self._loop.call_soon_threadsafe(self._has_work.set)
                self._is_idle = False

    async def run(self) -> None:
        """Runs until it is cancelled."""
        while await self._has_work.wait():
            with self._lock:
                parts = self._take_call()
                self._is_idle = not parts
            if parts:
                await self._send(parts)
            else:
                self._has_work.clear()

    def _take_oldest(self) -> tuple[Attempt, int, bytes]:
        self._unsent_bytes -= len(self._unsent[0][2]) + OVERHEAD_BYTES
        return self._unsent.popleft()

    async def _send(self, parts: dict[Attempt, AttemptChunks]) -> None:
        next_call_at = self._loop.time() + CALL_SECONDS
        await self._append(AppendChunksRequest(attempts=parts.values()))
        for attempt, part in parts.items():
            attempt.chunks_sent = part.sequence + len(part.chunks)
            if attempt.chunks_sent >= attempt.chunks_streamed:
                self._on_sent(attempt)
        await asyncio.sleep(next_call_at - self._loop.time())

    def _take_call(self) -> dict[Attempt, AttemptChunks]:
        # A gap goes first, so that it is reported even if no chunk follows it.
        gaps = list(self._gaps)[:MAX_CHUNKS_PER_CALL]
        parts = {attempt: _part_of(attempt, self._gaps.pop(attempt)) for attempt in gaps}
        size_bytes = 0
        for _ in range(min(len(self._unsent), MAX_CHUNKS_PER_CALL - len(parts))):
            size_bytes += len(self._unsent[0][2])
            if size_bytes > MAX_BYTES_PER_CALL:
                break
            attempt, _, chunk = self._unsent[0]
            if chunk == GAP and attempt in parts and parts[attempt].chunks:
                break
            attempt, number, chunk = self._take_oldest()
            if chunk == GAP:
                parts[attempt] = _part_of(attempt, number + 1)
                continue
            if attempt not in parts:
                parts[attempt] = _part_of(attempt, number)
            parts[attempt].chunks.append(chunk.decode())
        return parts

    async def _append(self, request: AppendChunksRequest) -> None:
        while True:
            try:
                await self._connection.read(lambda node: node.streams.AppendChunks, request)
                return
            except TaskmeshError as error:
                if error.code == "not_upgraded" or not is_temporary(error):
                    warn_once(f"streamed chunks are dropped: {error}")
                    return
                await asyncio.sleep(error.retry_after or RETRY_SECONDS)


def _part_of(attempt: Attempt, sequence: int) -> AttemptChunks:
    task = attempt.assigned
    return AttemptChunks(task_id=task.task_id, fence=task.fence, sequence=sequence)
