"""Batches the steps of all tasks in a process. Used only in the background loop."""

from __future__ import annotations

import asyncio
from collections import deque

from .gen.steps_pb2 import StepWrite
from .gen.task_service_pb2 import RecordStepsRequest
from .mesh import Mesh, error_of

MAX_CALLS = 2
MAX_STEPS_PER_CALL = 1_000
MAX_BYTES_PER_CALL = 1_048_576

Pending = tuple[StepWrite, asyncio.Future[None]]


class StepWriter:
    def __init__(self, mesh: Mesh, retry_for: float) -> None:
        self._mesh, self._retry_for = mesh, retry_for
        self._waiting: deque[Pending] = deque()
        self._senders: list[asyncio.Task[None]] = []

    async def record(self, step: StepWrite) -> None:
        """Returns once the step is durable."""
        recorded: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((step, recorded))
        self._senders = [sender for sender in self._senders if not sender.done()]
        if len(self._senders) < MAX_CALLS:
            self._senders.append(asyncio.create_task(self._send_waiting()))
        await recorded

    async def _send_waiting(self) -> None:
        while batch := self._take():
            errors = await self._send(RecordStepsRequest(steps=[step for step, _ in batch]))
            for position, (_, recorded) in enumerate(batch):
                if recorded.done():
                    continue
                if position in errors:
                    recorded.set_exception(errors[position])
                else:
                    recorded.set_result(None)

    async def _send(self, request: RecordStepsRequest) -> dict[int, Exception]:
        try:
            response = await self._mesh.call(
                lambda node: node.tasks.RecordSteps,
                lambda _: request,
                retry_for=self._retry_for,
                changes=True,
            )
        except Exception as error:
            return dict.fromkeys(range(len(request.steps)), error)
        return {step.position: error_of(step.problem) for step in response.rejected}

    def _take(self) -> list[Pending]:
        batch: list[Pending] = []
        size = 0
        while self._waiting and len(batch) < MAX_STEPS_PER_CALL:
            size += self._waiting[0][0].ByteSize()
            if batch and size > MAX_BYTES_PER_CALL:
                break
            batch.append(self._waiting.popleft())
        return batch
