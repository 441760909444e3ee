"""Rule 4: a child is its type and key. A replay finds it again, and never replaces or drops it."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import Future
from dataclasses import asdict, dataclass
from typing import Any, Literal

from ..errors import RefusedError, TaskmeshError
from ..gen import workflow_pb2 as pb
from ..gen.task_service_pb2 import SubmitTaskRequest, SubmitTaskResponse
from ..listing import Listing
from ..task_info import ChildCounts, ErrorCause, Status
from ..transport.connection import Connection
from ..values import json_of
from .calls import Replay
from .mode import Mode
from .names import child_id, data_digest, quoted, resolve_command, shortened
from .request import Postponed, Request
from .scope import Scope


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


@dataclass(eq=False)
class Child:
    request: SubmitTaskRequest
    scope: Scope
    #: Set once it is matched with a child of an earlier run.
    known: pb.KnownChild | None = None
    is_admitted: bool = False

    @property
    def has_changed(self) -> bool:
        """Whether its data may refer to what a rollback or a retry from a step has replaced."""
        known = self.known
        return bool(known and known.is_checked and _digest_of(known) not in ("", self.digest))

    @property
    def call_name(self) -> str:
        return shortened(f"child:{self.request.type}:{self.request.id}")

    @property
    def digest(self) -> str:
        return self.request.origin.digest


class Family:
    def __init__(self, replay: Replay) -> None:
        self._replay, self._run, self._journal = replay, replay.run, replay.journal
        #: A read at this log index sees every child submitted so far.
        self.index = self._run.assigned.fence
        self.has_created, self._has_known = False, self._journal.state.has_children
        self._unmatched: list[Child] = []
        self._loading: Future[None] | None = None
        self._known: dict[str, pb.KnownChild] = {}
        #: Known children without a key, by type and digest, and the required ones by type and scope.
        self._by_data: dict[tuple[str, str], list[pb.KnownChild]] = defaultdict(list)
        self._required: dict[tuple[str, str], set[str]] = defaultdict(set)
        #: For each known child: the scope that has matched it. Each try of a step matches again.
        self._claims: dict[str, Scope] = {}

    def adopt(self, request: SubmitTaskRequest, key: str | None) -> Child:
        """Makes the submission a child, with an ID that is the same in every run."""
        parent, content = self._run.assigned, data_digest(request.data)
        with self._run.lock:
            is_late = self._run.is_late_submitter()
            scope = self._run.scope if is_late else self._replay.enter()
            if key is not None:
                identity = f"key {key}"
            elif request.idempotency_key:
                identity = f"idempotency {request.idempotency_key}"
            else:
                identity = json_of([scope.prefix[:-1] or None, request.type, content])
                count = scope.occurrences[identity] = scope.occurrences.get(identity, 0) + 1
                identity = f"data {identity} #{count}"
            request.id = child_id(parent.task_id, request.type, identity)
            request.parent, request.parent_fence = parent.task_id, parent.fence
            if parent.concurrency_key and not request.HasField("concurrency_key"):
                request.concurrency_key = parent.concurrency_key
            has_key = request.idempotency_key or request.unique_key or request.debounce.key
            request.origin.scope, request.origin.digest = scope.prefix, content
            request.origin.is_keyed = key is not None or bool(has_key)
            scope.child_ids.add(request.id)
            self._unmatched.append(child := Child(request, scope, is_admitted=is_late))
            return child

    async def submit(
        self,
        connection: Connection,
        children: Sequence[Child],
        send: Callable[[], Coroutine[Any, Any, Any]] | None,
        mode: Mode,
    ) -> Any:
        """Calls `send` in the connection's background loop, once the children may be submitted."""

        async def work(is_next: bool) -> Any:
            postponed = await self._admit(children, is_next)
            if postponed or send is None:
                return postponed
            with self._run.lock:
                for child in (one for one in children if not (one.known or one.scope.is_nested)):
                    at = pb.Fact(kind=pb.CALL_KIND_SUBMIT, name=child.request.type)
                    child.scope.has_inserted |= self._replay.is_before_position(child.scope)
                    self._replay.check_skipped_sleep(child.scope, at.name, at)
            return await send()

        return await Request.send(self._replay, work, mode, connection.background.loop)

    # The remaining methods run in a background loop.

    async def send(self, connection: Connection, child: Child) -> SubmitTaskResponse:
        """The response is empty for a child that has been removed."""
        # Django sends a child when its transaction commits.
        if not child.is_admitted and await self._admit([child], is_next=True):
            return SubmitTaskResponse()
        if child.has_changed:
            resolve = resolve_command(self._run.assigned.task_id, child.request.type)
            self._journal.stop(
                f"child {child.request.id} now has other data than before the task was rolled back "
                f"or retried from a step: give it another key and retry, or keep it with {resolve} --done",
                pb.Fact(kind=pb.CALL_KIND_SUBMIT, name=child.request.type),
            )
        if child.known:
            return SubmitTaskResponse(task={"id": child.known.id}, index=self.index)
        return await self.create(connection, child.request)

    async def create(
        self, connection: Connection, request: SubmitTaskRequest
    ) -> SubmitTaskResponse:
        try:
            response = await connection.submit(request)
        except RefusedError as error:
            if error.code == "already_ended" and request.requires_parent_attempt:
                self._run.supersede()
            if error.code != "gone":
                raise
            return SubmitTaskResponse()
        self.index, self.has_created = max(self.index, response.index), True
        self._journal.has_progressed |= response.created
        return response

    def known_id(self, id: str) -> str | None:
        """The task that an earlier run has got for this ID, if any."""
        return self._known[id].id if id in self._known else None

    async def _admit(self, children: Sequence[Child], is_next: bool) -> Postponed | None:
        if self._has_known:
            with self._run.lock:
                self._loading = self._loading or self._run.connection.background.start(self._load())
            await asyncio.shield(asyncio.wrap_future(self._loading))
        with self._run.lock:
            unmatched, self._unmatched = self._unmatched, []
            # A match by ID comes first, so that a match by data cannot take that child.
            for child in sorted(unmatched, key=lambda one: one.request.id not in self._known):
                self._match(child)
            for child in (one for one in children if one.known is None):
                if (pb.CALL_KIND_INVOKE, child.call_name) in self._journal.calls:
                    continue
                if self._journal.is_rolling_back and not child.scope.is_nested:
                    return Postponed.FOREVER
                if self._would_replace(child):
                    if not is_next:
                        return Postponed.UNTIL_NEXT
                    self._stop_replacement(child.request.type)
        await self._journal.flush(Mode.ASYNC)
        for child in children:
            child.is_admitted = True
        return None

    def _match(self, child: Child) -> None:
        request, scope = child.request, child.scope

        def is_same(known: pb.KnownChild) -> bool:
            claimant = self._claims.get(known.id)
            if claimant is scope or (claimant and claimant.prefix != scope.prefix):
                return False
            if not known.HasField("origin"):
                return not request.origin.is_keyed
            return request.origin.is_keyed and known.origin.scope == scope.prefix

        candidates = self._by_data.get((request.type, child.digest), ())
        child.known = self._known.get(request.id) or next(filter(is_same, candidates), None)
        if known := child.known:
            request.id = known.id if known.type else request.id
            self._claims[known.id] = scope
            self._required[known.type, known.origin.scope].discard(known.id)

    def _would_replace(self, child: Child) -> bool:
        """A new key does not rule that out. A task that matches a unique key is not listed."""
        request = child.request
        is_missing = bool(self._required.get((request.type, child.scope.prefix)))
        return is_missing and not (request.idempotency_key or request.unique_key)

    def _stop_replacement(self, type: str) -> None:
        resolve = resolve_command(self._run.assigned.task_id, type)
        self._journal.stop(
            f"a child of type {quoted(type)} is new, while an earlier one has not been submitted "
            "again, so it could be that child or another: give each child a key from the start. To "
            f"submit the new children in addition to the earlier ones, run {resolve} --not-done",
            pb.Fact(kind=pb.CALL_KIND_SUBMIT, name=type),
        )

    async def _load(self) -> None:
        task, has_more = self._run.assigned, True
        request = pb.ListKnownChildrenRequest(id=task.task_id, fence=task.fence)
        while has_more:
            try:
                page = await self._run.read(lambda node: node.tasks.ListKnownChildren, request)
            except TaskmeshError as error:
                self._journal.give_up(error)
            request.cursor, has_more = page.next_cursor, bool(page.next_cursor)
            # A task that has matched a unique key stands in for the requested child.
            self._known |= {id: pb.KnownChild(id=other) for id, other in page.shared.ids.items()}
            for known in page.children:
                self._known[known.id] = known
                if not known.origin.is_keyed:
                    self._by_data[known.type, _digest_of(known)].append(known)
                if known.is_required:
                    self._required[known.type, known.origin.scope].add(known.id)


def _digest_of(known: pb.KnownChild) -> str:
    """Empty if the worker may not read the data of a child of an earlier release."""
    return data_digest(known.data) if known.HasField("data") else known.origin.digest
