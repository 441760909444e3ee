"""How a run ends at shutdown, with a hung step, and with children that it did not wait for."""

import asyncio
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import workflow_handlers as tasks
from conftest import eventually
from simulation import Retry, Simulation, io

from taskmesh import (
    App,
    Backoff,
    NonRetryableError,
    RefusedError,
    Step,
    StepTimeoutError,
    current_task,
)
from taskmesh.fake_context import MemoryMesh
from taskmesh.steps.run import Run
from taskmesh.testing import FakeContext, Snoozed, TemporaryMesh


@pytest.mark.parametrize(
    ("task", "pool"),
    [(tasks.two_steps, "thread"), (tasks.two_steps, "process"), (tasks.async_two_steps, "thread")],
)
def test_a_stopping_worker_hands_a_task_back_between_steps(
    taskmesh_mesh: TemporaryMesh, task: Any, pool: str, tmp_path: Path
) -> None:
    with taskmesh_mesh.run(tasks.app, pool=pool) as worker:
        handle = task.submit(tmp_path)
        eventually("the first step runs", (tmp_path / "first").exists)
        worker.stop()
        eventually("the worker is stopping", lambda: worker._registration.draining)
        (tmp_path / "continue").touch()
        eventually("the task is no longer running", lambda: handle.info().status != "running")
        assert not (tmp_path / "second").exists()
        assert [step.name for step in handle.steps()] == ["first"]


def test_a_finished_handler_abandons_a_hung_step(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("taskmesh.steps.run.MAX_DRAIN_SECONDS", 0.01)
    started, stopped = threading.Event(), threading.Event()

    def hang() -> None:
        started.set()
        eventually("the step is aborted", lambda: current_task().is_cancelled)
        stopped.set()

    def handler() -> None:
        threading.Thread(target=current_task().step, args=("hang", hang), daemon=True).start()
        started.wait()
        raise OSError

    with pytest.raises(OSError):
        FakeContext().run(App().task(handler))
    assert stopped.wait(60)


def test_a_finished_coroutine_cancels_a_hung_step(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("taskmesh.steps.run.MAX_DRAIN_SECONDS", 0.01)
    steps = []

    async def handler() -> None:
        steps.append(asyncio.create_task(current_task().astep("hang", asyncio.Future)))
        await asyncio.wait(steps, timeout=0.01)

    async def main() -> bool:
        await FakeContext().arun(App().task(handler))
        await asyncio.wait(steps, timeout=60)
        return steps[0].cancelled()

    assert asyncio.run(main())


@pytest.mark.parametrize(
    ("join", "options", "seconds", "charges"),
    [
        ("gather", {}, 3, 1),
        ("gather", {}, 8, 2),
        ("gather", {"timeout": 30}, 20, 1),
        ("group", {}, 3, 2),
        ("group", {"max_attempts": 1}, 3, 1),
        ("group", {"max_attempts": 1}, 8, 2),
        ("group", {"timeout": 30}, 20, 1),
        ("body", {"timeout": 30}, 20, 1),
    ],
)
def test_a_running_step_can_commit_after_its_sibling_has_failed(
    join: str, options: dict[str, Any], seconds: int, charges: int
) -> None:
    simulation, charge = Simulation(0), Mock(side_effect=lambda: io(seconds))
    simulation.max_faults, mail = 0, Mock(side_effect=[Retry, None])

    async def send() -> None:
        await io(0.3)
        mail()

    async def handler() -> None:
        charged = current_task().astep(Step("charge", **options), charge)
        mailed = current_task().astep("mail", send)
        if join == "gather":
            await asyncio.gather(charged, mailed)
            return
        async with asyncio.TaskGroup() as group:
            group.create_task(charged)
            await mailed if join == "body" else group.create_task(mailed)

    simulation.run(handler)
    assert charge.call_count == charges


def test_an_asyncio_timeout_cancels_a_step_with_options_immediately() -> None:
    simulation = Simulation(0)
    simulation.max_faults = 0

    async def handler() -> float:
        with suppress(OSError):
            await current_task().astep("first", Mock(side_effect=OSError))
        with suppress(TimeoutError):
            await asyncio.wait_for(current_task().astep(Step("slow", timeout=30), io, 20), 1)
        return simulation.clock.now

    assert simulation.run(handler) < 2


@pytest.mark.parametrize("retry", ["short backoff", "long backoff", "loop", "attempt"])
@pytest.mark.parametrize("ordered", [False, True])
def test_a_retry_waits_for_the_call_that_timed_out(
    retry: str, ordered: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("taskmesh.steps.run.MAX_DRAIN_SECONDS", 0 if ordered else 600)
    is_awaited, events = threading.Event(), list[str]()
    has_overdue_call = Run.has_overdue_call

    def observed(run: Run, step: str | None = None) -> bool:
        run.assigned.ordered = ordered
        if found := has_overdue_call(run, step):
            is_awaited.set()
        return found

    def charge() -> None:
        events.append("start")
        is_awaited.wait(60)
        events.append("end")

    def handler() -> None:
        backoff = Backoff(60 if retry == "long backoff" else 0.001)
        options = {"max_attempts": 2, "backoff": backoff} if "backoff" in retry else {}
        step = Step("charge", timeout=0.01, **options)
        if retry == "loop":
            with suppress(StepTimeoutError):
                return current_task().step(step, charge)
        current_task().step(step, charge)

    monkeypatch.setattr(Run, "has_overdue_call", observed)
    context = FakeContext()
    for _ in range(2 if retry == "attempt" else 1):
        with suppress(StepTimeoutError):
            context.run(App().task(handler))
    assert events[:3] == ["start", "end", "start"]


@pytest.mark.parametrize(
    ("code", "expected"), [("too_many_items", NonRetryableError), ("forbidden", RefusedError)]
)
def test_a_rejected_marker_fails_the_attempt_before_another_effect(
    code: str, expected: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    record_step, fallback = MemoryMesh.record_step, Mock(return_value=None)

    async def reject_markers(mesh: MemoryMesh, step: Any) -> None:
        if step.name.startswith("taskmesh:"):
            raise RefusedError(code, "rejected")
        await record_step(mesh, step)

    async def handler() -> int:
        try:
            return await asyncio.wait_for(current_task().astep("charge", int), 3600)
        except Exception:
            return await current_task().astep("fallback", fallback)

    context, task = FakeContext(), App().task(handler)
    with monkeypatch.context() as patch, pytest.raises(expected, match="rejected"):
        patch.setattr(MemoryMesh, "record_step", reject_markers)
        context.run(task)
    assert context.steps == {}
    assert context.run(task) == 0
    fallback.assert_not_called()


@pytest.mark.parametrize("options", [{}, {"key": "new"}])
def test_a_child_added_before_a_passed_wait_reopens_it(options: dict[str, Any]) -> None:
    app, is_deployed, after = App(), Mock(side_effect=[False, True]), Mock()
    totals: list[int] = []

    @app.task
    def parent() -> None:
        if is_deployed():
            try:
                app.submit("new", **options)
            except Exception:
                current_task().step("fallback", after)
        app.submit("old", key="old")
        totals.append(current_task().wait_for_children().total)
        current_task().snooze(1)

    context = FakeContext()
    with pytest.raises(Snoozed):
        context.run(parent)
    with pytest.raises(Snoozed):
        context.run(parent)
    assert [child.type for child in context.submitted] == ["old", "new"]
    assert totals == [1, 2]
    after.assert_not_called()
