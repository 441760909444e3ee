"""A running task's children and dependencies."""

from __future__ import annotations

import hashlib
import json
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from typing import Any, Generic, Literal, TypeVar

from ..errors import RefusedError, require_readable
from ..gen import task_pb2
from ..gen.task_family_pb2 import TASK_RELATION_DEPENDENCIES, RelatedResult
from ..gen.task_service_pb2 import SubmitTaskRequest, SubmitTaskResponse
from ..listing import Listing, Page
from ..task_info import ChildCounts, ErrorCause, Status, status_of
from ..transport.connection import Connection
from ..transport.writes import CROCKFORD
from ..values import json_of
from .mode import Mode
from .relatives import Relatives
from .run import Interrupted, Run
from .step_runner import stored_value

#: Where a child was submitted in the handler.
S = TypeVar("S")
#: Returns the result annotation of a task type.
ResultTypes = Callable[[str], Any]
#: A child's ID starts with the timestamp of its parent's.
TIMESTAMP_LENGTH = 10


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
    #: As in `TaskInfo`.
    error_code: str | None = None
    error_causes: tuple[ErrorCause, ...] = ()


class Children(ChildCounts):
    """The children that a task had submitted when it waited for them."""

    def __init__(self, counts: ChildCounts, results: Listing[TaskResult]) -> None:
        super().__init__(**asdict(counts))
        # Not a field, so that a handler can return the counts as its result.
        self._results = results

    def results(self) -> Listing[TaskResult]:
        """In submission order, fetched on demand. Supports `for` and `async for`."""
        return self._results


def child_id(parent: str, type: str, identity: str) -> str:
    """The TypeScript SDK derives the same ID from the same identity."""
    hashed = hashlib.sha256(json_of([parent, type, identity]).encode()).digest()
    return parent[:TIMESTAMP_LENGTH] + "".join(CROCKFORD[byte % 32] for byte in hashed[:16])


def declared_identity(task: SubmitTaskRequest, key: str | None) -> str | None:
    if key is not None:
        return f"key {key}"
    return f"idempotency {task.idempotency_key}" if task.idempotency_key else None


def data_digest(data: str) -> str:
    canonical = json.dumps(json.loads(data or "null"), sort_keys=True)
    return hashlib.sha256(canonical.encode()).hexdigest()[:32]


class Family(ABC, Generic[S]):
    """What workflows and plain handlers share. A subclass identifies and counts the children."""

    def __init__(self, run: Run, result_types: ResultTypes) -> None:
        self._run, self._result_types = run, result_types
        self._relatives = Relatives(run)

    @abstractmethod
    def adopt(self, task: SubmitTaskRequest, key: str | None) -> S:
        """Makes the submission a child, with an ID that is the same in every attempt."""

    @abstractmethod
    async def submit(
        self, connection: Connection, task: SubmitTaskRequest, site: S
    ) -> SubmitTaskResponse:
        """Runs in the background loop of the connection."""

    @abstractmethod
    async def wait(self, descendants: bool, mode: Mode) -> Children: ...

    def recorded(self, site: S) -> SubmitTaskResponse | None:
        """The response, if it is known without leaving the handler's event loop."""
        return None

    def placeholder(self, site: S) -> Any:
        """What replaces the handle if a rollback skips the child, and else None."""
        return None

    async def admit(self, sites: Sequence[S]) -> None:
        """Precedes the submissions of one async call."""

    async def deliver(self, sites: Sequence[S]) -> None:
        """Follows them, before the handler continues."""

    def _make_child(self, task: SubmitTaskRequest, identity: str) -> None:
        parent = self._run.assigned
        task.parent, task.parent_fence = parent.task_id, parent.fence
        task.id = child_id(parent.task_id, task.type, identity)
        if parent.concurrency_key and not task.HasField("concurrency_key"):
            task.concurrency_key = parent.concurrency_key

    async def _send(self, connection: Connection, task: SubmitTaskRequest) -> SubmitTaskResponse:
        """The response is empty for a child that has been removed."""
        try:
            response = await connection.submit(task)
        except RefusedError as error:
            if error.code == "already_ended" and task.requires_parent_attempt:
                self._run.is_superseded = True
                self._run.abort(Interrupted("the attempt has ended"))
            if error.code != "gone":
                raise
            return SubmitTaskResponse()
        self._relatives.index = max(self._relatives.index, response.index)
        return response

    def dependencies(self) -> Listing[TaskResult]:
        return Listing(self._run, partial(self._page, relation=TASK_RELATION_DEPENDENCIES))

    async def _page(self, cursor: str, **fields: Any) -> Page[TaskResult]:
        page = await self._relatives.page(cursor=cursor, **fields)
        return map(self._result_of, page.results), page.next_cursor

    def _result_of(self, task: RelatedResult) -> TaskResult:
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
            error_code=task.error.details.code or None,
            error_causes=tuple(map(ErrorCause.of, task.error.details.causes)),
        )
