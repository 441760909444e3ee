"""Steps, children, middleware and client calls, on the mesh of the pytest fixture."""

import asyncio
from collections.abc import Iterator
from decimal import Decimal
from itertools import islice
from pathlib import Path
from typing import Any

import pytest
import workflow_handlers as tasks
from conftest import eventually
from workflow_handlers import app

from taskmesh import App, Backoff, RefusedError, Submission, TaskFailedError, Worker, current_task
from taskmesh.steps.names import child_id
from taskmesh.testing import TemporaryMesh


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "effects"


@pytest.mark.parametrize(
    ("task", "pool"),
    [(tasks.order, "thread"), (tasks.order, "process"), (tasks.async_order, "thread")],
)
def test_every_wait_frees_the_slot_and_no_step_repeats(
    taskmesh_mesh: TemporaryMesh, task: Any, pool: str, file: Path
) -> None:
    with taskmesh_mesh.run(app, concurrency=1, pool=pool):
        handle = task.with_options(metadata={"errors": str(file)}).submit(file)
        handle.send_event("price", "0.10")
        assert not handle.send_event("price", "0.10")
        reservation, total = handle.result(60)
        steps = {step.name: step for step in handle.steps()}
    assert total == Decimal("3.20")
    assert (steps["reserve"].value, steps["never"].status) == (str(reservation), "timed_out")
    assert file.read_text().split() == ["snooze", "reserve", "ship"]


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


def test_a_step_whose_process_is_killed_is_finished_and_undone(
    taskmesh_mesh: TemporaryMesh, file: Path
) -> None:
    with taskmesh_mesh.run(app, pool="process"):
        handle = tasks.pay.submit(file)
        eventually("the step runs", file.exists)
        handle.cancel()
        file.write_text("continue")
        assert handle.wait(60).rollback.state == "finished"
        step = next(iter(handle.steps()))
    assert file.read_text() == "refund of payment"
    assert (step.status, step.undo, len(step.idempotency_key)) == ("undone", "function", 36)


def test_a_deadlock_names_invoke_and_frees_the_slot(
    taskmesh_mesh: TemporaryMesh, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("CHECK", "DEADLOCK", "BACKLOG"):
        monkeypatch.setattr(f"taskmesh.worker.deadlocks.{name}_SECONDS", 0.02)
    own = App()
    child = own.task(name="awaited")(lambda: 1)

    def blocking() -> int:
        return current_task().step("wait", lambda: child.submit().result())

    async def coroutine() -> int:
        return await (await child.asubmit()).aresult()

    parents = [own.workflow(backoff=Backoff(0.05))(one) for one in (blocking, coroutine)]
    with taskmesh_mesh.run(own, concurrency=1):
        for handle in (one.submit() for one in parents):
            assert handle.result(30) == 1
            assert "use invoke" in handle.info().history[0].error


def test_a_worker_on_the_applications_loop_runs_workflows(taskmesh_mesh: TemporaryMesh) -> None:
    own = App(taskmesh_mesh.nodes, token="")

    @own.workflow
    async def embedded() -> int:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(current_task().await_for_event("never"), 0.05)
        return await current_task().astep("loop", lambda: id(asyncio.get_running_loop()))

    async def main() -> None:
        worker = Worker(own)
        running = asyncio.create_task(worker.run())
        assert await (await embedded.asubmit()).aresult(60) == id(asyncio.get_running_loop())
        worker.stop()
        await running

    asyncio.run(main())


def test_a_child_has_the_id_that_typescript_gives_it() -> None:
    id = child_id("01MAP091JF9HRV25KHJ2Y60QTE", "charge", 'step "é" #1')
    assert id == "01MAP091JF83VRYMZ79BK07011"


def test_random_children_do_not_replay_forever(taskmesh_mesh: TemporaryMesh) -> None:
    with taskmesh_mesh.run(app, concurrency=1):
        assert "give each child a key" in tasks.random_parent.submit().wait(60).error


@pytest.mark.parametrize(
    ("task", "pool", "seen", "stored"),
    [
        (tasks.overrun, "thread", "TimeoutError", "timeout"),
        (tasks.overrun, "process", "TimeoutError", "timeout"),
        (tasks.async_overrun, "thread", "TimeoutError", "timeout"),
        (tasks.crash, "process", "ChildProcessError", "ProcessExited"),
        (tasks.unserializable, "thread", "UnusableResult", "unsupported type"),
        (tasks.grouped, "thread", "NonRetryableError", "NonRetryableError: declined"),
    ],
)
def test_middleware_sees_why_a_task_is_dead(
    taskmesh_mesh: TemporaryMesh, task: Any, pool: str, seen: str, stored: str, file: Path
) -> None:
    file.touch()
    with taskmesh_mesh.run(app, pool=pool):
        dead = task.with_options(metadata={"errors": str(file)}).submit().wait(60)
        assert eventually("the error is reported", file.read_text).split() == [f"{seen}:True"]
    assert (dead.status, dead.attempts) == ("dead", 1)
    assert stored in dead.error


@pytest.mark.parametrize("_", range(2))
def test_nothing_is_left_over_from_another_test(taskmesh_mesh: TemporaryMesh, _: int) -> None:
    with taskmesh_mesh.run(app):
        assert list(app.schedules.list()) == []
        app.schedules.put("leftover", "@yearly", "collect")
        assert tasks.collect.with_options(delay=3600, unique_key="leftover").submit().created


def test_a_closed_app_releases_its_connection_and_can_reconnect(
    taskmesh_mesh: TemporaryMesh,
) -> None:
    client = App(taskmesh_mesh.nodes)
    for _ in range(2):
        list(client.queues.list())
        loop = client.connection.background.loop
        node = client.connection.run(client.connection.mesh.reachable_node())
        sock = node.channel._protocol.connection._transport.get_extra_info("socket")
        client.close()
        assert (loop.is_closed(), sock.fileno()) == (True, -1)


class TestWithWorker:
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def running(cls, taskmesh_mesh: TemporaryMesh) -> Iterator[None]:
        with taskmesh_mesh.run(app):
            yield

    def test_a_suspension_waits_for_other_branches(self, file: Path) -> None:
        handle = tasks.branches.submit(file)
        assert sorted(
            eventually("the task is suspended", lambda: handle.info().suspension).events
        ) == [
            "a",
            "b",
        ]
        assert {step.name for step in handle.steps()} == {"a", "b", "first", "second"}
        handle.send_event("a")
        handle.send_event("b")
        handle.result(60)
        assert file.read_text().split() == ["first", "second"]

    def test_a_suspension_cannot_be_swallowed(self, file: Path) -> None:
        handle = tasks.swallow.submit(file)
        eventually("the task is suspended", lambda: handle.info().suspension)
        handle.send_event("go", 1)
        assert handle.result(60) == 1
        assert not file.exists()

    @pytest.mark.parametrize("how", ["inside step", "astep", "16 MiB", "duration must"])
    def test_misuse_is_not_retried(self, how: str) -> None:
        task = tasks.misuse.submit(how).wait(60)
        assert (task.status, task.attempts) == ("dead", 1)
        assert how in task.error

    def test_results_and_step_values_can_have_16_mib(self) -> None:
        assert tasks.largest_parent.submit().result(120) == [tasks.LARGEST_LENGTH] * 2

    def test_a_larger_result_is_not_retried(self) -> None:
        task = tasks.text_of.submit(tasks.LARGEST_LENGTH + 1).wait(60)
        assert (task.status, task.attempts) == ("dead", 1)
        assert "the limit is 16 MiB: store it elsewhere" in task.error

    def test_a_retry_submits_no_child_twice(self) -> None:
        parent = tasks.flaky_parent.with_options(concurrency_key=7).submit()
        ids = parent.result(60)
        children = list(app.list(parent=parent.id))
        assert set(ids) < {child.id for child in children}
        assert ids[2] == child_id(parent.id, "double", "key k")
        assert sorted(child.data["amount"] for child in children) == [1, 2, 3, 4, 4]
        assert {(c.concurrency_key, c.metadata["by"]) for c in children} == {("7", "flaky_parent")}

    def test_a_retry_can_add_a_child_before_a_passed_wait(self) -> None:
        parent = tasks.growing_parent.submit()
        assert parent.result(60) == 5
        children = app.list(parent=parent.id, status="completed")
        assert sorted(child.data["amount"] for child in children) == [1, 2, 2, 2, 3]

    def test_an_operator_resolves_a_stopped_task(self) -> None:
        handle = tasks.misuse.submit("16 MiB")
        assert handle.wait(60).stopped
        with pytest.raises(RefusedError, match="value requires done=True"):
            handle.resolve(done=False, value=1)
        asyncio.run(handle.aresolve("large", done=True, value="small"))
        assert not handle.wait(60).stopped
        assert [(one.name, one.status, one.value) for one in handle.steps()] == [
            ("large", "completed", "small")
        ]

    def test_a_race_keeps_its_only_winner(self) -> None:
        handle = tasks.race.submit()
        handle.send_event("b", "b")
        eventually("the race has finished", lambda: "end" in [step.name for step in handle.steps()])
        handle.send_event("a", "a")
        handle.send_event("end")
        assert handle.result(60) == ["b"]

    def test_an_app_with_a_worker_cannot_be_closed(self) -> None:
        with pytest.raises(RuntimeError, match="stop the app's Worker"):
            app.close()

    def test_a_replayed_wait_sees_retried_children_but_not_later_ones(self, file: Path) -> None:
        parent = tasks.phases.submit(file)
        assert parent.wait(60).error == "NonRetryableError: a child died"
        file.touch()
        (child,) = app.list(parent=parent.id, status="dead")
        app.handle(child.id).retry()
        parent.retry()
        assert parent.result(60) == [1, {"total": 2, "completed": 2, "dead": 0, "cancelled": 0}]

    def test_a_wait_for_descendants_sees_retried_ones_but_not_later_ones(self, file: Path) -> None:
        parent = tasks.all_pages.submit(file)
        assert parent.wait(60).error == "NonRetryableError: 1 of 3 pages failed"
        file.touch()
        (last,) = app.list(type="page", status="dead")
        app.handle(last.id).retry()
        parent.retry()
        assert parent.result(60) == [1, 2, 3]

    def test_a_retried_dependent_reads_the_result(self, file: Path) -> None:
        first = tasks.read.submit(file)
        second = tasks.collect.with_options(after=[first]).submit()
        assert second.wait(60).status == "cancelled"
        file.write_text("paid")
        first.retry(dependents=True)
        assert second.result(60) == ["paid"]

    def test_failures_reach_middleware_and_the_log(
        self, file: Path, caplog: pytest.LogCaptureFixture
    ) -> None:
        read = tasks.read.with_options(max_attempts=2, backoff=Backoff(0.001))
        handle = read.with_options(metadata={"errors": str(file)}).submit(file.with_name("missing"))
        with pytest.raises(TaskFailedError, match="FileNotFoundError"):
            handle.result(60)
        assert file.read_text().split() == ["FileNotFoundError:False", "FileNotFoundError:True"]
        records = [one for one in caplog.records if vars(one).get("task_id") == handle.id]
        assert [one.levelname for one in records] == ["WARNING", "ERROR"]
        assert all(one.exc_info[0] is FileNotFoundError for one in records)

    def test_each_of_many_submissions_has_its_own_outcome(self) -> None:
        batch = [Submission("double", object()), tasks.double.submission(1), Submission("nothing")]
        unsent, handle, unknown = asyncio.run(app.asubmit_many(batch))
        assert (unsent.field, handle.result(60), unknown.code) == (
            "data",
            Decimal(2),
            "unknown_type",
        )

    def test_a_watch_resumes_after_a_change(self) -> None:
        watch = app.watch(queue="watched").ready()
        handle = tasks.double.with_options(queue="watched", delay=3600).submit(1)
        handle.cancel()
        first, second = islice(watch, 2)
        assert (first.id, first.status, second.status) == (handle.id, "scheduled", "cancelled")

        async def resume() -> Any:
            return await anext(aiter(app.watch(ids=[handle.id], last_event_id=first.event_id)))

        assert asyncio.run(resume()) == second
