"""How a run ends at shutdown, with a hung step, and with children that it did not wait for."""

import asyncio
import threading
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import workflow_handlers as tasks
from conftest import eventually

from taskmesh import App, NonRetryableError, RefusedError, ReplayDivergedError, current_task
from taskmesh.fake_context import MemoryMesh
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
        eventually("the worker is stopping", lambda: worker._identity.draining)
        (tmp_path / "continue").touch()
        eventually("the run is over", lambda: handle.info().status != "running")
        assert not (tmp_path / "second").exists()
        assert [step.name for step in handle.steps()] == ["first"]


def test_a_finished_handler_abandons_a_hung_step(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("taskmesh.attempt.MAX_DRAIN_SECONDS", 0.01)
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
    monkeypatch.setattr("taskmesh.attempt.MAX_DRAIN_SECONDS", 0.01)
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
def test_a_child_added_before_a_passed_wait_is_not_submitted(options: dict[str, Any]) -> None:
    app, is_deployed, after = App(), Mock(side_effect=[False, True]), Mock()

    @app.task
    def parent() -> None:
        if is_deployed():
            try:
                app.submit("new", **options)
            except Exception:
                current_task().step("fallback", after)
        app.submit("old", key="old")
        current_task().wait_for_children()
        current_task().snooze(1)

    context = FakeContext()
    with pytest.raises(Snoozed):
        context.run(parent)
    with pytest.raises(ReplayDivergedError, match="'new' before a wait_for_children"):
        context.run(parent)
    assert [child.type for child in context.submitted] == ["old"]
    after.assert_not_called()
