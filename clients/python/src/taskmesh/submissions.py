"""Submissions that are made at the same time share calls: the first goes at once, those that come while
calls are under way make the next. Nothing waits for a timer."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Sequence

from .errors import UnavailableError
from .gen.task_service_pb2 import (
    SubmitTaskRequest,
    SubmitTaskResponse,
    SubmitTaskResult,
    SubmitTasksRequest,
    SubmitTasksResponse,
)
from .mesh import Mesh, error_of, not_upgraded

CALLS_AT_A_TIME = 4
ITEMS_OF_A_CALL = 1_000
BYTES_OF_A_CALL = 1_048_576
#: Past it submissions are refused: the mesh takes them more slowly than they come.
MOST_WAITING = 50_000
#: Doubled with each further try, so that a slow leader is not asked for the same again and again.
FIRST_TRY = 1.5

CROCKFORD = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"

Batch = list[tuple[SubmitTaskRequest, asyncio.Future[SubmitTaskResponse]]]


class Submissions:
    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh
        self._waiting: Batch = []
        self._calls: set[asyncio.Task[None]] = set()
        self._last_id = 0
        #: Concurrent calls can overtake each other, so each concurrency key is in at most one.
        self._keys_in_flight: set[str] = set()

    async def submit(self, task: SubmitTaskRequest, retry_for: float) -> SubmitTaskResponse:
        """Its id is fixed here, before the first try: however often it is sent, it stays one task."""
        if len(self._waiting) >= MOST_WAITING:
            raise UnavailableError(
                "overloaded", f"{MOST_WAITING} submissions are already waiting; retry later"
            )
        task.id = task.id or self._new_ulid()
        answered: asyncio.Future[SubmitTaskResponse] = asyncio.get_running_loop().create_future()
        self._waiting.append((task, answered))
        # A finished call stays in the set until its callback runs, but sends nothing more.
        if sum(not call.done() for call in self._calls) < CALLS_AT_A_TIME:
            call = asyncio.create_task(self._send_waiting(retry_for))
            self._calls.add(call)
            call.add_done_callback(self._calls.discard)
        return await answered

    async def _send_waiting(self, retry_for: float) -> None:
        # If the next task's key is in flight, the call that holds the key sends it afterwards.
        while self._waiting and self._waiting[0][0].concurrency_key not in self._keys_in_flight:
            batch = self._take()
            keys = {task.concurrency_key for task, _ in batch} - {""}
            self._keys_in_flight |= keys
            try:
                if keys and not await self._mesh.is_upgraded(retry_for):
                    batch = reject_keyed(batch)
                if not batch:
                    continue
                results = await self._send([task for task, _ in batch], retry_for)
            except Exception as error:
                for _, answered in batch:
                    if not answered.done():
                        answered.set_exception(error)
                continue
            finally:
                self._keys_in_flight -= keys
            for (_, answered), result in zip(batch, results, strict=True):
                if answered.done():
                    continue
                if result.HasField("refused"):
                    answered.set_exception(error_of(result.refused))
                else:
                    answered.set_result(result.submitted)

    async def _send(
        self, tasks: list[SubmitTaskRequest], retry_for: float
    ) -> Sequence[SubmitTaskResult]:
        # An earlier attempt of the parent may have submitted a child.
        has_children = any(task.parent for task in tasks)

        async def send(expires_at_ms: int) -> SubmitTasksResponse:
            answer: SubmitTasksResponse = await self._mesh.call(
                lambda node: node.tasks.SubmitTasks,
                lambda sent_before: SubmitTasksRequest(
                    items=tasks, resend=sent_before or has_children, expires_at_ms=expires_at_ms
                ),
                retry_for=retry_for,
                changes=True,
                first_try=FIRST_TRY,
            )
            return answer

        return (await self._mesh.in_log_time(send)).results

    def _take(self) -> Batch:
        size = count = 0
        for task, _ in self._waiting[:ITEMS_OF_A_CALL]:
            if task.concurrency_key in self._keys_in_flight:
                break
            size += task.ByteSize()
            if count > 0 and size > BYTES_OF_A_CALL:
                break
            count += 1
        taken, self._waiting = self._waiting[:count], self._waiting[count:]
        # Who has given up meanwhile has submitted nothing.
        return [item for item in taken if not item[1].cancelled()]

    def _new_ulid(self) -> str:
        """https://github.com/ulid/spec: 48 bits of the time in milliseconds, 80 of chance. Greater than the
        one before, as tasks run in the order of their ids."""
        drawn = (time.time_ns() // 1_000_000) << 80 | secrets.randbits(80)
        number = self._last_id = max(drawn, self._last_id + 1)
        return "".join(CROCKFORD[number >> shift & 31] for shift in range(125, -1, -5))


def reject_keyed(batch: Batch) -> Batch:
    """Fails the submissions that have a concurrency key, and returns the others."""
    for task, answered in batch:
        if task.concurrency_key and not answered.done():
            answered.set_exception(not_upgraded("concurrency_key"))
    return [item for item in batch if not item[1].done()]
