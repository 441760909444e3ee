"""The status and result of a submitted task."""

import asyncio
import json
from collections.abc import Callable, Coroutine
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any, Literal, cast

from ..errors import (
    RefusedError,
    TaskFailedError,
    UnavailableError,
    converting,
    invalid,
    require_readable,
)
from ..gen import task_pb2
from ..gen.steps_pb2 import ListTaskStepsRequest, SendEventRequest
from ..gen.stream_service_pb2 import StreamPosition
from ..gen.task_service_pb2 import (
    CancelTaskRequest,
    DeleteTaskRequest,
    EditTaskRequest,
    RetryTaskRequest,
)
from ..gen.workflow_pb2 import Resolution
from ..listing import Listing, Page
from ..round_trip import untyped_json
from ..steps.current_task import parent_engine
from ..steps.mode import Mode, block_on
from ..steps.step_values import step_json
from ..task_info import Status, StepFailure, StepInfo, TaskInfo
from ..times import AWARE_DATETIME, Duration, epoch_ms, milliseconds, seconds_of
from ..transport.connection import Connection, with_timeout
from ..transport.writer import name_writer
from ..values import MismatchError, restore
from .finish_waits import FINISHED, FinishWaits
from .option_values import Priority, wire_priority
from .stream import StreamItem, next_items
from .variants import variants

__all__ = ["Handle", "Status", "TaskInfo"]

Difference = Literal["type", "queue", "data"]

#: How long one read waits for a task to finish before it is repeated.
LONG_POLL_SECONDS = 20.0
MIN_LONG_POLL_SECONDS = 1.0
#: The delay between reads if the nodes allow no waiting or are unreachable.
POLL_SECONDS = 0.25


class Handle[R]:
    """Each blocking method has an asyncio variant with the prefix `a`."""

    def __init__(
        self,
        connection: Connection,
        id: str,
        created: bool = False,
        index: int = 0,
        result_types: Callable[[str], Any] = lambda _: Any,
        differs: tuple[Difference, ...] = (),
    ) -> None:
        self._connection = connection
        self.id = id
        #: False if the submission was deduplicated; the handle then refers to the existing task.
        self.created = created
        #: The fields in which that existing task differs from the submission.
        self.differs = differs
        #: A read at this log index or later sees the task.
        self._index = index
        self._result_types = result_types

    def __repr__(self) -> str:
        return f"<Handle {self.id}>"

    def result(self, timeout: Duration | None = None) -> R:
        """Waits for the handler's return value, for at most `timeout` seconds if given.

        :raises TaskFailedError: if the task is dead or was cancelled
        :raises TimeoutError: if the wait times out, which does not cancel the task
        """
        return self._result_of(self._finished(timeout))

    async def aresult(self, timeout: Duration | None = None) -> R:
        return self._result_of(await self._afinished(timeout))

    def wait(self, timeout: Duration | None = None) -> TaskInfo:
        """Waits until the task has finished with any outcome."""
        return TaskInfo.of(self._finished(timeout))

    async def await_(self, timeout: Duration | None = None) -> TaskInfo:
        return TaskInfo.of(await self._afinished(timeout))

    async def _info(self) -> TaskInfo:
        return TaskInfo.of(await self._get(0))

    info, ainfo = variants(_info)

    async def _cancel(self, *, descendants: bool = False) -> TaskInfo:
        """Cancels the task. A running handler is signalled to stop.

        :param descendants: also cancel its children, their children and so on
        :raises RefusedError: "already_ended"
        """
        request = CancelTaskRequest(id=self.id, descendants=descendants)
        response = await self._connection.change(lambda node: node.tasks.CancelTask, request)
        return TaskInfo.of(response.task)

    cancel, acancel = variants(_cancel)

    async def _retry(
        self, *, dependents: bool = False, from_step: str | None = None, failed: bool = False
    ) -> TaskInfo:
        """Runs a dead or cancelled task again. It keeps its steps.

        :param dependents: also retry the dependents and descendants that were cancelled with it
        :param from_step: discard this step and all later ones; events and children are kept
        :param failed: also retry its dead children
        :raises RefusedError: "not_retryable"
        """
        request = RetryTaskRequest(
            id=self.id, dependents=dependents, from_step=from_step, failed=failed
        )
        response = await self._connection.change(lambda node: node.tasks.RetryTask, request)
        return TaskInfo.of(response.task)

    retry, aretry = variants(_retry)

    def resolve(self, step: str | None = None, *, done: bool, value: Any = ...) -> TaskInfo:
        """Records whether a step of a stopped task has taken effect, and retries the task.

        :param step: its name, or "undo:" and its name; default: the one at which the task stopped
        :param value: the result of a step that is done; default: the recorded one, or None
        :raises RefusedError: "not_retryable" if the task is not stopped
        """
        return self._connection.run(self._resolve(self._resolution(step, done, value)))

    async def aresolve(self, step: str | None = None, *, done: bool, value: Any = ...) -> TaskInfo:
        return await self._connection.arun(self._resolve(self._resolution(step, done, value)))

    def edit(
        self,
        *,
        data: Any = ...,
        job_data: Any = ...,
        priority: Priority | None = None,
        delay: Duration | None = None,
        run_at: datetime | None = None,
    ) -> TaskInfo:
        """Changes the given fields of a task that is neither running nor finished.

        :param data: replaces all data; for a Python task, a dict of its arguments by name
        :param job_data: replaces only the own data of a BullMQ or Celery job
        :param delay: counted from now
        :raises RefusedError: "not_editable", "already_ended"
        """
        request = self._edit_request(data, job_data, priority, delay, run_at)
        return self._connection.background.run(self._write(self._edit, request))

    async def aedit(
        self,
        *,
        data: Any = ...,
        job_data: Any = ...,
        priority: Priority | None = None,
        delay: Duration | None = None,
        run_at: datetime | None = None,
    ) -> TaskInfo:
        request = self._edit_request(data, job_data, priority, delay, run_at)
        return await self._connection.background.arun(self._write(self._edit, request))

    async def _delete(self) -> None:
        """Permanently deletes a finished task with its result, steps and logs.

        :raises RefusedError: "not_deletable"
        """
        request = DeleteTaskRequest(id=self.id)
        await self._connection.change(lambda node: node.tasks.DeleteTask, request)

    delete, adelete = variants(_delete)

    def send_event(self, name: str, value: Any = None, *, event_id: str | None = None) -> bool:
        """Delivers a value to `wait_for_event`, even if the task is not waiting yet.

        :param event_id: queues the event behind earlier ones of its name, and makes a resend safe
        :returns: False for a resend
        :raises RefusedError: "key_reused" if an event with the same name and ID has another value
        """
        request = self._event_request(name, value, event_id)
        return self._connection.background.run(self._write(self._connection.send_event, request))

    async def asend_event(
        self, name: str, value: Any = None, *, event_id: str | None = None
    ) -> bool:
        request = self._event_request(name, value, event_id)
        return await self._connection.background.arun(
            self._write(self._connection.send_event, request)
        )

    def stream(self, *, after: str | None = None, descendants: bool = False) -> Listing[StreamItem]:
        """The task's live output, once and in order, until the task has finished. Supports `for`
        and `async for`, and resumes automatically after an outage.

        :param after: the `cursor` of the last item that was received; default: from the start
        :param descendants: include the items of its children, their children and so on
        :raises RefusedError: "not_found", "invalid_cursor"
        """
        with converting("after", after, "the cursor of an item"):
            start = StreamPosition(id=self.id, after=after)
        with converting("descendants", descendants, "True or False"):
            start.descendants = descendants
        return Listing(self._connection.background, partial(next_items, self._connection, start))

    def steps(self) -> Listing[StepInfo]:
        """The recorded steps, sleeps and events, oldest first. Supports `for` and `async for`."""
        return Listing(self._connection, self._steps_page)

    def step_failures(self) -> Listing[StepFailure]:
        """The failed tries of steps, oldest first. Supports `for` and `async for`."""
        return Listing(self._connection, self._failures_page)

    def _result_of(self, task: task_pb2.Task) -> R:
        if task.status != task_pb2.TASK_STATUS_COMPLETED:
            raise TaskFailedError(TaskInfo.of(task))
        require_readable(task, f"the result of task {self.id}")
        annotation = self._result_types(task.type)
        try:
            return cast(R, restore(json.loads(task.result or "null"), annotation, "result"))
        except MismatchError as error:
            rule = f"of task {self.id} does not match the return annotation: {error}"
            raise invalid("result", rule) from error

    def _event_request(self, name: str, value: Any, event_id: str | None) -> SendEventRequest:
        try:
            text = untyped_json(value, "value")
        except ValueError as error:
            raise invalid("value", f"cannot be sent: {error}") from error
        with converting("name", name, "a string"):
            request = SendEventRequest(id=self.id, name=name, value=text)
        if event_id is not None:
            with converting("event_id", event_id, "a string"):
                request.event_id = event_id
        return request

    def _resolution(self, step: str | None, done: bool, value: Any) -> Resolution:
        if not isinstance(done, bool):
            raise invalid("done", f"must be True or False, not {done!r}")
        with converting("step", step, "a step's name"):
            resolution = Resolution(step=step, done=done)
        if value is not ...:
            if not done:
                raise invalid("value", "requires done=True")
            try:
                resolution.value = step_json(value, Any)
            except ValueError as error:
                raise invalid("value", f"cannot be sent: {error}") from error
        return resolution

    async def _resolve(self, resolution: Resolution) -> TaskInfo:
        request = RetryTaskRequest(id=self.id, resolution=resolution)
        response = await self._connection.change(lambda node: node.tasks.RetryTask, request)
        return TaskInfo.of(response.task)

    def _edit_request(
        self,
        data: Any,
        job_data: Any,
        priority: Priority | None,
        delay: Duration | None,
        run_at: datetime | None,
    ) -> EditTaskRequest:
        request = EditTaskRequest(id=self.id)
        for field, value in (("data", data), ("job_data", job_data)):
            if value is not ...:
                try:
                    setattr(request, field, untyped_json(value, field))
                except ValueError as error:
                    raise invalid(field, f"cannot be sent: {error}") from error
        if priority is not None:
            with converting("priority", priority, '0 to 9, "high", "normal" or "low"'):
                request.priority = wire_priority(priority)
        if delay is not None:
            with converting("delay", delay, "seconds or a timedelta"):
                request.delay_ms = milliseconds(delay)
        if run_at is not None:
            with converting("run_at", run_at, AWARE_DATETIME):
                request.run_at_ms = epoch_ms(run_at)
        return request

    async def _write[W](self, send: Callable[[Any], Coroutine[Any, Any, W]], request: Any) -> W:
        def send_named() -> Coroutine[Any, Any, W]:
            name_writer(request)
            return send(request)

        return await self._connection.write(send_named)

    async def _edit(self, request: EditTaskRequest) -> TaskInfo:
        response = await self._connection.change(lambda node: node.tasks.EditTask, request)
        return TaskInfo.of(response.task)

    def _finished(self, timeout: Duration | None) -> task_pb2.Task:
        return block_on(self._wait(timeout, Mode.BLOCKING))

    async def _afinished(self, timeout: Duration | None) -> task_pb2.Task:
        return await self._wait(timeout, Mode.ASYNC)

    async def _wait(self, timeout: Duration | None, mode: Mode) -> task_pb2.Task:
        background, work = self._connection.background, self._wait_with_timeout(timeout)
        if (engine := parent_engine(self._connection)) and engine.is_workflow:
            return cast(task_pb2.Task, await engine.wait_for_handle(self.id, work, mode))
        return background.run(work) if mode is Mode.BLOCKING else await background.arun(work)

    async def _wait_with_timeout(self, timeout: Duration | None) -> task_pb2.Task:
        seconds = None if timeout is None else seconds_of(timeout)
        timeout_detail = f"task {self.id} was not cancelled and may still finish"
        with self._connection.explaining_timeout():
            return await with_timeout(seconds, self._poll_until_finished(), timeout_detail)

    async def _poll_until_finished(self) -> task_pb2.Task:
        wait, waits = LONG_POLL_SECONDS, FinishWaits.of(self._connection)
        while True:
            try:
                task = await waits.wait(self._connection, self.id, wait, self._get)
                if task.status in (task_pb2.TASK_STATUS_DEAD, task_pb2.TASK_STATUS_CANCELLED):
                    # A node that lags may not have seen a retry yet.
                    with suppress(UnavailableError):
                        task = await self._get(0, linearizable=True)
                if task.status in FINISHED:
                    return task
                if wait > 0:
                    continue
            except RefusedError as error:
                if error.field != "wait":
                    raise
                # The wait exceeds the nodes' limit.
                wait = wait / 2 if wait > MIN_LONG_POLL_SECONDS else 0
                continue
            except UnavailableError:
                pass
            await asyncio.sleep(POLL_SECONDS)

    async def _get(
        self, wait: float, min_index: int = 0, *, linearizable: bool = False
    ) -> task_pb2.Task:
        return await self._connection.get_task(
            self.id, wait, max(self._index, min_index), linearizable
        )

    async def _steps_page(self, cursor: str) -> Page[StepInfo]:
        request = ListTaskStepsRequest(id=self.id, cursor=cursor)
        page = await self._connection.read(lambda node: node.tasks.ListTaskSteps, request)
        return map(StepInfo.of, page.steps), page.next_cursor

    async def _failures_page(self, cursor: str) -> Page[StepFailure]:
        request = ListTaskStepsRequest(id=self.id, cursor=cursor)
        page = await self._connection.read(lambda node: node.tasks.ListTaskSteps, request)
        return map(StepFailure.of, page.failures), page.next_cursor
