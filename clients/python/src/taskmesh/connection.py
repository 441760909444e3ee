"""An application's connection to a mesh: one for each process, made when it is first needed."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from typing import Any, TypeVar

from .background import BackgroundLoop
from .channel import Channels
from .errors import TimedOutError
from .forks import PerProcess
from .gen.task_service_pb2 import SubmitTaskRequest, SubmitTaskResponse
from .mesh import Mesh, Method, keys_not_supported
from .submissions import Submissions

T = TypeVar("T")


class Connection:
    def __init__(self, seeds: Sequence[str], channels: Channels, timeout: float) -> None:
        self._mesh = PerProcess(lambda: Mesh(seeds, channels))
        self._background = PerProcess(BackgroundLoop)
        self.timeout = timeout
        #: Time in which new tries are begun: the last one is left time to say why nobody answers.
        self.retry_for = timeout - min(2.0, timeout / 2)
        self._submissions = PerProcess(lambda: Submissions(self.mesh))

    @property
    def mesh(self) -> Mesh:
        """Use it only in the background loop."""
        return self._mesh.get()

    @property
    def background(self) -> BackgroundLoop:
        return self._background.get()

    async def submit(self, task: SubmitTaskRequest) -> SubmitTaskResponse:
        return await self._submissions.get().submit(task, self.retry_for)

    async def require_keys(self, field: str) -> None:
        if not await self.mesh.supports_keys(self.retry_for):
            raise keys_not_supported(field)

    async def read(self, method: Method, request: Any) -> Any:
        return await self.mesh.call(method, lambda _: request, retry_for=self.retry_for)

    async def change(self, method: Method, request: Any) -> Any:
        """Done once, however often it is sent: `request` has a field `operation`."""
        return await self.mesh.change(method, request, retry_for=self.retry_for)

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Blocks until it is done. :raises TimedOutError:"""
        return self.background.run(within(self.timeout, work))

    async def arun(self, work: Coroutine[Any, Any, T]) -> T:
        """Cancelled, it gives the work up. :raises TimedOutError:"""
        return await self.background.arun(within(self.timeout, work))


async def within(
    seconds: float | None,
    work: Coroutine[Any, Any, T],
    late: str = "the operation may or may not have been applied",
) -> T:
    try:
        async with asyncio.timeout(seconds):
            return await work
    except TimeoutError:
        raise TimedOutError(f"no response within {seconds} s: {late}") from None
