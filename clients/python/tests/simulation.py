"""Runs one task as a worker would, against a journal in memory, with crashes and cancellations."""

import asyncio
import json
from collections.abc import Callable
from typing import Any

from taskmesh import RefusedError, Task, TaskStoppedError
from taskmesh.fake_context import TASK_ID, FakeMesh
from taskmesh.gen import workflow_pb2 as pb
from taskmesh.gen.steps_pb2 import StepWrite, Suspension
from taskmesh.gen.task_service_pb2 import SubmitTaskRequest
from taskmesh.steps.loop import run_in_new_loop
from taskmesh.steps.mode import Mode, block_on
from taskmesh.transport.forks import PerProcess
from taskmesh.worker.attempt import call_handler

MAX_RUNS = 200


class Crashed(Exception):
    pass


class Simulation(FakeMesh):
    """Unlike the strict harness, it replays only after a suspension, a failure or a crash.

    :param crashes: decides for each fact whether the worker dies before it is stored
    """

    def __init__(self, crashes: Callable[[pb.Fact], bool] = lambda _: False) -> None:
        super().__init__((), ())
        self.crashes, self.has_crashed = crashes, False
        self.facts: list[pb.Fact] = []
        self.suspensions: list[Suspension] = []
        self.run_loop: Callable[[Any], Any] = run_in_new_loop
        self.stored = self._store(SubmitTaskRequest(id=TASK_ID))
        self.stored.attempts = 1

    @property
    def children(self) -> list[Any]:
        return [json.loads(one.data) for one in self._related(TASK_ID, False)]

    def send(self, name: str, value: Any = None) -> None:
        self.journal.add_event(name, json.dumps(value), self._now_ms())

    def advance(self, seconds: float) -> None:
        self._skipped_ms += round(seconds * 1000)

    def cancel(self) -> None:
        self.journal.cause = Exception("cancelled")

    async def record_step(self, step: StepWrite) -> None:
        self.has_crashed = self.has_crashed or self.crashes(step.fact)
        if self.has_crashed:
            raise RefusedError("already_ended", "the worker has crashed")
        self.facts.append(step.fact)
        await super().record_step(step)

    def once(self, task: Task[..., Any], *args: Any) -> Any:
        """One run. Returns the result or the Suspension, or raises its error or Crashed."""
        app, self.has_crashed = task.app, False
        self.stored.type = task.name
        self.stored.data = app._encode(task.name, task.submission(*args).data)
        saved, app._connection = app._connection, PerProcess(lambda: self)
        try:
            current = self._next_run(task, self.stored, 0)
            run = current._worker_engine.run
            run.replays_after = None

            async def attempt(mode: Mode) -> Any:
                try:
                    await current._worker_engine.load(mode)
                    return json.loads(await call_handler(task, current, mode))
                except asyncio.CancelledError:
                    if run.is_superseded:
                        raise Crashed from None
                    assert run.suspension is not None
                    self.suspensions.append(run.suspension)
                    return run.suspension

            if task.is_async:
                return self.run_loop(attempt(Mode.ASYNC))
            return block_on(attempt(Mode.BLOCKING))
        finally:
            app._connection = saved
            self.close()

    def finish(self, task: Task[..., Any], *args: Any, retries: type = Crashed) -> Any:
        """Returns the result, or the Suspension that ends a rollback or waits indefinitely."""
        for _ in range(MAX_RUNS):
            try:
                outcome = self.once(task, *args)
            except (Crashed, retries) as error:
                if isinstance(error, TaskStoppedError):
                    raise
                continue
            if not isinstance(outcome, Suspension) or outcome.rolled_back:
                return outcome
            if outcome.children or outcome.child_ids:
                continue
            if not outcome.HasField("snooze_ms"):
                return outcome
            self.advance(outcome.snooze_ms / 1000)
        raise AssertionError("the task does not finish")


def crash_once(type: int, name: str) -> Callable[[pb.Fact], bool]:
    """For `Simulation`: the first such fact of a step is lost with its worker."""
    left = [(pb.CALL_KIND_STEP, type, name)]
    return lambda fact: (fact.kind, fact.type, fact.name) in left and bool(left.pop())
