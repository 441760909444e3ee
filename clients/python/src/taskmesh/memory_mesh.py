"""The strict test harness: the worker's own engine, against tasks and journals in memory.

It replays the handler from the top after every outcome, and skips the time of every wait.
"""

import asyncio
import itertools
import time
from collections import Counter, defaultdict
from typing import Any

from .chunks import fields_of
from .client.app import Task
from .client.finish_waits import FINISHED
from .errors import RefusedError, TaskStoppedError
from .gen import task_family_pb2 as family_pb
from .gen import task_pb2
from .gen import workflow_pb2 as pb
from .gen.external_worker_service_pb2 import TaskToRun
from .gen.limit_pb2 import BlockLimitRequest
from .gen.steps_pb2 import SendEventRequest, StepWrite, Suspension
from .gen.stream_service_pb2 import StreamItem
from .gen.task_service_pb2 import SubmitTaskRequest
from .memory_journal import MemoryJournal
from .steps.calls import REPLAY_NOW
from .steps.current_task import CurrentTask
from .steps.mode import Mode, block_on
from .steps.names import quoted
from .task_info import status_of
from .times import now_ms
from .transport.channel import Channels
from .transport.connection import Connection
from .transport.node import Method
from .values import json_of
from .worker.attempt import call_handler, current_task_of, start_run

DEFAULT_MAX_ATTEMPTS, DEFAULT_PRIORITY = 3, 5
#: Ends a loop that sends reminders until an event arrives.
MAX_WAKES_WITHOUT_EVENT = 100
#: A longer run is replayed less and less often, because each replay repeats all earlier calls.
MAX_EAGER_REPLAYS = 100


class MemoryMesh(Connection):
    def __init__(self) -> None:
        super().__init__(["memory"], Channels(), timeout=60)
        self._tasks: dict[str, task_pb2.Task] = {}
        self._journals: dict[str, MemoryJournal] = defaultdict(MemoryJournal)
        self._children: dict[str, list[pb.KnownChild]] = defaultdict(list)
        self._streams: dict[str, list[StreamItem]] = defaultdict(list)
        self._item_numbers = itertools.count(1)
        #: The seconds of the latest `limits.block`, by name. No task waits for it.
        self.blocked: dict[str, float] = {}
        self._skipped_ms, self._fences = 0, itertools.count(1)

    def _now_ms(self) -> int:
        return now_ms() + self._skipped_ms

    def _store(self, request: SubmitTaskRequest) -> task_pb2.Task:
        given = {field.name: value for field, value in request.ListFields()}
        fields: dict[str, Any] = {
            "queue": "default",
            "priority": DEFAULT_PRIORITY,
            "max_attempts": DEFAULT_MAX_ATTEMPTS,
            **{
                name: given[name] for name in given.keys() & task_pb2.Task.DESCRIPTOR.fields_by_name
            },
            "on_dead": request.on_dead.type or None,
        }
        if not request.parent or request.on_parent_failure != task_pb2.ON_PARENT_FAILURE_CANCEL:
            fields["on_parent_failure"] = None
        stored = self._tasks[request.id] = task_pb2.Task(**fields)
        stored.status, stored.created_at_ms = task_pb2.TASK_STATUS_PENDING, now_ms()
        if request.parent:
            known = pb.KnownChild(id=request.id, type=request.type, origin=request.origin)
            known.is_required = not request.origin.is_keyed
            self._children[request.parent].append(known)
        return stored

    def _add_item(self, stored: task_pb2.Task, **fields: Any) -> None:
        """Adds to the task's stream. Cursors are ordered across all tasks."""
        cursor = f"{next(self._item_numbers):012}"
        item = StreamItem(cursor=cursor, task_id=stored.id, attempt=stored.attempts, **fields)
        self._streams[stored.id].append(item)

    async def _attempt(self, task: Task[..., Any], stored: task_pb2.Task, mode: Mode) -> str:
        """Returns the result as JSON. If an error ends the task, the undos run first.

        The status becomes FAILED if another attempt follows the error.
        """
        journal, wakes = self._journals[stored.id], 0
        #: A replay raises a copy of a step's error, which has no traceback.
        originals: dict[tuple[int, str], Exception] = {}
        for replays in itertools.count():
            engine = (current := self._next_run(task, stored, replays))._worker_engine
            path, error = journal.path(), None
            try:
                await engine.load(mode)
                work = call_handler(task, current, mode)
                # A suspension cancels the handler's asyncio task, which must not be the test's.
                text = await asyncio.create_task(work) if mode is Mode.ASYNC else block_on(work)
            except asyncio.CancelledError:
                if engine.run.suspension is None:
                    raise
            except Exception as raised:
                error = raised
            reached = engine.parts.replay.reached if path or engine.parts_if_used else {}
            originals = {id: one.error for id, one in reached.items() if one.error} | originals
            suspension = engine.run.suspension
            if error is not None:
                error = next((originals[id] for id in reached if reached[id].error is error), error)
                will_retry = current.will_retry(error) and error not in originals.values()
                has_undos = any(one.reversal == pb.REVERSAL_UNDO for one in journal.effects())
                is_stop = isinstance(error, TaskStoppedError)
                if will_retry or is_stop or journal.cause or not has_undos:
                    stored.status = task_pb2.TASK_STATUS_FAILED if will_retry else stored.status
                    raise error
                journal.cause = error
            elif suspension is not None and suspension.rolled_back and journal.cause:
                error, journal.cause = journal.cause, None
                raise error
            elif suspension is not REPLAY_NOW:
                is_snooze = suspension is not None and not suspension.HasField("known_events")
                if (missing := path - reached.keys()) and not (is_snooze or journal.cause):
                    raise TaskStoppedError(
                        f"a replay has taken another path, without the call {quoted(min(missing)[1])}"
                        ": read the clock with ctx.now(), and move I/O and random values into steps"
                    )
                if suspension is None:
                    return text
                wakes = wakes + 1 if is_snooze or self._lacks_event(journal) else 0
                await self._resume(stored, suspension, wakes > MAX_WAKES_WITHOUT_EVENT, mode)
            time.sleep(0.001)  # noqa: ASYNC251  # A handler that reads the clock gets another time.
        raise AssertionError("unreachable")

    def _next_run(self, task: Task[..., Any], stored: task_pb2.Task, replays: int) -> CurrentTask:
        shared = (
            "type data queue priority max_attempts concurrency_key metadata after created_at_ms"
        )
        assigned = TaskToRun(**{name: getattr(stored, name) for name in shared.split()})
        assigned.task_id, assigned.fence = stored.id, next(self._fences)
        assigned.attempt = 1 if self._journals[stored.id].cause else stored.attempts
        assigned.resumed = True
        start_run(task, assigned, current := current_task_of(assigned))
        current._on_chunk = lambda chunk: self._add_item(stored, **fields_of(chunk))
        engine = current._worker_engine
        engine.run.replays_after = 2 ** max(0, replays - MAX_EAGER_REPLAYS).bit_length()
        engine.needs_own_loop |= replays > 0
        return current

    def _lacks_event(self, journal: MemoryJournal) -> bool:
        waits = (one for one in journal.calls.values() if one.status == pb.CALL_STATUS_OPEN)
        return any(one.kind == pb.CALL_KIND_EVENT and not one.wake_at_ms for one in waits)

    async def _resume(
        self, stored: task_pb2.Task, suspension: Suspension, is_hopeless: bool, mode: Mode
    ) -> None:
        """Children take no time. Otherwise the clock advances to the end of the earliest wait."""
        has_event = self._journals[stored.id].known_events > suspension.known_events
        if suspension.children or suspension.child_ids or (suspension.events and has_event):
            return
        if is_hopeless or not suspension.HasField("snooze_ms"):
            subject = f"event {suspension.events[0]!r}" if suspension.events else "its condition"
            raise AssertionError(
                f"the task would wait forever for {subject}; pass events with FakeContext(events=...)"
            )
        self._skipped_ms += suspension.snooze_ms

    def _related(self, id: str, descendants: bool) -> list[task_pb2.Task]:
        found = []
        for child in self._children.get(id, ()):
            found += [
                self._tasks[child.id],
                *(self._related(child.id, True) if descendants else ()),
            ]
        return found

    def _sync(self, id: str) -> pb.SyncWorkflowResponse:
        journal = self._journals[id]
        state = journal.state(self._now_ms())
        state.has_children = id in self._children
        for call in (one for one in state.calls if one.status == pb.CALL_STATUS_OPEN):
            if call.kind == pb.CALL_KIND_INVOKE and call.child_id in self._tasks:
                tasks = [self._tasks[call.child_id]]
            elif call.kind == pb.CALL_KIND_CHILDREN:
                tasks = self._related(id, journal.facts[call.kind, call.name].descendants)
            else:
                continue
            for child in (one for one in tasks if one.error.name == TaskStoppedError.__name__):
                state.stop.reason = f"child {child.id} has stopped: {child.error.message}"
            fails_fast = journal.facts[call.kind, call.name].fail_fast and has_failure(tasks)
            if fails_fast or all(one.status in FINISHED for one in tasks):
                call.ready.CopyFrom(_outcome_of(call.kind, tasks))
        return state

    async def record_step(self, step: StepWrite) -> None:
        self._journals[step.task_id].append(step.fact, step.value, self._now_ms())

    async def send_event(self, request: SendEventRequest) -> bool:
        self._journals[request.id].add_event(request.name, request.value, self._now_ms())
        return True

    async def get_task(self, id: str, wait: float, min_index: int, linearizable: bool) -> Any:
        if id not in self._tasks:
            raise RefusedError("not_found", f"task {id} does not exist")
        return self._tasks[id]

    async def change(self, method: Method, request: Any) -> Any:
        if not isinstance(request, BlockLimitRequest):
            return await super().change(method, request)
        self.blocked[request.name] = request.for_ms / 1000

    async def read(self, method: Method, request: Any) -> Any:
        if isinstance(request, pb.SyncWorkflowRequest):
            return self._sync(request.id)
        if isinstance(request, pb.ListKnownChildrenRequest):
            return pb.ListKnownChildrenResponse(children=self._children[request.id])
        if not isinstance(request, family_pb.ListTaskResultsRequest):
            return await super().read(method, request)
        if request.relation == family_pb.TASK_RELATION_DEPENDENCIES:
            tasks = [self._tasks[id] for id in self._tasks[request.id].after]
        else:
            tasks = self._related(request.id, request.relation != family_pb.TASK_RELATION_CHILDREN)
        page = family_pb.ListTaskResultsResponse()
        for one in tasks:
            error = one.error if one.HasField("error") else None
            page.results.add(
                id=one.id, type=one.type, status=one.status, result=one.result, error=error
            )
        return page


def has_failure(tasks: list[task_pb2.Task]) -> bool:
    return any(status_of(one.status) in ("dead", "cancelled") for one in tasks)


def _outcome_of(kind: int, tasks: list[task_pb2.Task]) -> pb.ReadyOutcome:
    counts = Counter(status_of(one.status) for one in tasks)
    has_failures = counts["completed"] < len(tasks)
    if kind == pb.CALL_KIND_CHILDREN:
        value = {name: counts[name] for name in ("completed", "dead", "cancelled")}
        failed = {one.id: status_of(one.status) for one in tasks if has_failure([one])}
        text = json_of({"total": len(tasks), **value, "failed": failed})
        return pb.ReadyOutcome(type=pb.FACT_TYPE_COMPLETED, value=text, has_failures=has_failures)
    (child,) = tasks
    if not has_failures:
        return pb.ReadyOutcome(type=pb.FACT_TYPE_COMPLETED, value=child.result)
    error = {"name": child.error.name, "message": child.error.message}
    failure = {
        "id": child.id,
        "type": child.type,
        "status": status_of(child.status),
        "error": error,
    }
    return pb.ReadyOutcome(type=pb.FACT_TYPE_FAILED, value=json_of(failure))
