"""Runs an async handler in virtual time, with crashes and shutdowns that follow from a seed."""

import asyncio
import json
import selectors
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from taskmesh import App
from taskmesh.attempt import current_of, run_coroutine
from taskmesh.fake_context import MemoryMesh
from taskmesh.forks import PerProcess
from taskmesh.gen import steps_pb2 as pb
from taskmesh.gen.external_worker_service_pb2 import TaskToRun

MAX_RUNS = 200
MAX_FAULTS = 3
MAX_SECONDS = 3_600


class Clock(selectors.SelectSelector):
    """Skips the time for which the event loop would block."""

    now = 0.0

    def select(self, timeout: float | None = None) -> list[Any]:
        assert timeout is not None and self.now < MAX_SECONDS, "the handler hangs"
        self.now += timeout
        return []


class SlowMesh(MemoryMesh):
    """Runs in the handler's loop. Writes keep their order, and a crash loses those in flight."""

    def __init__(self, random: Random) -> None:
        super().__init__([], [])
        self.random, self.fence = random, 0
        self._writing = asyncio.Lock()

    async def arun(self, work: Any) -> Any:
        return await asyncio.create_task(work)

    async def record_step(self, step: pb.StepWrite) -> None:
        async with self._writing:
            await asyncio.sleep(self.random.uniform(0.001, 0.01))
            if step.fence == self.fence:
                await super().record_step(step)
        await asyncio.sleep(self.random.uniform(0.001, 0.01))

    async def read(self, method: Any, request: Any) -> Any:
        await asyncio.sleep(self.random.uniform(0.001, 0.3))
        return await super().read(method, request)


class Simulation:
    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.mesh = SlowMesh(self.random)

    def run(self, handler: Any) -> Any:
        clock, app = Clock(), App()
        loop = asyncio.SelectorEventLoop(clock)
        loop.time = lambda: clock.now
        app._connection = PerProcess(lambda: self.mesh)
        background = self.mesh.background
        with (
            pytest.MonkeyPatch.context() as patch,
            asyncio.Runner(loop_factory=lambda: loop) as runner,
        ):
            for module in ("attempt", "call_record", "durable_timers", "run", "steps"):
                patch.setattr(f"taskmesh.{module}.time", SimpleNamespace(monotonic=loop.time))
            patch.setattr(background, "arun", self.mesh.arun)
            try:
                return runner.run(self._until_finished(app.task(handler)))
            finally:
                self.mesh.close()

    async def _until_finished(self, task: Any) -> Any:
        faults = 0
        for _ in range(MAX_RUNS):
            self.mesh.fence += 1
            assigned = TaskToRun(task_id="test", fence=self.mesh.fence, resumed=True)
            current = current_of(assigned)
            running = asyncio.create_task(run_coroutine(task, assigned, current))
            fault = self.random.choice(["crash", "shutdown", "", ""]) if faults < MAX_FAULTS else ""
            await asyncio.wait([running], timeout=self.random.uniform(0, 1) if fault else None)
            if not running.done():
                faults += 1
                current.is_draining = lambda: True
                if fault == "crash":
                    current.is_cancelled = True
                    await self._kill_run()
                    continue
            outcome = await running
            await self._kill_run()
            assert "failure" not in outcome, outcome["failure"].error.stack
            if "result" in outcome:
                return json.loads(outcome["result"])
            if not outcome["suspended"].HasField("snooze_ms"):
                self.mesh.resume(outcome["suspended"])
        raise AssertionError("the task does not finish")

    async def _kill_run(self) -> None:
        self.mesh.fence += 1
        while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks, timeout=0.001)
