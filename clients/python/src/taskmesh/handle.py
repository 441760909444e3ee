"""The status and result of a submitted task."""

from __future__ import annotations

import asyncio
import json
from typing import Generic, TypeVar, cast

from .connection import Connection, within
from .errors import RefusedError, TaskFailedError, UnavailableError
from .gen import task_pb2
from .gen.task_service_pb2 import CancelTaskRequest, GetTaskRequest
from .task_info import Status, TaskInfo

__all__ = ["Handle", "Status", "TaskInfo"]

R = TypeVar("R")

#: How long one read waits for the end of a task before it is made anew, in seconds.
AWAIT = 20.0
LEAST_AWAIT = 1.0
#: Pause between reads where the nodes let none of them wait, or cannot be reached.
POLL = 0.25


class Handle(Generic[R]):
    """Each blocking method has an asyncio variant with the prefix `a`."""

    def __init__(
        self, connection: Connection, id: str, created: bool = False, index: int = 0
    ) -> None:
        self._connection = connection
        self.id = id
        #: False if the submission was deduplicated; the handle then refers to the existing task.
        self.created = created
        #: A read that is as new as this sees the task.
        self._index = index

    def __repr__(self) -> str:
        return f"<Handle {self.id}>"

    def result(self, timeout: float | None = None) -> R:
        """Waits for the handler's return value, for at most `timeout` seconds if given.

        :raises TaskFailedError: if the task is dead or was cancelled
        :raises TimeoutError: if the wait times out, which does not cancel the task
        """
        return self._connection.background.run(self._within(timeout))

    async def aresult(self, timeout: float | None = None) -> R:
        return await self._connection.background.arun(self._within(timeout))

    def info(self) -> TaskInfo:
        return self._connection.run(self._info())

    async def ainfo(self) -> TaskInfo:
        return await self._connection.arun(self._info())

    def cancel(self) -> None:
        """Cancels the task. A running handler is signalled to stop.

        :raises RefusedError: "already_ended"
        """
        self._connection.run(self._cancel())

    async def acancel(self) -> None:
        await self._connection.arun(self._cancel())

    async def _within(self, timeout: float | None) -> R:
        return await within(
            timeout, self._result(), f"task {self.id} was not cancelled and may still finish"
        )

    async def _result(self) -> R:
        wait = AWAIT
        while True:
            try:
                task = await self._get(wait)
                if task.status == task_pb2.TASK_STATUS_COMPLETED:
                    if task.unopened:
                        message = f"the result of task {self.id} cannot be read: {task.unopened}"
                        raise RefusedError("unopened", message)
                    if task.payload_hidden:
                        message = f"the result of task {self.id} requires the operate role"
                        raise RefusedError("forbidden", message)
                    return cast(R, json.loads(task.result or "null"))
                if task.status in (task_pb2.TASK_STATUS_DEAD, task_pb2.TASK_STATUS_CANCELLED):
                    raise TaskFailedError(TaskInfo.of(task))
                if wait > 0:
                    continue
            except RefusedError as error:
                if error.field != "wait":
                    raise
                # Longer than the nodes allow.
                wait = wait / 2 if wait > LEAST_AWAIT else 0
                continue
            except UnavailableError:
                pass
            await asyncio.sleep(POLL)

    async def _info(self) -> TaskInfo:
        return TaskInfo.of(await self._get(0))

    async def _get(self, wait: float) -> task_pb2.Task:
        request = GetTaskRequest(id=self.id, wait_ms=round(wait * 1000), min_index=self._index)
        response = await self._connection.mesh.call(
            lambda node: node.tasks.GetTask,
            lambda _: request,
            retry_for=self._connection.retry_for,
            first_try=wait + 2,
        )
        return cast(task_pb2.Task, response.task)

    async def _cancel(self) -> None:
        await self._connection.change(
            lambda node: node.tasks.CancelTask, CancelTaskRequest(id=self.id)
        )
