"""Finds workflows that fill every slot while they wait for children that need one."""

import asyncio
import math
import time
from collections.abc import AsyncIterator

from ..client.app import App
from ..client.finish_waits import FINISHED
from ..errors import TaskmeshError
from ..gen import task_pb2
from ..gen.external_worker_service_pb2 import ExternalWorkerHello
from ..gen.task_family_pb2 import TASK_RELATION_CHILDREN, ListTaskResultsRequest
from .attempt import Attempt
from .slots import Slots

CHECK_SECONDS = 0.5
#: Another worker gets this long to start a child.
DEADLOCK_SECONDS = 3.0
#: Replaces both just after a deadlock, because a backlog of parents fills the slots again.
BACKLOG_SECONDS = 0.15
MAX_DEPTH = 20


class Deadlocks:
    """Runs in the background loop.

    :param awake: clear only while the worker has no tasks
    """

    def __init__(
        self, app: App, slots: Slots, registration: ExternalWorkerHello, awake: asyncio.Event
    ) -> None:
        self._app, self._slots, self._registration = app, slots, registration
        self._awake = awake

    async def blocked_parents(self) -> AsyncIterator[Attempt]:
        found_at = -math.inf
        notified: dict[Attempt, str] = {}
        while await self._awake.wait():
            has_backlog = time.monotonic() - found_at < DEADLOCK_SECONDS
            await asyncio.sleep(BACKLOG_SECONDS if has_backlog else CHECK_SECONDS)
            if (blocked := await self._blocked()) and blocked != notified:
                await asyncio.sleep(BACKLOG_SECONDS if has_backlog else DEADLOCK_SECONDS)
                if blocked == await self._blocked():
                    found_at, notified = time.monotonic(), blocked
                    for attempt in blocked:
                        yield attempt

    async def _blocked(self) -> dict[Attempt, str]:
        """The waits for children that have not started. Empty if any slot can become free."""
        waits, blocked = self._slots.awaited_children(), {}
        for attempt, id in waits.items():
            try:
                child = await self._next_to_run(id, attempt.assigned.fence)
            except TaskmeshError:
                return {}
            if not self._needs_slot(child):
                return {}
            if child.status != task_pb2.TASK_STATUS_SCHEDULED:
                blocked[attempt] = id
        return blocked if waits == self._slots.awaited_children() else {}

    async def _next_to_run(self, id: str, index: int) -> task_pb2.Task:
        """The task itself, or the dependency or descendant that it waits for."""
        connection = self._app.connection
        for _ in range(MAX_DEPTH):
            task = await connection.get_task(id, 0, index, False)
            ids = list(task.waits_for)
            if task.suspension.children:
                request = ListTaskResultsRequest(id=id, relation=TASK_RELATION_CHILDREN)
                while not ids:
                    page = await connection.read(lambda node: node.tasks.ListTaskResults, request)
                    ids = [one.id for one in page.results if one.status not in FINISHED]
                    if not page.next_cursor:
                        break
                    request.cursor = page.next_cursor
            if not ids:
                break
            id = ids[0]
        return task

    def _needs_slot(self, child: task_pb2.Task) -> bool:
        if child.status == task_pb2.TASK_STATUS_RUNNING:
            return any(one.assigned.task_id == child.id for one in self._slots.waiting)
        worker = self._registration
        return (
            child.status not in FINISHED
            and (child.type in worker.types or worker.HasField("fallback"))
            and (child.queue in worker.queues or not worker.queues)
        )
