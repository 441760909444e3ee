"""Waits for one child or for all of them, and the outcomes of children and dependencies."""

import json
from collections.abc import Callable, Coroutine
from contextvars import copy_context
from functools import partial
from itertools import count
from typing import Any, cast

from ..errors import ChildFailedError, NonRetryableError, require_readable
from ..gen import task_family_pb2 as family_pb
from ..gen import workflow_pb2 as pb
from ..gen.steps_pb2 import Suspension
from ..listing import Listing, Page
from ..task_info import ChildCounts, ErrorCause, Status, status_of
from ..transport.connection import Connection
from .calls import Replay
from .family import Child, Children, Family, TaskResult
from .mode import Mode, block_on
from .names import digest, numbered, quoted, shortened
from .request import Request
from .scope import current_scope
from .step_options import Step, reversal_of
from .step_values import error_json, stored_error, stored_value
from .waits import Wait, outer_scope

#: Returns the result annotation of a task type.
ResultTypes = Callable[[str], Any]
#: A suspension names no more children. The others are noticed at a later wake.
MAX_AWAITED_CHILDREN = 900


class ChildWait(Wait):
    needs_refresh = True

    def due_at_ms(self, now_ms: int) -> int | None:
        return self.record.ready.at_ms if self.record.HasField("ready") else None

    def wake(self) -> None:
        ready = self.record.ready
        self.journal.has_progressed = True
        self.is_uncertain = ready.is_uncertain
        flags = {"is_uncertain": ready.is_uncertain, "has_failures": ready.has_failures}
        self.write(ready.type, ready.value, digest=self.record.digest, **flags)
        self.finish()


class Invocation(ChildWait):
    kind = pb.CALL_KIND_INVOKE

    def __init__(
        self, replay: Replay, family: Family, child: Child, step: Step, type: Any, mode: Mode
    ) -> None:
        """:param type: the annotation of its result"""
        scope, request = outer_scope(replay, "invoke a task"), child.request
        # Unlike other names, it has no scope: the child's ID identifies it.
        names = (shortened(numbered(child.call_name, number)) for number in count(1))
        name = next(one for one in names if (self.kind, one) not in replay.reached)
        first = replay.reached.get((self.kind, child.call_name))
        super().__init__(replay, scope, name, mode)
        self._family, self._child, self.step, self._type = family, child, step, type
        self.check_order(request.type, is_repeat=False)
        self.declare(pb.REVERSAL_NONE if first else reversal_of(step))
        if first:
            request.id = first.record.child_id or request.id
        is_first_child = self.record.child_id in ("", request.id)
        if child.has_changed and is_first_child and not (first or self.record.is_resolved):
            self.stop(
                f"{quoted(name)} now has other data than before the task was rolled back or retried "
                f"from a step: run {self.resolve_command()} with --done to keep the child, or with "
                "--not-done to start a new one"
            )

    async def invoke(self, connection: Connection) -> Any:
        self._connection, self._context = connection, copy_context()
        if (await self.outcome()).status == pb.CALL_STATUS_COMPLETED:
            return self.result()
        value = json.loads(self.record.value)
        if "classes" in value:
            self.raise_final(stored_error(self.record.value))
        error = value["error"] and f"{value['error']['name']}: {value['error']['message']}"
        self.raise_final(ChildFailedError(value["id"], value["type"], value["status"], error))

    def result(self) -> Any:
        try:
            return stored_value(f"the result of {quoted(self.name)}", self.record.value, self._type)
        except NonRetryableError as error:
            self.stop(f"{error}: fix the child's return annotation, deploy and retry the task")

    def start(self) -> None:
        request = self._child.request
        is_first = self.record.child_id == self._family.known_id(request.id)
        request.id = self.record.child_id or request.id
        known_id = request.id if is_first else self._family.known_id(request.id)
        request.id = known_id or request.id
        if self.record.status != pb.CALL_STATUS_OPEN or self.record.child_id != request.id:
            self.record.ClearField("ready")
            self.write(pb.FACT_TYPE_STARTED, child_id=request.id)
        if known_id:
            self.wait()
        else:
            self.replay.running.add(self)
            self._context.run(current_scope.set, None)
            self._context.run(self._connection.background.start, self._submit())

    async def _submit(self) -> None:
        request, connection = self._child.request, self._connection
        create = partial(self._family.create, connection, request)
        try:
            await self.journal.flush(Mode.ASYNC)
            response = await self.run.retrying(partial(connection.write, create, is_child=True))
        except Exception as error:
            with self.run.lock:
                self.write(pb.FACT_TYPE_FAILED, error_json(error, True), is_definite=True)
                self.finish()
        else:
            with self.run.lock:
                if response.task.id not in ("", request.id):  # Its key belongs to another task.
                    self.write(pb.FACT_TYPE_STARTED, child_id=response.task.id)
                self.wait()
                if not self.is_live:
                    self.abandon()

    def describe(self, suspension: Suspension) -> None:
        if len(suspension.child_ids) < MAX_AWAITED_CHILDREN:
            suspension.child_ids.append(self.record.child_id)


class ChildrenWait(ChildWait):
    kind = pb.CALL_KIND_CHILDREN

    def __init__(
        self, replay: Replay, family: Family, descendants: bool, fail_fast: bool, mode: Mode
    ) -> None:
        scope = outer_scope(replay, "wait for children")
        super().__init__(replay, scope, scope.claim(self.kind, "children")[0], mode)
        self.check_order("children", is_repeat=False)
        self._family, self._descendants, self._fail_fast = family, descendants, fail_fast
        self._digest = digest(" ".join(sorted(scope.child_ids)))
        if self.record.digest not in ("", self._digest):
            # A deploy has added children before it.
            self.record.status = pb.CALL_STATUS_UNSPECIFIED

    def start(self) -> None:
        is_same = self.record.status == pb.CALL_STATUS_OPEN and self.record.digest == self._digest
        if not is_same or self._family.has_created:
            self.record.ClearField("ready")
            self.write(
                pb.FACT_TYPE_STARTED,
                digest=self._digest,
                descendants=self._descendants,
                fail_fast=self._fail_fast or None,
            )
        self.wait()

    def describe(self, suspension: Suspension) -> None:
        # A wait for the children alone ends no later than one for all descendants.
        is_deep = self._descendants and (suspension.descendants or not suspension.children)
        suspension.children, suspension.descendants = True, is_deep
        if self._fail_fast:
            suspension.fail_fast = True

    async def children(self, types: ResultTypes) -> Children:
        record = await self.outcome()
        value = json.loads(record.value)
        if record.status == pb.CALL_STATUS_FAILED:
            self.raise_final(NonRetryableError(f"wait_for_children: {value['message']}"))
        counts = ChildCounts(*(value[name] for name in ("total", "completed", "dead", "cancelled")))
        request = family_pb.ListTaskResultsRequest(relation=family_pb.TASK_RELATION_CHILDREN)
        if self._descendants:
            request.relation = family_pb.TASK_RELATION_DESCENDANTS
            request.MergeFrom(family_pb.ListTaskResultsRequest(max_index=value.get("index")))
        is_early = counts.completed + counts.dead + counts.cancelled < counts.total
        results = Results(self.replay, request, types, value.get("failed") or {}, is_early)
        request.min_index = self._family.index
        return Children(counts, Listing(results, results.page, counts.total))


class Results:
    """Reads related tasks. Each page is a request, so that reading does not disturb the order.

    :param failed: the statuses that a wait has recorded, which a later retry must not change
    :param only_failed: omits the other tasks, whose statuses could differ between replays
    """

    def __init__(
        self,
        replay: Replay,
        request: family_pb.ListTaskResultsRequest,
        types: ResultTypes,
        failed: dict[str, str],
        only_failed: bool = False,
    ) -> None:
        self._only_failed = only_failed
        self._replay, self._request, self._types, self._failed = replay, request, types, failed
        request.id, request.min_index = replay.run.assigned.task_id, replay.run.assigned.fence

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        return block_on(self._replay.run.call(work, Mode.BLOCKING))

    async def arun[T](self, work: Coroutine[Any, Any, T]) -> T:
        loop = self._replay.run.connection.background.loop
        return cast(T, await Request.send(self._replay, lambda _: work, Mode.ASYNC, loop))

    async def page(self, cursor: str) -> Page[TaskResult]:
        request = family_pb.ListTaskResultsRequest(cursor=cursor)
        request.MergeFrom(self._request)
        page = await self._replay.run.read(lambda node: node.tasks.ListTaskResults, request)
        tasks = (one for one in page.results if not self._only_failed or one.id in self._failed)
        return map(self._result_of, tasks), page.next_cursor

    def _result_of(self, task: family_pb.RelatedResult) -> TaskResult:
        """Runs lazily in the handler's thread, because restoring calls application code."""
        status = status_of(task.status) if task.status else "gone"
        if (recorded := self._failed.get(task.id, status)) != status or not task.status:
            return TaskResult(task.id, cast(Status, recorded), task.type)
        subject = f"the result of task {task.id}"
        require_readable(task, subject)
        return TaskResult(
            id=task.id,
            status=status_of(task.status),
            type=task.type,
            result=stored_value(subject, task.result, self._types(task.type))
            if status == "completed"
            else None,
            error=f"{task.error.name}: {task.error.message}" if task.HasField("error") else None,
            error_code=task.error.details.code or None,
            error_causes=tuple(map(ErrorCause.of, task.error.details.causes)),
        )
