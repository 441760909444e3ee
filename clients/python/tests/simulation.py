"""Runs an async handler in virtual time, with faults derived from a seed."""

import asyncio
import json
import math
import re
import selectors
import sys
import time
from contextvars import Context
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from taskmesh import App
from taskmesh.fake_context import MemoryMesh
from taskmesh.gen import steps_pb2 as pb
from taskmesh.gen import task_pb2
from taskmesh.gen.external_worker_service_pb2 import TaskToRun
from taskmesh.transport.forks import PerProcess
from taskmesh.transport.writer import current_writer
from taskmesh.worker.attempt import current_task_of, prepare_coroutine, run_coroutine
from taskmesh.worker.attempt_scope import AttemptScope

MAX_RUNS = 300
MAX_FAULTS = 3
#: A run that keeps its slot for this long is considered hung.
MAX_RUN_SECONDS = 300
TIMED_MODULES = [
    module
    for name, module in sys.modules.items()
    if re.match(r"taskmesh\.(steps\.|worker\.(attempt|runners))", name)
    and vars(module).get("time") is time
]
#: For each worker, the seconds that its other tasks add to an iteration of the event loop.
WORKER_LOADS = (0, 0.0005, 0.02)


class Retry(Exception):
    """The only error with which a simulated attempt may fail."""


class Clock(selectors.SelectSelector):
    """Skips the time for which the event loop would block."""

    now = load = 0.0
    #: The I/O in flight, and the time that has passed without any.
    in_flight, idle_seconds = 0, 0.0

    def select(self, timeout: float | None = None) -> list[Any]:
        assert timeout is not None, "the handler hangs"
        self.now += timeout + self.load
        self.idle_seconds += 0 if self.in_flight else timeout
        return []


async def io(seconds: float) -> None:
    """Like a socket, it shows the SDK nothing but a future."""
    loop = asyncio.get_running_loop()
    ready = loop.create_future()
    loop.call_later(seconds, lambda: ready.done() or ready.set_result(None), context=Context())
    Clock.in_flight += 1
    try:
        await ready
    finally:
        Clock.in_flight -= 1


class InlineLoop:
    """Replaces the SDK's background loop with the handler's."""

    def __init__(self) -> None:
        self.tasks: set[asyncio.Task[Any]] = set()

    async def arun(self, work: Any) -> Any:
        context = Context()
        context.run(current_writer.set, current_writer.get(None))
        task = context.run(asyncio.create_task, work)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return await task


class SlowMesh(MemoryMesh):
    """Writes keep their order, and a crash loses those in flight."""

    background: Any = None

    def __init__(self, random: Random, clock: Clock) -> None:
        super().__init__([], [])
        self.random, self.clock, self.fence = random, clock, 0
        self.background = InlineLoop()
        #: When events arrive and children finish, by name and by ID.
        self.arrivals: dict[str, float] = {}
        self._child_ends: dict[str, float] = {}
        self._writing = asyncio.Lock()

    async def record_step(self, step: pb.StepWrite) -> None:
        async with self._writing:
            await io(self.random.uniform(0.001, 0.01))
            if step.fence == self.fence:
                self._now_ms = round(self.clock.now * 1000)
                self._deliver_events()
                await super().record_step(step)
        await io(self.random.uniform(0.001, 0.01))

    async def submit(self, task: Any) -> Any:
        await io(self.random.uniform(0.001, 0.02))
        self._child_ends.setdefault(task.id, self.clock.now + self.random.uniform(0, 20))
        return await super().submit(task)

    async def read(self, method: Any, request: Any) -> Any:
        await io(self.random.uniform(0.001, 0.3))
        self._deliver_events()
        page = await super().read(method, request)
        for child in getattr(page, "results", ()):
            if self._child_ends[child.id] > self.clock.now:
                child.status = task_pb2.TASK_STATUS_RUNNING
                page.children.completed -= 1
        return page

    def resume(self, suspension: pb.Suspension) -> None:
        """Advances the clock until a wait is over, and sometimes further."""
        waits = [self.steps[pb.STEP_KIND_SLEEP, name] for name in suspension.sleeps]
        waits += [self.steps[pb.STEP_KIND_EVENT, name] for name in suspension.events]
        ends = [wait.wake_at_ms / 1000 for wait in waits if wait.HasField("wake_at_ms")]
        ends += [self.arrivals.get(name, math.inf) for name in suspension.events]
        ends += [max(self._child_ends.values(), default=0)] * suspension.children
        ends += [0] * suspension.HasField("snooze_ms")
        assert min(ends, default=math.inf) < math.inf, "the task is stranded"
        self.clock.now = max(self.clock.now, min(ends)) + self.random.choice([0.01, 0.01, 30])
        self._deliver_events()
        for wait in waits:
            is_due = wait.HasField("wake_at_ms") and wait.wake_at_ms <= self.clock.now * 1000
            if is_due and wait.status == pb.STEP_STATUS_WAITING:
                is_sleep = wait.kind == pb.STEP_KIND_SLEEP
                wait.status = pb.STEP_STATUS_COMPLETED if is_sleep else pb.STEP_STATUS_TIMED_OUT
                wait.finished_at_ms = wait.wake_at_ms

    def _deliver_events(self) -> None:
        for name, at in self.arrivals.items():
            if at <= self.clock.now:
                step = self.add(pb.STEP_KIND_EVENT, name, "1")
                if step.status != pb.STEP_STATUS_TIMED_OUT:
                    step.status, step.value = pb.STEP_STATUS_COMPLETED, "1"
                    step.finished_at_ms = round(at * 1000)


class Simulation:
    def __init__(self, seed: int) -> None:
        self.random, self.clock, self.app = Random(seed), Clock(), App()
        self.mesh = SlowMesh(self.random, self.clock)
        self.max_faults = MAX_FAULTS
        self.has_busy_workers = False
        #: How long each run has kept its slot, in seconds.
        self.runs: list[float] = []

    def run(self, handler: Any, is_workflow: bool = False) -> Any:
        loop = asyncio.SelectorEventLoop(self.clock)
        loop.time = lambda: self.clock.now
        loop.set_exception_handler(lambda *_: None)
        self.app._connection = PerProcess(lambda: self.mesh)
        with (
            pytest.MonkeyPatch.context() as patch,
            asyncio.Runner(loop_factory=lambda: loop) as runner,
        ):
            for module in TIMED_MODULES:
                patch.setattr(module, "time", SimpleNamespace(monotonic=loop.time, time=loop.time))
            patch.setattr("taskmesh.steps.plain.plain_steps.random", self.random)
            patch.setattr("taskmesh.steps.workflow.policy.random", self.random)
            patch.setattr("taskmesh.worker.attempt.log_failure", lambda *_: None)
            declare = self.app.workflow(step_max_attempts=3) if is_workflow else self.app.task
            return runner.run(self._until_finished(declare(handler)))

    async def _until_finished(self, task: Any) -> Any:
        faults, attempt = 0, 1
        for _ in range(MAX_RUNS):
            if self.has_busy_workers:
                self.clock.load = self.random.choice(WORKER_LOADS)
            self.mesh.fence += 1
            self.mesh._now_ms = math.floor(self.clock.now * 1000)
            assigned = TaskToRun(
                task_id="test", fence=self.mesh.fence, attempt=attempt, resumed=bool(self.runs)
            )
            assigned.created_at_ms = 1
            assigned.resumed |= bool(self.mesh.steps)
            current, started_at = current_task_of(assigned), self.clock.now
            running = asyncio.create_task(prepare_and_run(task, assigned, current))
            fault = self.random.choice(["crash", "shutdown", "stall", "", ""])
            if fault and faults < self.max_faults:
                await asyncio.wait([running], timeout=self.random.uniform(0, 1.5))
                faults += not running.done()
                if fault == "stall":
                    self.clock.now += self.random.uniform(0.1, 20)
                elif fault == "shutdown":
                    current.is_draining = lambda: True
                elif not running.done():
                    current.is_cancelled, attempt = True, attempt + 1
                    self.runs.append(self.clock.now - started_at)
                    await self._kill_run()
                    continue
            await asyncio.wait([running], timeout=MAX_RUN_SECONDS)
            assert running.done(), "the handler hangs"
            outcome = running.result()
            self.runs.append(self.clock.now - started_at)
            await self._kill_run()
            if "result" in outcome:
                return json.loads(outcome["result"])
            if "failure" in outcome:
                error = outcome["failure"].error
                assert "Retry" in f"{error.name} {error.message}", error.stack
                assert outcome["failure"].retryable, error.stack
                attempt += 1
            else:
                self.mesh.resume(outcome["suspended"])
        raise AssertionError("the task does not finish")

    async def _kill_run(self) -> None:
        self.mesh.fence += 1
        while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks, timeout=0.001)


async def prepare_and_run(task, assigned, current):
    await prepare_coroutine(task, assigned, current)
    return await run_coroutine(task, AttemptScope(assigned), current)
