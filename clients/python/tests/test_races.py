"""Native timers and I/O that race against steps and waits."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from typing import Any
from unittest.mock import Mock

import pytest
from conftest import eventually
from simulation import Retry, Simulation, io

from taskmesh import App, current_task
from taskmesh.gen.steps_pb2 import STEP_KIND_EVENT, STEP_STATUS_COMPLETED
from taskmesh.testing import FakeContext, Snoozed, TemporaryMesh


def run(handler: Any, context: FakeContext | None = None) -> Any:
    return (context or FakeContext()).run(App().task(handler))


async def with_wait_for(call: Any, seconds: float) -> bool:
    with suppress(TimeoutError):
        await asyncio.wait_for(call, seconds)
        return True
    return False


async def with_timeout(call: Any, seconds: float) -> bool:
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await call
        return True
    return False


async def with_wait(call: Any, seconds: float) -> bool:
    done, _ = await asyncio.wait([asyncio.create_task(call)], timeout=seconds)
    return bool(done)


async def with_sleep(call: Any, seconds: float) -> bool:
    tasks = [asyncio.create_task(call), asyncio.create_task(asyncio.sleep(seconds))]
    done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    return tasks[0] in done


each_time_limit = pytest.mark.parametrize(
    "time_limit", [with_wait_for, with_timeout, with_wait, with_sleep]
)


@each_time_limit
def test_a_step_that_lost_to_a_timer_loses_on_replay(time_limit: Any) -> None:
    refunded, ship = asyncio.Event(), Mock(return_value=None)

    async def handler() -> None:
        ctx = current_task()
        if await time_limit(ctx.astep("check", refunded.wait), 0.02):
            await ctx.astep("ship", ship)
        else:
            await ctx.astep("refund", refunded.set)
        await ctx.asleep("pause", 1)

    run(handler)
    ship.assert_not_called()


def test_a_step_in_a_thread_that_lost_to_a_timer_loses_on_replay() -> None:
    refunded = threading.Event()

    def handler() -> bool:
        ctx = current_task()
        with ThreadPoolExecutor() as pool:
            done, _ = wait([pool.submit(ctx.step, "check", refunded.wait)], 0.1)
            ctx.step("ship" if done else "refund", refunded.set)
        ctx.sleep("pause", 1)
        return bool(done)

    assert run(handler) is False


@each_time_limit
@pytest.mark.parametrize("seconds", [0.02, 3600])
def test_a_timer_ends_a_wait_for_an_event(time_limit: Any, seconds: float) -> None:
    async def handler() -> bool:
        is_approved = await time_limit(current_task().await_for_event("approval"), seconds)
        await current_task().asleep("pause", 1)
        return is_approved

    assert run(handler) is False


@each_time_limit
@pytest.mark.parametrize(("limit", "expected"), [(90, False), (150, True)])
def test_a_timer_spans_suspensions(time_limit: Any, limit: int, expected: bool) -> None:
    async def sleep_twice() -> None:
        await current_task().asleep("first", 60)
        await current_task().asleep("second", 60)

    async def handler() -> bool:
        result = await time_limit(sleep_twice(), limit)
        await current_task().asleep("pause", 600)
        return result

    assert run(handler) is expected


@each_time_limit
@pytest.mark.parametrize("wait", ["event", "sleep", "children"])
@pytest.mark.parametrize(("work", "expected"), [(10, True), (90, False)])
def test_a_timer_keeps_its_deadline_after_a_wait_has_ended(
    time_limit: Any, wait: str, work: int, expected: bool
) -> None:
    simulation = Simulation(0)
    simulation.max_faults, simulation.mesh.arrivals["go"] = 0, 400

    async def job() -> None:
        ctx = current_task()
        if wait == "children":
            child = await simulation.app.asubmit("child")
            simulation.mesh._child_ends[child.id] = 400
            await ctx.await_for_children()
        else:
            await (ctx.await_for_event("go") if wait == "event" else ctx.asleep("nap", 400))
        await ctx.astep("work", io, work)

    async def handler() -> bool:
        result = await time_limit(job(), 460)
        assert result or 460 <= simulation.clock.now < 461
        return result

    assert simulation.run(handler) is expected


def test_a_timer_keeps_its_deadline_on_a_mesh(taskmesh_mesh: TemporaryMesh) -> None:
    app, remaining = App(), list[float]()

    @app.task
    async def order() -> None:
        async with asyncio.timeout(3600):
            await current_task().await_for_event("go")
            (timer,) = current_task()._worker_link.run.branches.timers.values()
            remaining.append(timer.when() - timer.loop.time())

    with taskmesh_mesh.run(app):
        handle = order.submit()
        eventually("the task is suspended", lambda: handle.info().status == "scheduled")
        since = time.monotonic()
        eventually("a second has passed", lambda: time.monotonic() > since + 1)
        handle.send_event("go")
        handle.result(60)
    assert 3000 < remaining[0] < 3599.5


@each_time_limit
@pytest.mark.parametrize("seed", range(3))
def test_a_timer_that_lost_does_not_fire_during_io_or_an_added_step(
    time_limit: Any, seed: int
) -> None:
    simulation = Simulation(seed)
    simulation.max_faults, simulation.mesh.arrivals["go"] = 0, 10

    async def job() -> None:
        await io(0.5)
        await current_task().await_for_event("go")
        await io(0.5)
        if simulation.clock.now > 100:
            await current_task().astep("added", io, 20)

    async def handler() -> None:
        assert await time_limit(job(), 100)
        await current_task().asleep("pause", 600)

    simulation.run(handler)


def test_every_timeout_in_a_loop_is_counted() -> None:
    async def handler() -> int:
        days, approval = 0, asyncio.create_task(current_task().asleep("approval", 350))
        while not (await asyncio.wait([approval], timeout=100))[0]:
            days += 1
        return days

    assert run(handler) == 3


def test_a_timeout_wakes_a_suspended_task(taskmesh_mesh: TemporaryMesh) -> None:
    app = App()

    @app.task
    async def approve() -> bool:
        return await with_wait_for(current_task().await_for_event("approval"), 1.5)

    with taskmesh_mesh.run(app):
        handle = approve.submit()
        assert handle.result(60) is False
        assert "suspended" in [one.outcome for one in handle.info().history]


def test_a_reraised_timeout_runs_the_step_again() -> None:
    check = Mock(side_effect=[asyncio.sleep(60), "ok"])

    async def handler() -> str:
        try:
            return await asyncio.wait_for(current_task().astep("check", check), 0.1)
        except TimeoutError:
            await current_task().astep("alert", int)
            raise

    with pytest.raises(TimeoutError):
        run(handler, context := FakeContext())
    assert run(handler, context) == "ok"


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("has_alert", [False, True])
def test_a_reraised_timeout_waits_for_the_event_again(has_alert: bool, seed: int) -> None:
    simulation, timeouts = Simulation(seed), list[float]()
    simulation.max_faults = 0

    async def handler() -> Any:
        try:
            return await asyncio.wait_for(current_task().await_for_event("ok"), 1000)
        except TimeoutError as error:
            if has_alert:
                await current_task().astep("alert", int)
            timeouts.append(simulation.clock.now)
            raise Retry from error

    simulation.mesh.arrivals["ok"] = 2500
    assert simulation.run(handler) == 1
    assert [at // 1000 for at in timeouts] == [1, 2]


def test_a_retry_receives_an_event_that_followed_a_timeout() -> None:
    async def handler() -> Any:
        return await asyncio.wait_for(current_task().await_for_event("ok"), 1000)

    with pytest.raises(TimeoutError):
        run(handler, context := FakeContext())
    event = context._mesh.steps[STEP_KIND_EVENT, "ok"]
    event.status, event.value = STEP_STATUS_COMPLETED, "true"
    event.finished_at_ms = 2**50
    assert run(handler, context) is True


@pytest.mark.parametrize("ending", ["raise", "translate", "snooze"])
def test_a_timeout_of_plain_io_does_not_outlast_its_attempt(ending: str) -> None:
    limit, fetch = Mock(side_effect=[0.01, 3600]), Mock(side_effect=[io(3600), io(0.01)])

    async def handler() -> str:
        try:
            async with asyncio.timeout(limit()):
                await fetch()
        except TimeoutError:
            await current_task().astep("alert", int)
            if ending == "snooze":
                await current_task().asnooze(1)
            if ending == "translate":
                raise ConnectionError from None
            raise
        return "fetched"

    with pytest.raises((OSError, Snoozed)):
        run(handler, context := FakeContext())
    assert run(handler, context) == "fetched"


def test_a_timer_that_won_fires_again_whatever_its_length() -> None:
    refunded, limit = asyncio.Event(), Mock(side_effect=[0.01, 3600])

    async def handler() -> bool:
        ctx = current_task()
        is_ok = await with_wait(ctx.astep("check", refunded.wait), limit())
        await ctx.astep("ship" if is_ok else "refund", refunded.set)
        await ctx.asleep("pause", 1)
        return is_ok

    assert run(handler) is False


def test_a_deploy_that_removes_the_winner_of_a_race_continues() -> None:
    refunded, has_limit = asyncio.Event(), Mock(side_effect=[True, False])

    async def handler() -> None:
        ctx = current_task()
        check = asyncio.create_task(ctx.astep("check", refunded.wait))
        done, _ = await asyncio.wait([check], timeout=0.01 if has_limit() else None)
        await ctx.astep("ship" if done else "refund", refunded.set)
        await check
        await ctx.asleep("pause", 1)

    run(handler, context := FakeContext())
    assert "ship" in context.steps


@pytest.mark.parametrize(("before", "after"), [("ab", "acb"), ("abc", "ac"), ("ab", "ba")])
def test_a_deploy_can_change_the_steps_of_parallel_branches(before: str, after: str) -> None:
    versions, calls = Mock(side_effect=[before, after]), []

    async def branch(prefix: str, names: str) -> None:
        for name in names:
            step = current_task().astep(prefix + name, calls.append, prefix + name)
            await asyncio.wait_for(step, 3600)

    async def handler() -> None:
        names = versions()
        await asyncio.gather(branch("1", names), branch("2", names))
        await current_task().asleep("pause", 1)
        await current_task().astep("last", int)

    run(handler, context := FakeContext())
    assert sorted(calls) == sorted(prefix + name for prefix in "12" for name in {*before, *after})
    assert "last" in context.steps


def test_a_sleep_wins_against_a_step_that_is_still_running() -> None:
    released = asyncio.Event()

    async def handler() -> bool:
        ctx = current_task()
        tasks = [ctx.asleep("limit", 0.01), ctx.astep("slow", released.wait)]
        limit, slow = map(asyncio.create_task, tasks)
        done, _ = await asyncio.wait([limit, slow], return_when=asyncio.FIRST_COMPLETED)
        await ctx.astep("release", released.set)
        await slow
        await ctx.asleep("pause", 1)
        return done == {limit}

    assert run(handler) is True


def test_io_that_outlasts_the_grace_period_wins_against_an_event() -> None:
    async def handler() -> bool:
        tasks = list(map(asyncio.create_task, [current_task().await_for_event("cancel"), io(30)]))
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return done == {tasks[1]}

    assert Simulation(0).run(handler) is True


@pytest.mark.parametrize("is_timer", [False, True])
def test_an_endless_background_task_does_not_keep_the_slot(is_timer: bool) -> None:
    async def background() -> None:
        while True:
            await (asyncio.sleep(10) if is_timer else io(10))

    async def handler() -> None:
        task = asyncio.create_task(background())
        await current_task().asleep("pause", 7_200)
        task.cancel()

    (simulation := Simulation(0)).run(handler)
    assert len(simulation.runs) < 30
    assert sum(simulation.runs) < 720


def test_a_timer_in_a_thread_keeps_its_win_over_a_step_that_finished_before_the_next(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("taskmesh.steps.step_runner.elapsed_ms", lambda _: 3_600_000)
    timed_out, ship = threading.Event(), Mock(return_value=None)

    def handler() -> None:
        ctx, pool, is_first = current_task(), ThreadPoolExecutor(), not timed_out.is_set()
        done, _ = wait([pool.submit(ctx.step, "check", timed_out.wait)], 0.05)
        timed_out.set()
        pool.shutdown(wait=is_first)
        ctx.step("ship", ship) if done else ctx.step("refund", int)
        ctx.sleep("pause", 1)

    run(handler)
    ship.assert_not_called()


def test_a_timer_ends_a_wait_in_a_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("taskmesh.steps.suspender.GRACE_SECONDS", 60)

    def handler() -> bool:
        ctx, pool = current_task(), ThreadPoolExecutor()
        done, _ = wait([pool.submit(ctx.wait_for_event, "approval")], 0.02)
        pool.shutdown(wait=False)
        return ctx.step("decide", bool, done)

    assert run(handler) is False


def test_a_suspension_does_not_strand_a_sibling_thread() -> None:
    is_suspended = threading.Event()

    def handler() -> None:
        ctx = current_task()
        with ThreadPoolExecutor() as pool:
            asked = pool.submit(lambda: is_suspended.wait() and ctx.step("ask", int))
            if is_suspended.is_set():
                asked.result()
            try:
                ctx.wait_for_event("reply")
            finally:
                is_suspended.set()

    with pytest.raises(AssertionError, match="forever for event 'reply'"):
        run(handler, context := FakeContext())
    assert context.steps == {"ask": 0}


@pytest.mark.parametrize("has_fallback", [False, True])
def test_a_retry_does_not_depend_on_sibling_threads(
    has_fallback: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("taskmesh.steps.suspender.GRACE_SECONDS", 0.05 if has_fallback else 60)
    charge, has_failed = Mock(side_effect=[OSError(), "paid"]), threading.Event()

    def handler() -> None:
        ctx = current_task()
        with ThreadPoolExecutor() as pool:
            charged = pool.submit(ctx.step, "charge", charge)
            charged.add_done_callback(lambda _: has_failed.set())
            has_failed.wait()
            if has_fallback:
                charged.exception()
            ctx.step("other", int)
        raise RuntimeError

    context = FakeContext()
    for _ in range(2):
        with pytest.raises(RuntimeError):
            run(handler, context)
    assert charge.call_count == (1 if has_fallback else 2)


@pytest.mark.parametrize("has_fallback", [False, True])
@pytest.mark.parametrize("sibling", ["idle", "step", "sleep"])
def test_a_retry_does_not_depend_on_siblings(sibling: str, has_fallback: bool) -> None:
    charge = Mock(side_effect=[OSError(), "paid"])

    async def other() -> None:
        await asyncio.sleep(0.02)
        if sibling == "step":
            await current_task().astep("other", int)
        elif sibling == "sleep":
            await current_task().asleep("other", 1)

    async def handler() -> None:
        ctx = current_task()
        result, _ = await asyncio.gather(
            ctx.astep("charge", charge), other(), return_exceptions=True
        )
        if has_fallback:
            await ctx.astep("invoice", int)
        raise RuntimeError(result)

    context = FakeContext()
    for _ in range(2):
        with pytest.raises(RuntimeError):
            run(handler, context)
    assert charge.call_count == (1 if has_fallback else 2)
