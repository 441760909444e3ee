"""Follows task changes in log order, and resumes on another node if the stream breaks."""

import asyncio
import math
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Self

from ..errors import RefusedError, UnavailableError, invalid
from ..gen.task_service_pb2 import WatchTasksRequest, WatchTasksResponse
from ..task_info import OUTCOMES, Status, status_of, time_of
from ..transport.channel import RpcError
from ..transport.clocks import monotonic
from ..transport.connection import Connection
from ..transport.mesh import AVOID_SECONDS
from ..transport.outcomes import CallOutcome, classify_failure

EVENT_ID = re.compile(r"(\d{1,15})(?:-(\d{1,9}))?")
RETRY_SECONDS = 0.2


@dataclass(frozen=True)
class EndedAttempt:
    attempt: int
    outcome: str
    error: str | None


@dataclass(frozen=True)
class TaskChange:
    id: str
    type: str
    queue: str
    status: Status
    at: datetime
    #: The current or last attempt; None before the first.
    attempt: int | None
    worker_id: str | None
    #: Set if the change ended an attempt without completing the task.
    ended: EndedAttempt | None
    #: Pass it as `last_event_id` to resume after this change.
    event_id: str

    @classmethod
    def of(cls, change: WatchTasksResponse) -> TaskChange:
        outcome = OUTCOMES.get(change.ended.outcome, "unknown")
        ended = EndedAttempt(change.ended.attempt, outcome, change.ended.error or None)
        return cls(
            id=change.id,
            type=change.type,
            queue=change.queue,
            status=status_of(change.status),
            at=time_of(change.at_ms),
            attempt=change.attempt or None,
            worker_id=change.worker_id or None,
            ended=ended if change.HasField("ended") else None,
            event_id=f"{change.index}-{change.position}",
        )


class Watch:
    """Supports `for` and `async for`. Leaving the loop closes the stream.

    :raises RefusedError: "events_gone" if missed changes are no longer retained
    """

    def __init__(
        self,
        connection: Connection,
        request: WatchTasksRequest,
        last_event_id: str | None,
        is_empty: bool = False,
    ) -> None:
        self._connection, self._is_empty = connection, is_empty
        #: Its position follows the last change that the caller received.
        self._request = request
        if last_event_id is not None:
            match = EVENT_ID.fullmatch(str(last_event_id))
            if match is None:
                raise invalid("last_event_id", "must be the event_id of a change")
            if match[2] is None:
                request.from_index = int(match[1]) + 1
            else:
                request.from_index, request.from_position = int(match[1]), int(match[2]) + 1

    def ready(self) -> Self:
        """Fixes the starting point, so that the watch includes every later change."""
        self._connection.run(self._find_start())
        return self

    async def aready(self) -> Self:
        await self._connection.arun(self._find_start())
        return self

    def __iter__(self) -> Iterator[TaskChange]:
        if self._is_empty:
            return
        self.ready()
        background, inbox = self._connection.background, Inbox(1)
        following = background.start(self._follow(inbox))
        try:
            while True:
                yield from self._deliver(background.run(receive(inbox)).changes)
        finally:
            following.cancel()

    async def __aiter__(self) -> AsyncIterator[TaskChange]:
        if self._is_empty:
            return
        await self.aready()
        background, inbox = self._connection.background, Inbox(1)
        following = background.start(self._follow(inbox))
        try:
            while True:
                for change in self._deliver((await background.arun(receive(inbox))).changes):
                    yield change
        finally:
            following.cancel()

    def _deliver(self, changes: Sequence[WatchTasksResponse]) -> Iterator[TaskChange]:
        for change in changes:
            self._request.from_index = change.index
            self._request.from_position = change.position + 1
            yield TaskChange.of(change)

    async def _find_start(self) -> None:
        if self._is_empty or self._request.HasField("from_index"):
            return
        inbox = Inbox(1)
        following = asyncio.create_task(self._follow(inbox))
        try:
            first = await receive(inbox)
        finally:
            following.cancel()
        self._request.from_index, self._request.from_position = first.index, first.position

    async def _follow(self, inbox: Inbox) -> None:
        try:
            await follow(self._connection, self._request, inbox.put)
        except Exception as fatal:
            await inbox.put(fatal)


async def follow(
    connection: Connection,
    start: WatchTasksRequest,
    on_batch: Callable[[WatchTasksResponse], Awaitable[None]],
) -> None:
    """Runs until it is cancelled, or fails with an error that no other node would avoid.

    A watch that the nodes keep from starting fails with their reason, before its caller times out.
    """
    request = WatchTasksRequest(batched=True)
    request.MergeFrom(start)

    deadline = connection.outage.now() + connection.retry_for / 2

    async def forward(message: WatchTasksResponse) -> None:
        nonlocal deadline
        deadline = math.inf
        await on_batch(message)
        request.from_index, request.from_position = message.index, message.position

    while True:
        node = await connection.mesh.reachable_node()
        try:
            if node is not None:
                await node.channel.follow(node.tasks.WatchTasks, request, forward)
        except RpcError as failure:
            outcome, error = classify_failure(failure)
            if error.code == "events_gone":
                # A watch from now on has missed nothing, so its node is only behind.
                if request.HasField("from_index"):
                    raise RefusedError(error.code, str(error)) from failure
                error = UnavailableError(error.code, str(error))
            if outcome is CallOutcome.REJECTED and not isinstance(error, UnavailableError):
                raise error from failure
            # One that resumes has no timeout, and outlasts an outage.
            is_final = error.code == "overloaded" or not request.HasField("from_index")
            if is_final and failure.problem is not None and connection.outage.now() >= deadline:
                raise error from failure
            if node is not None:
                node.avoided_until = monotonic() + AVOID_SECONDS
        await asyncio.sleep(RETRY_SECONDS)


#: Bounded, so that a slow reader slows the stream.
Inbox = asyncio.Queue[WatchTasksResponse | Exception]


async def receive(inbox: Inbox) -> WatchTasksResponse:
    message = await inbox.get()
    if isinstance(message, Exception):
        raise message
    return message
