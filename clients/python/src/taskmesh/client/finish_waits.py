"""Waits for any number of tasks. Used only in the background loop."""

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import Context
from weakref import WeakKeyDictionary

from ..errors import TaskmeshError
from ..gen import task_pb2
from ..gen.task_service_pb2 import WatchTasksRequest, WatchTasksResponse
from ..transport.connection import Connection
from .watch import RETRY_SECONDS, follow

FINISHED = (
    task_pb2.TASK_STATUS_COMPLETED,
    task_pb2.TASK_STATUS_DEAD,
    task_pb2.TASK_STATUS_CANCELLED,
)
#: Further waits share a watch, which receives every change of the mesh.
MAX_LONG_POLLS = 500

#: Reads the task, given the seconds to wait and the log index that the read must include.
type ReadTask = Callable[[float, int], Awaitable[task_pb2.Task]]


class FinishWaits:
    def __init__(self) -> None:
        self._long_polls = 0
        self._waiters: dict[str, set[asyncio.Event]] = {}
        self._watching: asyncio.Task[None] | None = None
        #: A read that includes it has every change that the watch has passed.
        self._index: int | None = None

    @staticmethod
    def of(connection: Connection) -> FinishWaits:
        loop = connection.background.loop
        return _by_loop.get(loop) or _by_loop.setdefault(loop, FinishWaits())

    async def wait(
        self, connection: Connection, id: str, seconds: float, read: ReadTask
    ) -> task_pb2.Task:
        """Returns the task once it has finished. It may return earlier, after `seconds`."""
        if self._long_polls >= MAX_LONG_POLLS and not connection.is_local:
            return await self._wait_for_change(connection, id, read)
        self._long_polls += 1
        try:
            return await read(seconds, 0)
        finally:
            self._long_polls -= 1

    async def _wait_for_change(
        self, connection: Connection, id: str, read: ReadTask
    ) -> task_pb2.Task:
        changed = asyncio.Event()
        self._waiters.setdefault(id, set()).add(changed)
        if self._watching is None:
            self._watching = asyncio.create_task(self._watch(connection), context=Context())
        if self._index is not None:
            changed.set()
        try:
            while True:
                await changed.wait()
                changed.clear()
                if (task := await read(0, self._index or 0)).status in FINISHED:
                    return task
        finally:
            self._waiters[id].remove(changed)
            if not self._waiters[id]:
                del self._waiters[id]
            if not self._waiters and self._watching is not None:
                self._watching.cancel()
                self._watching = self._index = None

    async def _watch(self, connection: Connection) -> None:
        while True:
            try:
                await follow(connection, WatchTasksRequest(), self._receive)
            except TaskmeshError:
                # If the error is permanent, the waiters' own reads raise it too.
                self._index = None
                self._wake_all()
                await asyncio.sleep(RETRY_SECONDS)

    async def _receive(self, batch: WatchTasksResponse) -> None:
        if self._index is None:
            self._wake_all()
        self._index = max(0, batch.index - 1, *(change.index for change in batch.changes))
        for change in batch.changes:
            if change.status in FINISHED:
                for changed in self._waiters.get(change.id, ()):
                    changed.set()

    def _wake_all(self) -> None:
        for waiters in self._waiters.values():
            for changed in waiters:
                changed.set()


#: Each connection has its own loop in each process.
_by_loop: WeakKeyDictionary[asyncio.AbstractEventLoop, FinishWaits] = WeakKeyDictionary()
