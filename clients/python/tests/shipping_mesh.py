"""A simulated mesh whose children ship orders. They can be cancelled, roll back and be retried."""

import json
from dataclasses import dataclass
from random import Random
from typing import Any

from lifecycle import FaultyMesh
from provider import Provider
from simulation import Clock, SlowMesh, io

from taskmesh import RefusedError
from taskmesh.gen import task_pb2 as pb
from taskmesh.gen.steps_pb2 import ListTaskStepsRequest, ListTaskStepsResponse
from taskmesh.gen.task_service_pb2 import (
    CancelTaskRequest,
    GetTaskRequest,
    GetTaskResponse,
    SubmitTaskResponse,
)

UNFINISHED = pb.TASK_STATUS_PENDING, pb.TASK_STATUS_RUNNING


@dataclass
class Child:
    task: pb.Task
    #: When it next changes its status.
    due: float
    parcel: str = ""
    rollbacks: int = 0


class ShippingMesh(FaultyMesh):
    """A child ships when it starts. One of the type "saga" recalls its parcel if it is cancelled."""

    def __init__(self, random: Random, clock: Clock, provider: Provider) -> None:
        super().__init__(random, clock)
        self._provider = provider
        self.children: dict[str, Child] = {}
        self.failures_left = 0

    def advance(self) -> None:
        for child in self.children.values():
            while child.task.status in UNFINISHED and child.due <= self.clock.now:
                self._advance(child, child.task)

    def _advance(self, child: Child, task: pb.Task) -> None:
        key = f"{task.id} {child.rollbacks}"
        if task.rollback.state == "active":
            self._provider.call("recall", child.parcel, f"undo {key}")
            task.status, task.rollback.state = pb.TASK_STATUS_CANCELLED, "finished"
            child.rollbacks += 1
        elif task.status == pb.TASK_STATUS_RUNNING:
            task.status, task.result = pb.TASK_STATUS_COMPLETED, json.dumps(child.parcel)
        elif self.failures_left:
            self.failures_left -= 1
            task.status, task.error.message = pb.TASK_STATUS_DEAD, "declined"
        else:
            child.parcel = self._provider.call("ship", json.loads(task.data)["item"], key)
            task.status, task.has_undos = pb.TASK_STATUS_RUNNING, task.type == "saga"
            child.due += self._duration()

    def _duration(self) -> float:
        return self.random.choice([0.1, 5, 50, 200])

    async def _arrive(self) -> None:
        await self._require_available()
        await io(self.random.uniform(0.001, 0.2))
        self.advance()

    async def submit(self, task: Any) -> Any:
        await self._arrive()
        if is_new := task.id not in self.children:
            if task.requires_parent_attempt:
                self._require_fence(task.parent_fence)
            stored = pb.Task(id=task.id, type=task.type, data=task.data, parent=task.parent)
            stored.status, stored.queue = pb.TASK_STATUS_PENDING, "default"
            self.children[task.id] = Child(stored, self.clock.now + self._duration())
        await self._arrive()
        return SubmitTaskResponse(task=self.children[task.id].task, created=is_new)

    async def read(self, method: Any, request: Any) -> Any:
        if isinstance(request, ListTaskStepsRequest) and request.id in self.children:
            return ListTaskStepsResponse()
        if not (isinstance(request, GetTaskRequest) and request.id in self.children):
            return await super().read(method, request)
        await self._arrive()
        return GetTaskResponse(task=self.children[request.id].task)

    async def change(self, method: Any, request: Any) -> None:
        await self._arrive()
        task = (child := self.children[request.id]).task
        if not isinstance(request, CancelTaskRequest):
            if task.status not in (pb.TASK_STATUS_CANCELLED, pb.TASK_STATUS_DEAD):
                raise RefusedError("not_retryable", "the task has not failed")
            task.status, task.has_undos = pb.TASK_STATUS_PENDING, False
            task.ClearField("rollback")
        elif task.status not in UNFINISHED:
            raise RefusedError("already_ended", "the task has finished")
        elif task.has_undos:
            task.rollback.state = "active"
        else:
            if task.status == pb.TASK_STATUS_RUNNING:
                task.history.add(outcome=pb.ATTEMPT_OUTCOME_CANCELLED)
            task.status = pb.TASK_STATUS_CANCELLED
        child.due = self.clock.now + self._duration()
        await self._arrive()

    def resume(self, suspension: Any) -> None:
        self.advance()
        ends = [self.clock.now + 10] if suspension.snooze_ms else []
        for name in [one for one in suspension.events if one.startswith("taskmesh:child:")]:
            suspension.events.remove(name)
            child = self.children[name.split(":")[2]]
            ends.append(child.due if child.task.status in UNFINISHED else 0)
        self.clock.now = max(self.clock.now, min(ends, default=0))
        SlowMesh.resume(self, suspension)
