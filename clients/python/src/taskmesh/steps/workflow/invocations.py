"""Finds the outcomes of the children that `invoke` waits for. It runs in the background loop."""

from __future__ import annotations

import asyncio
import math
import time
from typing import Any

from ...errors import ChildFailedError, require_readable
from ...gen import task_pb2
from ...gen.steps_pb2 import Suspension
from ...task_info import status_of
from ..relatives import Relatives
from ..step_log import RESERVED_PREFIX
from ..suspender import OpenWait
from .child_waits import FINISHED

#: In a suspension, this event stands for the end of a child. It has no record.
CHILD_EVENT_PREFIX = f"{RESERVED_PREFIX}child:"
MAX_CHILD_EVENTS = 500
#: With more open calls, one listing serves them all.
MAX_SINGLE_READS = 3
LISTING_TTL_SECONDS = 0.5
MAX_ERROR_LENGTH = 1_000
UNSTORED_ERRORS = "UnstorableResultError", "UnusableResult"


class Invocations:
    def __init__(self, relatives: Relatives) -> None:
        self._relatives = relatives
        self._open: set[str] = set()
        #: The latest listing. It keeps only the status of a child without an open call.
        self._statuses: dict[str, int] = {}
        self._finished: dict[str, Any] = {}
        self._listed_at = -math.inf
        self._listing = asyncio.Lock()

    def wait_for(self, id: str) -> OpenWait:
        """Safe to call from any thread."""
        self._open.add(id)
        return OpenWait(child_suspension(id), lambda *_: self.check(id))

    async def check(self, id: str) -> Any:
        """Returns the child if it has finished."""
        if id not in self._finished and len(self._open) > MAX_SINGLE_READS:
            async with self._listing:
                is_stale = time.monotonic() - self._listed_at > LISTING_TTL_SECONDS
                is_running = id in self._statuses and self._statuses[id] not in FINISHED
                if id not in self._finished and (is_stale or not is_running):
                    await self._list_all()
            if id in self._statuses and id not in self._finished:
                return None
        child = self._finished.pop(id, None) or await self._relatives.get(id)
        if child.status not in FINISHED:
            return None
        self._open.discard(id)
        return child

    async def _list_all(self) -> None:
        async for child in self._relatives.all():
            self._statuses[child.id] = child.status
            if child.status in FINISHED and child.id in self._open:
                self._finished[child.id] = child
        self._listed_at = time.monotonic()


def child_suspension(id: str) -> Suspension:
    return Suspension(children=True, events=[CHILD_EVENT_PREFIX + id])


def outcome_of(child: Any, type: str) -> str | ChildFailedError:
    """The JSON text of a finished child's result, or its error."""
    if child.status == task_pb2.TASK_STATUS_COMPLETED:
        require_readable(child, f"the result of task {child.id}")
        return str(child.result)
    error = f"{child.error.name}: {child.error.message}"[:MAX_ERROR_LENGTH]
    status = status_of(child.status) if child.status else "gone"
    return ChildFailedError(child.id, type, status, error if child.HasField("error") else None)


def has_lost_result(error: ChildFailedError) -> bool:
    """Whether a child has died because its result, or that of a step, cannot be stored."""
    return error.status == "dead" and str(error.error).partition(":")[0] in UNSTORED_ERRORS


def limit_child_events(suspension: Suspension) -> None:
    """The other children are checked whenever one of these has finished."""
    children = [one for one in suspension.events if one.startswith(CHILD_EVENT_PREFIX)]
    others = [one for one in suspension.events if not one.startswith(CHILD_EVENT_PREFIX)]
    suspension.events[:] = others + list(dict.fromkeys(children))[:MAX_CHILD_EVENTS]
