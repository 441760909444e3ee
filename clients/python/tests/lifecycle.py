"""Extends the simulation with a workflow's whole life: outages, rollbacks and operators' retries."""

import asyncio
import json
import math
from collections.abc import Callable
from typing import Any

from simulation import MAX_RUNS, Simulation, SlowMesh, io, prepare_and_run

from taskmesh import RefusedError, UnavailableError
from taskmesh.gen import task_pb2
from taskmesh.gen.external_worker_service_pb2 import TaskToRun
from taskmesh.steps.idleness import frames_of
from taskmesh.worker.attempt import current_task_of

MAX_RUN_SECONDS = 500
STOP_GRACE_SECONDS = 100


def stack_of(task: Any) -> str:
    return " ".join(frame.f_code.co_name for frame in frames_of(task))


class FaultyMesh(SlowMesh):
    """Each child returns its data."""

    available_at = 0.0

    async def record_step(self, step: Any) -> None:
        await self._require_available()
        await super().record_step(step)
        self._require_fence(step.fence)

    async def submit(self, task: Any) -> Any:
        await self._require_available()
        self._require_fence(task.parent_fence)
        response = await super().submit(task)
        self._children[task.id].result = self._child_data[task.id]
        await self._require_available()
        return response

    async def read(self, method: Any, request: Any) -> Any:
        await self._require_available()
        page = await super().read(method, request)
        if hasattr(page, "task") and self._child_ends.get(request.id, 0) > self.clock.now:
            page.task.status = task_pb2.TASK_STATUS_RUNNING
        return page

    async def change(self, method: Any, request: Any) -> None:
        """A child finishes before its cancellation arrives."""
        self._child_ends[request.id] = 0

    def resume(self, suspension: Any) -> None:
        for name in [one for one in suspension.events if one.startswith("taskmesh:child:")]:
            suspension.events.remove(name)
            if self.random.random() < 0.5:  # Otherwise it wakes later.
                self.clock.now = max(self.clock.now, self._child_ends[name.split(":")[2]])
                suspension.snooze_ms = 0
        super().resume(suspension)

    async def _require_available(self) -> None:
        if self.clock.now < self.available_at:
            await io(self.available_at - self.clock.now)
            raise UnavailableError("redis_unavailable", "Redis is frozen")

    def _require_fence(self, fence: int) -> None:
        if fence != self.fence:
            raise RefusedError("already_ended", "the attempt has ended")


class Lifecycle(Simulation):
    """`run` returns the task's last status, and its result or error."""

    mesh: FaultyMesh

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.mesh = FaultyMesh(self.random, self.clock)
        #: Each hits one run: "kill", "cancel", "outage", "shutdown", or "" for none.
        self.faults: list[str] = []
        self.before_run: Callable[[], object] = bool
        #: Receives the status and error of a failed task, and returns "retry", "failed" or "".
        self.operator: Callable[[str, Any], str] = lambda *_: ""
        self._attempt = 1
        #: The status and error that the active rollback ends with.
        self._rollback: tuple[str, Any] | None = None

    async def _until_finished(self, task: Any) -> Any:
        for _ in range(MAX_RUNS):
            self.before_run()
            outcome = await self._run_once(task)
            if "result" in outcome:
                assert self._rollback is None
                return "completed", json.loads(outcome["result"])
            if ending := self._ending_of(outcome):
                self._attempt = 1
                if not (action := self.operator(*ending)):
                    return ending
                if self._rollback:
                    self.mesh.mark("taskmesh:continued:", self.mesh.fence)
                elif action == "failed" and self.mesh.steps:
                    self.mesh.mark("taskmesh:rerun:", self.mesh.fence)
        raise AssertionError("the task does not finish")

    async def _run_once(self, task: Any) -> dict[str, Any]:
        mesh, started_at = self.mesh, self.clock.now
        mesh.fence += 1
        mesh._now_ms = math.floor(started_at * 1000)
        assigned = TaskToRun(task_id="test", fence=mesh.fence, resumed=bool(self.runs))
        assigned.attempt, assigned.max_attempts, assigned.created_at_ms = self._attempt, 10, 1
        current = current_task_of(assigned)
        running = asyncio.create_task(prepare_and_run(task, assigned, current))
        await asyncio.wait([running], timeout=self.random.uniform(0, 3))
        fault = self.faults.pop(0) if self.faults else ""
        if fault == "outage":
            mesh.available_at = self.clock.now + 20
        elif fault == "shutdown":
            current.is_draining = lambda: True
            await asyncio.wait([running], timeout=STOP_GRACE_SECONDS)
        if fault in ("kill", "shutdown") and not running.done():
            outcome: dict[str, Any] = {"lost": True}
        elif fault == "cancel" and self._rollback is None:
            mesh.fence += 1
            await asyncio.sleep(0.01)
            current.is_cancelled, outcome = True, {"cancelled": True}
            running.cancel()
            await asyncio.sleep(40)
        else:
            await asyncio.wait([running], timeout=MAX_RUN_SECONDS)
            assert running.done(), f"the handler hangs: {list(map(stack_of, asyncio.all_tasks()))}"
            outcome = running.result()
        self.runs.append(self.clock.now - started_at)
        if "lost" not in outcome:
            await asyncio.sleep(1)
        current.is_cancelled = True
        await self._kill_run()
        return outcome

    def _ending_of(self, outcome: dict[str, Any]) -> tuple[str, Any] | None:
        mesh, failure = self.mesh, outcome.get("failure")
        if "lost" in outcome or (failure and failure.retryable and self._attempt < 10):
            self._attempt += 1
        elif "suspended" not in outcome:
            ending = ("dead", failure.error) if failure else ("cancelled", None)
            has_diverged = failure and failure.error.name == "ReplayDivergedError"
            if self._rollback or has_diverged or not mesh.has_undos:
                return ending
            self._rollback, self._attempt = ending, 1
            mesh.mark("taskmesh:rollback:", mesh.fence)
        elif outcome["suspended"].rolled_back:
            mesh.mark("taskmesh:rolled-back:", mesh.fence)
            ending, self._rollback = self._rollback, None
            return ending
        else:
            mesh.resume(outcome["suspended"])
        return None
