"""A running task's children and dependencies."""

from __future__ import annotations

import hashlib
import json
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import partial
from typing import Any, Literal

from .connection import Connection
from .errors import RefusedError, require_readable
from .gen import task_pb2
from .gen.steps_pb2 import Suspension
from .gen.task_family_pb2 import (
    TASK_RELATION_CHILDREN,
    TASK_RELATION_DEPENDENCIES,
    ListTaskResultsRequest,
    RelatedResult,
)
from .gen.task_service_pb2 import GetTaskRequest, SubmitTaskRequest, SubmitTaskResponse
from .listing import Listing, Page
from .run import Run, step_scope
from .steps import RESERVED_PREFIX, Steps, stored_value
from .submissions import CROCKFORD
from .task_info import ChildCounts, Status, status_of
from .values import json_of, restore

#: Returns the result annotation of a task type.
ResultTypes = Callable[[str], Any]


@dataclass(frozen=True)
class TaskResult:
    """The outcome of a child or a dependency."""

    id: str
    #: `gone` means that the task was removed.
    status: Status | Literal["gone"]
    type: str = ""
    #: Restored from the return annotation if this app declares the task.
    result: Any = None
    error: str | None = None


class Children(ChildCounts):
    """The children that a task had submitted when it waited for them."""

    def __init__(self, counts: ChildCounts, results: Listing[TaskResult]) -> None:
        super().__init__(**asdict(counts))
        # Not a field, so that a handler can return the counts as its result.
        self._results = results

    def results(self) -> Listing[TaskResult]:
        """In submission order, fetched on demand. Supports `for` and `async for`."""
        return self._results


@dataclass(frozen=True)
class Place:
    """Where a child was submitted in the handler."""

    #: The step that the next wait for children records.
    checkpoint: str
    #: Set if the position outside of steps is all that identifies the child.
    position: int | None


def child_id(parent: str, type: str, identity: str) -> str:
    """The TypeScript SDK derives the same ID, so any worker can run the next attempt."""
    digest = hashlib.sha256(json_of([parent, type, identity]).encode()).digest()
    return parent[:10] + "".join(CROCKFORD[byte % 32] for byte in digest[:16])


class Family:
    def __init__(self, run: Run, steps: Steps, result_types: ResultTypes) -> None:
        self._run, self._steps, self._result_types = run, steps, result_types
        #: A read at this log index sees every child submitted so far.
        self._index = run.assigned.fence
        self._waits = 0
        #: How many positions outside of steps are known to have a child.
        self._confirmed = 0

    def adopt(self, task: SubmitTaskRequest, key: str | None) -> Place:
        """Makes the submission a child, with an ID that is the same in every attempt."""
        parent = self._run.assigned
        with self._run.lock:
            identity, position = self._identity(task, key)
        task.parent = parent.task_id
        task.id = child_id(parent.task_id, task.type, identity)
        if parent.concurrency_key and not task.HasField("concurrency_key"):
            task.concurrency_key = parent.concurrency_key
        return Place(self._checkpoint, position)

    def _identity(self, task: SubmitTaskRequest, key: str | None) -> tuple[str, int | None]:
        if key is not None:
            return f"key {key}", None
        scope = step_scope.get() or self._run.scope
        position = scope.positions[task.type] = scope.positions.get(task.type, 0) + 1
        prefix = "" if scope.step is None else f"step {json_of(scope.step)} "
        # Tasks with different deduplication keys are different, whatever their position.
        if task.idempotency_key:
            return f"idempotency {task.idempotency_key}", None
        if task.unique_key:
            unique = (task.type, task.unique_key)
            count = scope.unique_positions[unique] = scope.unique_positions.get(unique, 0) + 1
            return f"{prefix}unique {task.unique_key} #{count}", None
        return f"{prefix}#{position}", None if prefix else position

    def wait(self) -> Children:
        children = self._run.run(self._finished(*self._next_wait()))
        return children or self._run.suspend(Suspension(children=True))

    async def await_(self) -> Children:
        children = await self._run.arun(self._finished(*self._next_wait()))
        return children or await self._run.asuspend(Suspension(children=True))

    def dependencies(self) -> Listing[TaskResult]:
        return Listing(self._run, self._dependencies_page)

    @property
    def _checkpoint(self) -> str:
        return f"{RESERVED_PREFIX}children:{self._waits + 1}"

    def _next_wait(self) -> tuple[str, dict[str, int]]:
        self._run.check()
        self._run.require_outside_step("wait for children")
        with self._run.lock:
            name, positions = self._checkpoint, self._run.scope.positions.copy()
            self._waits += 1
        return name, positions if sum(positions.values()) == self._confirmed else {}

    # The remaining methods run in the background loop.

    async def submit(
        self, connection: Connection, task: SubmitTaskRequest, place: Place
    ) -> SubmitTaskResponse:
        """The response is empty for a child that is known to come from an earlier run."""
        stored = None
        # Another App has its own loop. Without the checkpoint, the mesh deduplicates the child.
        if self._run.assigned.resumed and connection is self._run.connection:
            with suppress(RefusedError):
                stored = await self._steps.lookup(place.checkpoint)
        existing = json.loads(stored).get("positions", {}).get(task.type, 0) if stored else 0
        response = SubmitTaskResponse()
        if place.position is None or place.position > existing:
            try:
                response = await connection.submit(task)
            except RefusedError as error:
                if error.code != "gone":
                    raise
        self._index = max(self._index, response.index)
        self._confirmed += place.position is not None
        return response

    async def _finished(self, name: str, positions: dict[str, int]) -> Children | None:
        """Records a checkpoint, so that a replay neither sends the same children again nor sees
        those submitted after the wait."""
        if stored := await self._steps.lookup(name):
            counts = await self._recount(restore(json.loads(stored), ChildCounts, name))
        else:
            counts = ChildCounts.of((await self._list(limit=1)).children)
        if counts.completed + counts.dead + counts.cancelled < counts.total:
            return None
        if not stored:
            await self._steps.store(name, json_of(asdict(counts) | {"positions": positions}))
        results = Listing(self._run, self._children_page, limit=counts.total)
        return Children(counts, results)

    async def _recount(self, stored: ChildCounts) -> ChildCounts:
        """Dead and cancelled children may have been retried since the checkpoint."""
        if stored.completed == stored.total:
            return stored
        page = await self._list()
        if page.children.total == stored.total:
            return ChildCounts.of(page.children)
        seen: Counter[str] = Counter()
        while True:
            seen.update(
                status_of(one.status) for one in page.results[: stored.total - seen.total()]
            )
            if seen.total() == stored.total or not page.next_cursor:
                break
            page = await self._list(cursor=page.next_cursor)
        if seen["unspecified"]:
            return stored
        return ChildCounts(seen.total(), seen["completed"], seen["dead"], seen["cancelled"])

    async def _children_page(self, cursor: str) -> Page[TaskResult]:
        page = await self._list(relation=TASK_RELATION_CHILDREN, cursor=cursor)
        return map(self._result_of, page.results), page.next_cursor

    async def _dependencies_page(self, cursor: str) -> Page[TaskResult]:
        run = self._run
        if await run.retrying(run.connection.is_upgraded):
            page = await self._list(relation=TASK_RELATION_DEPENDENCIES, cursor=cursor)
            return map(self._result_of, page.results), page.next_cursor
        return map(self._result_of, [await self._get(id) for id in run.assigned.after]), ""

    async def _list(self, **fields: Any) -> Any:
        run = self._run
        request = ListTaskResultsRequest(id=run.assigned.task_id, min_index=self._index, **fields)
        return await run.retrying(
            partial(run.connection.read, lambda node: node.tasks.ListTaskResults, request)
        )

    async def _get(self, id: str) -> Any:
        """Older nodes have no ListTaskResults."""
        request = GetTaskRequest(id=id, min_index=self._index)
        read = partial(self._run.connection.read, lambda node: node.tasks.GetTask, request)
        try:
            return (await self._run.retrying(read)).task
        except RefusedError as error:
            if error.code not in ("not_found", "gone"):
                raise
            return RelatedResult(id=id)

    def _result_of(self, task: RelatedResult | task_pb2.Task) -> TaskResult:
        """Runs lazily in the handler's thread, because restoring calls application code."""
        if task.status == task_pb2.TASK_STATUS_UNSPECIFIED:
            return TaskResult(task.id, "gone")
        subject = f"the result of task {task.id}"
        require_readable(task, subject)
        return TaskResult(
            id=task.id,
            status=status_of(task.status),
            type=task.type,
            result=stored_value(subject, task.result, self._result_types(task.type)),
            error=f"{task.error.name}: {task.error.message}" if task.HasField("error") else None,
        )
