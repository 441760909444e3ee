"""Stops the children of `invoke` before a rollback runs its undos. It uses the background loop."""

from __future__ import annotations

import asyncio
import math

from ...errors import NonRetryableError, RefusedError
from ...gen import task_pb2 as pb
from ...gen.steps_pb2 import STEP_KIND_EVENT, STEP_KIND_RUN, ListTaskStepsRequest, Suspension
from ...gen.task_service_pb2 import CancelTaskRequest
from ..relatives import Relatives
from ..run import UNDOABLE_GRACE_SECONDS, Run
from ..step_log import FAILED_PREFIX, RESERVED_PREFIX, try_id
from .child_waits import FAILED, FINISHED
from .invocations import UNSTORED_ERRORS, child_suspension, has_lost_result, outcome_of
from .names import child_step
from .notices import add_notice
from .tries import ENDED_PREFIX
from .undo_record import INVOKED_PREFIX, ROLLBACK_PREFIX, ROLLED_BACK_PREFIX
from .workflow_steps import WorkflowSteps

#: The mesh wakes the task when a child finishes, but not when it suspends or a descendant finishes.
POLL_MS = 1_000
#: After these, a handler may have taken effect although its task has no result.
UNKNOWN_OUTCOMES = pb.ATTEMPT_OUTCOME_CANCELLED, pb.ATTEMPT_OUTCOME_LOST, pb.ATTEMPT_OUTCOME_LAPSED


class ChildStopper:
    def __init__(self, run: Run, steps: WorkflowSteps, relatives: Relatives) -> None:
        self._run, self._steps, self._log, self._undos = run, steps, steps.log, steps.undo_record
        self._relatives = relatives
        #: Unless it is empty, the rollback continues in another run.
        self.wait = Suspension()

    async def stop_all(self) -> list[str]:
        """Returns the problems."""
        names = self._log.step_names()
        completed = {one.rpartition(":")[2] for one in names if one.startswith("child:")}
        ids = [id for id, _ in self._log.with_prefix(INVOKED_PREFIX) if id not in completed]
        problems = await asyncio.gather(*map(self._stop, ids))
        await self._log.require_markers()
        return [problem for some in problems for problem in some]

    async def _stop(self, id: str) -> list[str]:
        step = f"child:{id}"
        try:
            child = await self._relatives.get(id)
            if not child.status:
                # The mesh retains a child, so only a scoped token can miss one that was submitted.
                recorded = self._steps.children.children.values()
                if any(one.id == id and one.is_confirmed for one in recorded):
                    raise NonRetryableError("this worker's token cannot see it")
                self._undos.on_cancelled(id)
                return []
            step = child_step(child.type, id)
            if child.parent != self._run.assigned.task_id or self._undos.undone_at(step) >= 0:
                return []
            if child.status not in FINISHED:
                if not (child.HasField("rollback") or self._is_spared(child, step)):
                    await self._cancel(id, descendants=False)
                self.wait.MergeFrom(child_suspension(id))
                return []
            tree = await self._stop_descendants(child)
            return await self._settle(step, child, tree) if tree else []
        except (RefusedError, NonRetryableError) as error:
            if isinstance(error, RefusedError) and error.code == "already_ended":
                raise
            return self._undos.report_unknown(step, id, f"child {id} was not undone ({error})")

    def _is_spared(self, child: pb.Task, step: str) -> bool:
        """Like a step with an undo, it gets time to finish, so that its result can be undone."""
        is_running = child.status == pb.TASK_STATUS_RUNNING and not child.has_undos
        if not (is_running and self._undos.is_announced(step)):
            return False
        name = f"{RESERVED_PREFIX}grace:{self._log.last_position(ROLLBACK_PREFIX)}"
        if self._steps.suspender.has_finished(name):
            return False
        if not self.wait.sleeps:
            grace = self._steps.open_limit(name, round(UNDOABLE_GRACE_SECONDS * 1000))
            self.wait.MergeFrom(grace.suspension)
        self.wait.snooze_ms = POLL_MS
        return True

    async def _cancel(self, id: str, descendants: bool) -> None:
        request = CancelTaskRequest(id=id, descendants=descendants)
        await self._run.change(lambda node: node.tasks.CancelTask, request, "already_ended")

    async def _stop_descendants(self, child: pb.Task) -> list[pb.Task]:
        """Returns the child and its failed descendants, or nothing while any is unfinished."""
        tree = [child]
        if _is_cut_off(child) and child.children.total:
            async for one in self._relatives.all(id=child.id, descendants=True):
                if one.status not in FINISHED:
                    await self._cancel(child.id, descendants=True)
                    self.wait.MergeFrom(
                        Suspension(children=True, descendants=True, snooze_ms=POLL_MS)
                    )
                    return []
                tree += [await self._relatives.get(one.id)] if one.status in FAILED else []
        return tree

    async def _settle(self, step: str, child: pb.Task, tree: list[pb.Task]) -> list[str]:
        log, tries, has_undo = self._log, self._steps.tries, self._undos.is_announced(step)
        if failed := [one.id for one in tree if one.rollback.state == "failed"]:
            return [
                f"the rollback of child {id} failed, so first run `taskmesh retry {id}`"
                for id in failed
            ]
        outcome, history = outcome_of(child, child.type), tries.history(step)
        if isinstance(outcome, str) and has_undo and not history.final:
            await log.flush(log.append(step, outcome))
            self.wait.snooze_ms = 0  # The replay needs the result among its stored steps.
            return []
        if not (isinstance(outcome, str) or history.total) and has_lost_result(outcome):
            tries.add_unstored(step, str(outcome))
            self._undos.unstored[step] = str(outcome)
        may_have_effect = isinstance(outcome, str) or any(map(_is_outcome_unknown, tree))
        if may_have_effect and has_undo:
            return self._undos.report_unknown(step, child.id, f"child {child.id} was interrupted")
        has_effects, can_continue = await self._inspect(child)
        if may_have_effect or has_effects:
            add_notice(log, "unstopped-child", child.type)
        if not (isinstance(outcome, str) or self._undos.revival_marker(child.id)):
            self._record_end(step, child, outcome, can_continue)
        return []

    async def _inspect(self, child: pb.Task) -> tuple[bool, bool]:
        """Whether it has work that nothing has undone, and whether a retry may continue it.

        It may if it would replay no outcome, and so differs from a new child only by its keys.
        """
        request = ListTaskStepsRequest(id=child.id)
        page = await self._run.read(lambda node: node.tasks.ListTaskSteps, request)
        results = [one for one in page.steps if one.kind == STEP_KIND_RUN]
        commits, failures = (
            [one.finished_at_ms for one in records if not one.name.startswith("undo:")]
            for records in (results, page.failures)
        )
        has_run = any(one.outcome != pb.ATTEMPT_OUTCOME_SUSPENDED for one in child.history)
        has_worked = commits or (
            _is_cut_off(child) and (failures or has_run or child.children.completed)
        )
        names = {one.name for one in results}
        is_clear = (
            not (page.next_cursor or child.children.total)
            and all(one.kind != STEP_KIND_EVENT for one in page.steps)
            and all(one.startswith("undo:") or f"undo:{one}" in names for one in names)
        )
        return (
            bool(has_worked) and not child.HasField("rollback"),
            is_clear and max(commits, default=0) <= max(failures, default=math.inf),
        )

    def _record_end(self, step: str, child: pb.Task, error: Exception, can_continue: bool) -> None:
        """A retry continues a child that is marked as cancelled, and replaces any other."""
        log, tries, is_dead = self._log, self._steps.tries, child.status == pb.TASK_STATUS_DEAD
        history = tries.history(step)
        failed_at = log.position_of(FAILED_PREFIX + try_id(step, history.total))
        was_open = not history.final and self._undos.undone_at(f"cancelled:{child.id}") >= failed_at
        if was_open and is_dead:
            tries.add(step, error, is_final=True)
        if history.final:
            if tries.is_handled(history.final.id):
                return
            log.mark(ENDED_PREFIX + history.final.id)
        elif not was_open and failed_at < log.last_position(ROLLED_BACK_PREFIX):
            return
        if can_continue if is_dead else was_open:
            self._undos.on_cancelled(child.id)


def _is_outcome_unknown(task: pb.Task) -> bool:
    was_running = any(one.outcome in UNKNOWN_OUTCOMES for one in task.history[-1:])
    return (was_running or task.error.name in UNSTORED_ERRORS) and not task.HasField("rollback")


def _is_cut_off(task: pb.Task) -> bool:
    return task.status == pb.TASK_STATUS_CANCELLED and not task.HasField("rollback")
