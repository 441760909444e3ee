"""A workflow that waits for the handle of its child keeps its slot, except in a deadlock."""

import asyncio
import threading
from typing import Any

import pytest

from taskmesh import App, TaskFailedError, current_task
from taskmesh.testing import TemporaryMesh


@pytest.fixture(autouse=True)
def short_deadlocks(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("CHECK", "DEADLOCK", "BACKLOG"):
        monkeypatch.setattr(f"taskmesh.worker.deadlocks.{name}_SECONDS", 0.02)


def test_a_parent_leaves_its_slot_to_its_child(taskmesh_mesh: TemporaryMesh) -> None:
    app = App()

    @app.task(max_attempts=1)
    def invert(number: int) -> float:
        return 1 / number

    @app.workflow
    def blocking() -> Any:
        with pytest.raises(TaskFailedError):
            invert.submit(0).result()
        return [invert.submit(1).result(60), app.handle(invert.submit(2).id).wait().result]

    @app.workflow
    async def parallel() -> Any:
        async def branch(number: int) -> float:
            result = await (await invert.asubmit(number)).aresult()
            return await current_task().astep("store", float, result)

        return await asyncio.gather(branch(1), branch(2))

    @app.workflow
    def middle() -> float:
        return invert.invoke(2)

    @app.workflow
    def indirect() -> Any:
        first = invert.with_options(after=[invert.submit(4).id]).submit(1)
        second = middle.submit()
        return [first.result(), second.result()]

    with taskmesh_mesh.run(app, concurrency=1):
        assert indirect.submit().result(30) == [1, 0.5]
        for handle in (blocking.submit(), parallel.submit()):
            assert handle.result(30) == [1, 0.5]


@pytest.mark.parametrize(
    ("slots", "queues", "expected_runs"), [(2, None, 1), (1, ["default"], 1), (1, None, 2)]
)
def test_only_a_deadlock_replays_a_parent(
    taskmesh_mesh: TemporaryMesh, slots: int, queues: list[str] | None, expected_runs: int
) -> None:
    app, runs = App(), []
    child = app.task(name="child", queue="paused-children")(lambda: None)

    @app.workflow
    def parent() -> None:
        runs.append(1)
        with pytest.raises(TimeoutError):
            child.submit().result(0.3 * expected_runs**2)

    with taskmesh_mesh.run(app, concurrency=slots, queues=queues):
        app.queues.pause("paused-children")
        parent.submit().result(30)
    assert len(runs) == expected_runs


def test_a_step_keeps_its_slot_and_another_parent_gives_way(
    taskmesh_mesh: TemporaryMesh, caplog: pytest.LogCaptureFixture
) -> None:
    app, effects, started = App(), [], threading.Barrier(2)
    child = app.task(name="child")(lambda: 1)

    def charge() -> int:
        effects.append("charge")
        return child.submit().result()

    @app.workflow
    def parent(is_in_step: bool) -> int:
        current_task().step("start", started.wait, 10)
        return current_task().step("charge", charge) if is_in_step else child.submit().result()

    with taskmesh_mesh.run(app, concurrency=2):
        assert [one.result(20) for one in (parent.submit(True), parent.submit(False))] == [1, 1]
    assert effects == ["charge"]
    assert caplog.text.count("cannot be suspended inside step 'charge'") == 1
