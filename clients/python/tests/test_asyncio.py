"""asyncio's timers and combinators around a workflow's calls, and the loops that it runs in."""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from simulation import Crashed, Simulation, crash_once

from taskmesh import App, NonRetryableError, Step, TaskStoppedError, current_task
from taskmesh.gen import workflow_pb2 as pb
from taskmesh.testing import FakeContext, eager

DAY = 86_400


@pytest.fixture
def app() -> App:
    return App()


async def with_wait_for(work: Awaitable[Any], seconds: float) -> Any:
    return await asyncio.wait_for(work, seconds)


async def with_timeout(work: Awaitable[Any], seconds: float) -> Any:
    async with asyncio.timeout(seconds):
        return await work


async def with_wait(work: Awaitable[Any], seconds: float) -> Any:
    task = asyncio.ensure_future(work)
    await asyncio.wait([task], timeout=seconds)
    if task.cancel():
        raise TimeoutError
    return task.result()


async def with_sleep(work: Awaitable[Any], seconds: float) -> Any:
    task, timer = asyncio.ensure_future(work), asyncio.create_task(asyncio.sleep(seconds))
    await asyncio.wait([task, timer], return_when=asyncio.FIRST_COMPLETED)
    timer.cancel()
    if task.cancel():
        raise TimeoutError
    return task.result()


LIMITS = [with_wait_for, with_timeout, with_wait, with_sleep]


@pytest.mark.parametrize("limit", LIMITS)
@pytest.mark.parametrize(("days", "expected"), [(0.5, "approved"), (1.5, "late")])
@pytest.mark.parametrize("declare", ["task", "workflow"])
def test_a_timeout_runs_while_the_task_is_suspended(
    app: App, limit: Any, days: float, expected: str, declare: str
) -> None:
    @getattr(app, declare)
    async def order() -> str:
        ctx = current_task()
        try:
            outcome = await limit(ctx.await_for_event("approval"), DAY)
        except TimeoutError:
            outcome = "late"
        await ctx.asleep("replay", DAY)
        return outcome

    mesh = Simulation()
    assert mesh.once(order).snooze_ms == pytest.approx(DAY * 1000, abs=5_000)
    assert (pb.CALL_KIND_TIMER, "approval") in mesh.journal.calls
    mesh.advance(days * DAY)
    mesh.send("approval", "approved")
    mesh.advance(DAY)

    assert mesh.finish(order) == expected


@pytest.mark.parametrize("limit", LIMITS)
def test_a_step_that_has_timed_out_is_cancelled_and_does_not_run_again(
    app: App, limit: Any
) -> None:
    calls = []

    async def hang() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            calls.append("cancelled")

    @app.workflow
    async def task() -> str:
        try:
            return await limit(current_task().astep("slow", hang), 0.05)
        except TimeoutError:
            await current_task().asleep("replay", DAY)
            return "late"

    assert (Simulation().finish(task), calls) == ("late", ["cancelled"])


def test_a_timeout_that_fails_the_attempt_starts_again(app: App) -> None:
    delays = [0, DAY]

    @app.workflow
    async def task() -> str:
        step = current_task().astep("slow", lambda: asyncio.sleep(delays.pop(), "done"))
        return await asyncio.wait_for(step, 0.3)

    assert Simulation().finish(task, retries=TimeoutError) == "done"


def test_a_cancelled_wait_leaves_its_event_to_the_next_one(app: App) -> None:
    @app.workflow
    async def task() -> list[Any]:
        for reminders in range(9):
            try:
                return [reminders, await with_timeout(current_task().await_for_event("ok"), DAY)]
            except TimeoutError:
                await current_task().astep("remind", int)
        return []

    assert FakeContext(events={}).run(task) == []
    mesh = Simulation()
    for _ in range(3):
        mesh.advance(DAY + 1)
        mesh.once(task)
    mesh.send("ok", "yes")
    assert mesh.finish(task) == [2, "yes"]


def test_a_sleep_between_repeated_steps_is_recorded(app: App) -> None:
    @app.workflow
    async def poll() -> int:
        ctx = current_task()
        start = await ctx.anow()
        for _ in range(3):
            await ctx.astep("poll", int)
            await asyncio.sleep(DAY)
        return round(((await ctx.anow()) - start).total_seconds() / DAY)

    assert FakeContext().run(poll) == 3


def test_the_sibling_of_a_failed_step_finishes_its_try(app: App) -> None:
    calls, has_failed = [], asyncio.Event()

    async def charge() -> None:
        await has_failed.wait()
        calls.append("charged")

    async def decline() -> None:
        raise NonRetryableError("declined")

    @app.workflow
    async def task() -> None:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(current_task().astep("charge", charge))
                group.create_task(current_task().astep("check", decline))
        finally:
            has_failed.set()

    mesh = Simulation()
    with pytest.raises(NonRetryableError, match="declined"):
        mesh.once(task)

    assert calls == ["charged"]
    assert [(one.type, one.name) for one in mesh.facts][1:] == [
        (pb.FACT_TYPE_COMPLETED, "charge"),
        (pb.FACT_TYPE_FATAL, "check"),
    ]


def test_a_suspension_waits_for_a_branch_that_does_io(app: App) -> None:
    sent = []

    @app.workflow
    async def task() -> Any:
        reply = asyncio.create_task(current_task().await_for_event("reply"))
        await asyncio.to_thread(threading.Event().wait, 0.05)
        sent.append("request")
        return await reply

    assert list(Simulation().once(task).events) == ["reply"]
    assert sent == ["request"]


def test_a_branch_that_spins_does_not_hold_the_others(app: App) -> None:
    @app.workflow
    async def task() -> int:
        step = asyncio.create_task(current_task().astep("work", int, "7"))
        while not step.done():  # noqa: ASYNC110
            await asyncio.sleep(0)
        return step.result()

    assert Simulation().finish(task) == 7


def test_a_suspension_cannot_be_swallowed(app: App) -> None:
    @app.workflow
    async def task() -> str:
        ctx = current_task()
        try:
            return await ctx.await_for_event("go")
        except asyncio.CancelledError:
            await asyncio.gather(ctx.astep("cleanup", pytest.fail), return_exceptions=True)
            return "swallowed"

    assert list(Simulation().once(task).events) == ["go"]


class Client:
    """Like a connection pool, it belongs to one loop, and has a reader task and timers."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._requests: asyncio.Queue[asyncio.Future[str]] = asyncio.Queue()
        self._reader = self._loop.create_task(self._read())

    async def _read(self) -> None:
        while reply := await self._requests.get():
            await asyncio.to_thread(int)
            reply.set_result("row")

    async def query(self) -> str:
        self._requests.put_nowait(reply := self._loop.create_future())
        async with asyncio.timeout(30):
            return await reply


def with_client(run: Callable[[Any], Any], clients: list[Client]) -> Callable[[Any], Any]:
    async def main(work: Any) -> Any:
        clients[:] = [Client()]
        return await work

    return lambda work: run(main(work))


def test_a_client_of_the_workers_loop_works_in_and_between_steps(app: App) -> None:
    clients: list[Client] = []

    @app.workflow
    async def task() -> list[str]:
        ctx, (client,) = current_task(), clients
        rows = [await client.query(), await ctx.astep("a", client.query), await client.query()]
        rows.append(await with_timeout(ctx.asleep("pause", DAY), 2 * DAY) or await client.query())
        return [*rows, await ctx.astep("b", client.query)]

    mesh = Simulation(crash_once(pb.FACT_TYPE_COMPLETED, "b"))
    mesh.run_loop = with_client(mesh.run_loop, clients)

    assert mesh.finish(task) == ["row"] * 5
    assert [name for kind, name in mesh.journal.calls if kind == pb.CALL_KIND_TIMER] == ["pause"]


def test_on_another_loop_a_workflow_keeps_its_steps_there(app: App) -> None:
    clients: list[Client] = []

    @app.workflow
    async def task() -> list[str]:
        ctx, (client,) = current_task(), clients
        with pytest.raises(TimeoutError):
            await with_timeout(ctx.await_for_event("never"), DAY)
        return await asyncio.gather(*(ctx.astep("query", client.query) for _ in range(2)))

    mesh = Simulation()
    mesh.run_loop = with_client(asyncio.run, clients)

    assert mesh.finish(task) == ["row"] * 2


def test_on_another_loop_a_plain_task_has_steps_but_no_waits(app: App) -> None:
    clients: list[Client] = []

    @app.task
    async def task() -> None:
        await current_task().astep("query", clients[0].query)
        await clients[0].query()
        await current_task().asleep("pause", DAY)

    mesh = Simulation()
    mesh.run_loop = with_client(asyncio.run, clients)
    with pytest.raises(TaskStoppedError, match=r"@app\.workflow"):
        mesh.once(task)

    assert mesh.facts[0].name == "query"


def test_the_harness_runs_in_the_loop_of_a_test(app: App) -> None:
    @app.task
    async def child() -> str:
        return await client.query()

    @app.task
    async def parent() -> list[str]:
        await current_task().asleep("pause", DAY)
        return [await current_task().astep("query", client.query), await child.ainvoke()]

    async def test() -> None:
        nonlocal client
        client = Client()
        assert await FakeContext(children=["fake"]).arun(parent) == ["row", "fake"]
        with eager(app):
            assert await (await parent.asubmit()).aresult() == ["row", "row"]

    client: Any = None
    asyncio.run(test())


def test_a_task_without_calls_is_not_observed(app: App) -> None:
    @app.task
    async def task() -> list[Any]:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.sleep(DAY), 0.01)
        return await asyncio.gather(asyncio.sleep(0.01, 1), asyncio.to_thread(int))

    mesh = Simulation()

    assert (mesh.once(task), mesh.facts) == ([1, 0], [])


def test_a_step_with_an_undo_that_lost_a_race_is_still_undone(app: App) -> None:
    refunds, may_finish = [], threading.Event()

    async def charge() -> str:
        await asyncio.to_thread(may_finish.wait)
        return "payment"

    @app.workflow
    async def task() -> None:
        ctx = current_task()
        with pytest.raises(TimeoutError):
            await with_timeout(ctx.astep(Step("charge", undo=refunds.append), charge), 0.05)
        may_finish.set()
        await ctx.await_for_event("never")

    mesh = Simulation(crash_once(pb.FACT_TYPE_COMPLETED, "charge"))
    with pytest.raises(Crashed):
        mesh.once(task)
    mesh.cancel()

    assert mesh.finish(task).rolled_back
    assert refunds == ["payment"]


def test_on_another_loop_a_timeout_around_a_step_stops_a_plain_task(app: App) -> None:
    @app.task
    async def task() -> None:
        with pytest.raises(TimeoutError):
            await with_timeout(current_task().astep("slow", asyncio.Event().wait), 0.05)
        await current_task().astep("fallback", pytest.fail)

    mesh = Simulation()
    mesh.run_loop = asyncio.run
    with pytest.raises(TaskStoppedError, match=r"was cancelled.*@app\.workflow"):
        mesh.once(task)


def test_a_list_that_is_cancelled_before_its_items_start_does_not_keep_the_slot(app: App) -> None:
    @app.workflow
    async def task() -> None:
        items = asyncio.create_task(current_task().aeach("items", "ab", pytest.fail, key=str))
        await asyncio.sleep(0)
        items.cancel()
        await current_task().await_for_event("go")

    assert list(Simulation().once(task).events) == ["go"]
