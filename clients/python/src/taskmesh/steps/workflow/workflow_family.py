"""The children of a workflow, identified by key, or else by step, type, data and occurrence."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, cast

from ...errors import NonRetryableError, UnstorableResultError
from ...gen.task_service_pb2 import RetryTaskRequest, SubmitTaskRequest, SubmitTaskResponse
from ...listing import Listing, Page
from ...transport.connection import Connection
from ...values import json_of
from ..family import Children, Family, ResultTypes, TaskResult, data_digest, declared_identity
from ..mode import Mode
from ..replay.branches import Call
from ..run import Interrupted, Run, Scope, step_scope
from ..step_log import FAILED_PREFIX, RESERVED_PREFIX, RETRIED_PREFIX, try_id
from ..step_options import Step
from ..step_runner import step_label, stored_value, submission_label
from ..suspender import OpenWait
from .callers import Caller
from .child_record import CHILD_PREFIX, Child, Origin
from .child_stopper import ChildStopper
from .child_waits import ChildWait, Tally
from .handle_waits import HandleWait
from .invocations import Invocations, has_lost_result, outcome_of
from .local_steps import current_invoke
from .names import SUBMISSION, child_step
from .tries import ENDED_PREFIX
from .undo_record import ROLLED_BACK_PREFIX, UNDOABLE_PREFIX
from .workflow_steps import WORKFLOW_MARKER, NextTry, Outcome, WorkflowSteps

#: Threads and the inside of a step have no recorded order, so each gets this long to claim a child.
CLAIM_SECONDS = 0.5
#: Limits the size of the record. The callers of further children are not stored.
MAX_IDENTIFIED_CHILDREN = 2_000
TOO_MANY_RESULTS = (
    "child {} has completed, but its result exceeds the limits on this task's steps. In place of "
    "invoke, submit the children, call wait_for_children and read its results(), which are not stored"
)


@dataclass(frozen=True)
class Site:
    identity: str
    key: str | None
    scope: Scope
    #: None inside a step.
    call: Call | None
    #: Set if the mesh had already accepted the child.
    confirmed: Child | None
    caller: Caller
    placeholder: Any
    #: None for a plain submission.
    invoke: Step | None


class WorkflowFamily(Family[Site]):
    def __init__(self, run: Run, steps: WorkflowSteps, result_types: ResultTypes) -> None:
        super().__init__(run, result_types)
        self._steps, self._log, self._record = steps, steps.log, steps.children
        self._inference, self._undos = steps.inference, steps.undo_record
        self._waits = self._identified = 0
        self._rolled_back_at = self._log.last_position(ROLLED_BACK_PREFIX)
        self._invocations = Invocations(self._relatives)
        #: By scope and type: the recorded children without a key that it has yet to submit.
        self._unclaimed: dict[tuple[Scope, str], set[str]] = {}
        #: A first child commits the task to its rules, or to the outcome of the preceding wait.
        self._must_commit = not self._log.has(WORKFLOW_MARKER)
        records = (one for one in self._log.records() if not self._undos.is_undo(one.step.name))
        commits = (one.position for one in records if _is_commit(one.step.name))
        self._last_commit = max(commits, default=-1)

    def adopt(self, task: SubmitTaskRequest, key: str | None) -> Site:
        scope = step_scope.get() or self._run.scope
        # Middleware can submit other tasks during an `invoke`.
        invoke = one if (one := current_invoke.get()) and one.name == task.type else None
        key = declared_identity(task, key)
        with self._run.lock:
            self._make_child(task, key or _next_occurrence(scope, task))
            self._skip_replaced(task)
            self._identify(task.id)
            call = None if scope.step else self._steps.submission(task.type, task.id)
            names = self._steps.scopes.names
            caller = names.callers.current()
            self._steps.tries.on_call(f"submit {task.type!r}", caller)
            if key is None:
                if (group := (scope, task.type)) not in self._unclaimed:
                    recorded = self._record.keyless[task.type, scope.step]
                    kept = (one for one in recorded if not self._is_replaced(task.type, one))
                    self._unclaimed[group] = {one for one in kept if not self._was_cancelled(one)}
                self._unclaimed[group].discard(task.id)
            child = self._record.children.get(task.id)
            confirmed = child if child and self._is_submitted(child) else None
            if child and not self._was_cancelled(child.id):
                step = child_step(task.type, child.id) if invoke else None
                data = None if key is None else task.data
                if not (step and self._steps.tries.history(step).final):
                    self._inference.kept.on_child(task.type, data, child.position, step)
            if call:
                self._steps.reach(call.label)
        placeholder = None if child else self._steps.skipped(f"child {task.type!r}")
        if call and not confirmed and placeholder is None:
            if self._steps.rollback is None:
                self._steps.before_effect(call)
            elif not asyncio._get_running_loop():
                self._steps.rollback.hold_blocking()
        return Site(task.id, key, scope, call, confirmed, caller, placeholder, invoke)

    def _was_cancelled(self, id: str) -> bool:
        return self._undos.undone_at(f"cancelled:{id}") >= 0

    def _is_submitted(self, child: Child) -> bool:
        if self._log.has(child_step(child.origin.type, child.id)):
            return True
        must_restart = not self._steps.rollback and self._undos.revival_marker(child.id)
        return child.is_confirmed and not must_restart

    def _skip_replaced(self, task: SubmitTaskRequest) -> None:
        replaced = []
        while self._is_replaced(task.type, task.id):
            self._steps.reach(submission_label(task.type, task.id))
            child = self._record.children.get(task.id)
            replaced.append(child_step(task.type, child.id if child else task.id))
            self._make_child(task, f"again {task.id}")
        self._steps.pass_undone(child_step(task.type, task.id), replaced)

    def _is_undone(self, type: str, id: str) -> bool:
        """The active rollback does not count, as its replay still needs the child's result."""
        return 0 <= self._undos.undone_at(child_step(type, id)) < self._undos.settled_at

    def _is_replaced(self, type: str, identity: str) -> bool:
        """Whether a rollback has undone this invoked child, or has followed its failure.

        Its data may refer to what was undone, and it must not start before those steps run again.
        """
        child = self._record.children.get(identity)
        if self._is_undone(type, child.id if child else identity):
            return True
        if child and current_invoke.get() and self._is_discarded(child):
            return True
        if child is None or self._rolled_back_at < 0:
            return False
        name, tries, log = child_step(type, child.id), self._steps.tries, self._log
        total = 1
        while log.has(FAILED_PREFIX + try_id(name, total + 1)):
            total += 1
        ended_at = log.position_of(ENDED_PREFIX + (id := try_id(name, total)))
        if self._undos.undone_at(f"cancelled:{child.id}") > log.position_of(FAILED_PREFIX + id):
            return False
        is_retried = ended_at < log.last_rerun or not tries.is_handled(id)
        return 0 <= ended_at < self._rolled_back_at and is_retried and not log.has(name)

    def _is_discarded(self, child: Child) -> bool:
        """Whether `--from-step` has removed the outcome of a child that followed an undone step."""
        name = child_step(child.origin.type, child.id)
        retry = self._log.last_position(RETRIED_PREFIX)
        if retry < 0 or self._log.has(name) or self._log.has(FAILED_PREFIX + try_id(name, 1)):
            return False
        spans = self._undos.undone_spans
        return any(one.start <= child.position < one.stop < retry for one in spans)

    def _identify(self, identity: str) -> None:
        """Records which concurrent branch has submitted the child, or started the wait."""
        names = self._steps.scopes.names
        caller = names.callers.current().owner
        if caller.parent and self._identified < MAX_IDENTIFIED_CHILDREN:
            self._identified += 1
            names.claim(SUBMISSION, identity)

    def placeholder(self, site: Site) -> Any:
        return site.placeholder

    def recorded(self, site: Site) -> SubmitTaskResponse | None:
        if site.confirmed is None:
            return None
        return SubmitTaskResponse(task={"id": site.confirmed.id}, index=self._relatives.index)

    async def admit(self, sites: Sequence[Site]) -> None:
        if (call := sites[0].call) and _rank_of(sites) is None:
            if self._steps.rollback:
                await self._steps.rollback.hold(Mode.ASYNC)
            await self._steps.replay.admit(call, Mode.ASYNC)

    async def deliver(self, sites: Sequence[Site]) -> None:
        if call := sites[0].call:
            await self._steps.replay.deliver(call, _rank_of(sites), Mode.ASYNC)

    async def wait(self, descendants: bool, mode: Mode) -> Children:
        steps = self._steps
        await steps.load(mode)
        wait, tally, rank = self._next_wait(descendants)
        if tally is None and (placeholder := steps.skipped(wait.label)) is not None:
            return cast(Children, placeholder)
        with steps.call(wait.label) as call:
            if tally is None:
                await steps.admit(call, mode)
                wait.mark_start()
                await steps.prepare(mode)
                tally = await mode.call(self._run, wait.check())
                open_wait = OpenWait(wait.suspension, lambda *_: wait.check())
                tally = tally or await steps.suspender.park(open_wait, mode)
            await steps.replay.deliver(call, rank, mode)
            return self._children_of(wait, tally)

    async def result(self, invoke: Step, id: str, mode: Mode) -> Any:
        """Waits for one child, and stores its outcome as a step."""
        steps, type, name = self._steps, invoke.name, child_step(invoke.name, id)
        with self._run.lock:
            self._inference.items.on_child_wait(name)
            self._open_invoke(invoke, id)
        await steps.load(mode)
        if (placeholder := steps.skipped_step(name, submission_label(type, id))) is not None:
            return placeholder
        with steps.call(step_label(name)) as call:
            if steps.must_start(outcome := steps.resume(name)):
                wait = self._invocations.wait_for(id)
                await steps.admit(call, mode)
            if isinstance(outcome, NextTry):
                child = await mode.call(self._run, self._invocations.check(id))
                child = child or await steps.suspender.park(wait, mode)
                outcome = await mode.call(self._run, self._commit(name, type, child))
            return self._restored(type, id, await steps.deliver(outcome, call, mode))

    def _open_invoke(self, invoke: Step, id: str) -> None:
        steps, name = self._steps, child_step(invoke.name, id)
        if not (steps.rollback or self._log.has(name)):
            self._undos.on_invoke(id)
        steps.add_undo(steps.policy.named(invoke, name), partial(self._restored, invoke.name, id))

    async def stop_invoked(self, mode: Mode) -> list[str]:
        """Suspends a rollback until its children have stopped, and then returns the problems."""
        stopper = ChildStopper(self._run, self._steps, self._relatives)
        problems = await mode.call(self._run, stopper.stop_all())
        if stopper.wait.ListFields():
            self._run.suspend(stopper.wait)
        return problems

    def handle_wait(self, id: str, seconds: float | None) -> HandleWait | None:
        """None unless the task is a child of this run."""
        if id not in self._record.ids or self._run.ended.is_set():
            return None
        return HandleWait(self._run, self._steps, self._relatives, id, seconds)

    def _restored(self, type: str, id: str, text: str) -> Any:
        return stored_value(f"the result of task {id}", text, self._result_types(type))

    def _next_wait(self, descendants: bool) -> tuple[ChildWait, Tally | None, int | None]:
        """Returns the wait and, if its stored outcome stands, that outcome and its position."""
        self._run.require_outside_step("wait for children")
        with self._run.lock:
            self._waits += 1
            wait = ChildWait(
                self._run, self._log, self._record, self._relatives, self._waits, descendants
            )
            self._identify(wait.label)
            self._inference.items.on_child_wait(wait.label)
            tally = wait.settled(self._last_commit)
        return wait, tally, wait.stored.position if tally and wait.stored else None

    def _children_of(self, wait: ChildWait, tally: Tally) -> Children:
        items = self._inference.items

        async def page(cursor: str) -> Page[TaskResult]:
            tasks, cursor = await wait.page(tally, cursor)
            with self._run.lock:
                for task in tasks if self._log.last_rerun >= 0 else ():
                    if task.id in wait.failed_before:
                        items.on_result(wait.label, json.dumps(task.id))
                        items.on_result(wait.label, task.result)
            return map(self._result_of, tasks), cursor

        if tally.counts.completed < tally.counts.total:
            self._must_commit = True
            self._steps.tries.recent.clear()
            with self._run.lock:
                items.on_failed_children(wait.label)
        return Children(tally.counts, Listing(self._run, page, limit=tally.counts.total))

    # The remaining methods run in the background loop.

    async def submit(
        self, connection: Connection, task: SubmitTaskRequest, site: Site
    ) -> SubmitTaskResponse:
        if (response := self.recorded(site)) is not None:
            return response
        if site.call and self._steps.rollback:
            raise Interrupted("the task is being rolled back")
        origin = Origin(task.type, site.scope.step, site.key is not None, self._waits)
        run = self._run
        child = self._record.children.get(site.identity)
        task.id = child.id if child else task.id
        may_exist = self._record.may_have_detached and not child
        if site.key and (may_exist or self._undos.revival_marker(task.id)):
            await self._replace_if_changed(task, site.key)
        if site.invoke:
            task.requires_parent_attempt = True
            with run.lock:
                self._open_invoke(site.invoke, task.id)
        has_undo = site.invoke is not None and site.invoke.undo is not None
        must_record = not site.key or self._must_commit or may_exist or has_undo
        if (child and child.id != task.id) or (not child and must_record):
            await self._record_first(task, site, origin)
        if self._log.needs_flush:
            await run.connection.background.arun(self._log.require_markers())
        response = await self._send(connection, task)
        if marker := self._undos.revival_marker(task.id):
            if response.task.id == task.id and not response.created:
                await run.connection.background.arun(self._revive(response.task))
            self._log.mark(marker)
        with self._run.lock:
            self._record.add(site.identity, Child(origin, response.task.id or task.id, True))
            self._log.has_progressed |= response.created
        return response

    async def _commit(self, name: str, type: str, child: Any) -> Outcome:
        value, tries = outcome_of(child, type), self._steps.tries
        if isinstance(value, str):
            try:
                await self._log.flush(write := self._log.append(name, value))
            except NonRetryableError:
                self._run.abort(UnstorableResultError(TOO_MANY_RESULTS.format(child.id)))
            self._undos.unmarked_invokes.pop(child.id, None)
            return write
        with self._run.lock:
            if has_lost_result(value):
                tries.add_unstored(name, str(value))
                self._steps.stop_unstored(str(value))
            final = tries.history(name).final or tries.add(name, value, is_final=True).final
        assert final is not None
        await self._log.require_markers()
        return final

    async def _replace_if_changed(self, task: SubmitTaskRequest, key: str) -> None:
        earlier = await self._run.connection.background.arun(self._relatives.get(task.id))
        if earlier.status and data_digest(earlier.data) != (content := data_digest(task.data)):
            self._make_child(task, f"changed {content} {key}")
            while self._is_undone(task.type, task.id):
                self._make_child(task, f"again {task.id}")

    async def _revive(self, child: Any) -> None:
        """Unlike a new child, it keeps its steps and their keys."""
        request = RetryTaskRequest(
            id=child.id, dependents=True, parent_fence=self._run.assigned.fence
        )
        request.failed = child.error.name == "UnstorableResultError"
        await self._run.change(lambda node: node.tasks.RetryTask, request, "not_retryable")

    async def _record_first(self, task: SubmitTaskRequest, site: Site, origin: Origin) -> None:
        if site.key is None:
            await self._require_all_claimed(site, task.type)
        with self._run.lock:
            self._record.add(site.identity, Child(origin, task.id, False))
        await asyncio.sleep(0)  # The rest of a batch joins the same marker.
        with self._run.lock:
            self._record.store()
            self._must_commit = False

    async def _require_all_claimed(self, site: Site, type: str) -> None:
        def count_unclaimed() -> int:
            with self._run.lock:
                is_excused = self._steps.scopes.top.is_left_to_others
                unclaimed = self._unclaimed[site.scope, type]
                return sum(not is_excused(one, site.caller) for one in unclaimed)

        while count := count_unclaimed():
            await asyncio.sleep(CLAIM_SECONDS)
            if count_unclaimed() == count:
                with self._run.lock:
                    left = [self._record.children[one] for one in self._unclaimed[site.scope, type]]
                    for child in sorted(left, key=lambda one: one.position):
                        self._inference.kept.on_unmatched(type, child.position)
                    for child in left:
                        self._inference.items.on_unmatched(type, child.position)
                self._run.diverge(
                    f"the workflow submitted a new child {type!r}, but not one that it had "
                    "submitted earlier with other data. Give each child a key, as in "
                    "with_options(key=...), or compute its data in a step"
                )


def _next_occurrence(scope: Scope, task: SubmitTaskRequest) -> str:
    content = json_of([scope.step, task.type, data_digest(task.data)])
    count = scope.occurrences[content] = scope.occurrences.get(content, 0) + 1
    return f"data {content} #{count}"


def _rank_of(sites: Sequence[Site]) -> float | None:
    """None if any of the children needs a request."""
    positions = [site.confirmed.position for site in sites if site.confirmed]
    return max(positions) if len(positions) == len(sites) else None


def _is_commit(name: str) -> bool:
    """Whether the record shows an effect of the handler."""
    return name.startswith((FAILED_PREFIX, CHILD_PREFIX, UNDOABLE_PREFIX)) or not name.startswith(
        RESERVED_PREFIX
    )
