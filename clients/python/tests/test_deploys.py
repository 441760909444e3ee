"""Deploys that change the children or waits that a task has passed."""

import asyncio
from contextlib import nullcontext, suppress
from itertools import count, permutations
from typing import Any

import pytest
from simulation import Retry, Simulation, io

from taskmesh import App, ReplayDivergedError, current_task
from taskmesh.gen.steps_pb2 import STEP_KIND_RUN, STEP_KIND_SLEEP
from taskmesh.testing import FakeContext


def has_passed_wait(simulation: Simulation) -> bool:
    return (STEP_KIND_RUN, "taskmesh:children:1") in simulation.mesh.steps


@pytest.mark.parametrize("seed", range(5))
def test_a_new_step_can_add_a_child(seed: int) -> None:
    simulation = Simulation(seed)
    app = simulation.app

    async def handler() -> None:
        ctx = current_task()
        if has_passed_wait(simulation):
            await ctx.astep("fee", submit, app, "fee")
        await app.asubmit("pay")
        await ctx.await_for_children()
        assert max(simulation.mesh._child_ends.values()) <= simulation.clock.now
        await ctx.asleep("pause", 60)

    simulation.run(handler)
    assert len(simulation.mesh._child_ends) == 2


IDENTITIES = {
    "no key": lambda app: app.asubmit("pay"),
    "a key": lambda app: app.asubmit("pay", key="one"),
    "another key": lambda app: app.asubmit("pay", key="two"),
    "a step": lambda app: current_task().astep("submit", submit, app, "pay"),
    "another step": lambda app: current_task().astep("renamed", submit, app, "pay"),
}


@pytest.mark.parametrize("wait", ["sleep", "children"])
@pytest.mark.parametrize(("before", "after"), list(permutations(IDENTITIES, 2)))
def test_a_child_with_another_identity_does_not_run_twice(before, after, wait) -> None:
    simulation, runs = Simulation(1), count()
    simulation.app.connection.timeout = App().connection.timeout

    async def handler() -> None:
        ctx = current_task()
        await IDENTITIES[after if next(runs) else before](simulation.app)
        await (ctx.asleep("pause", 60) if wait == "sleep" else ctx.await_for_children())

    is_renamed = "step" in before and "step" in after
    with (
        nullcontext() if is_renamed else pytest.raises(AssertionError, match="ReplayDivergedError")
    ):
        simulation.run(handler)
    assert len(simulation.mesh._child_ends) == 1


def test_steps_can_submit_the_same_child_again() -> None:
    simulation = Simulation(1)

    async def handler() -> None:
        ctx = current_task()
        for day in range(3):
            await ctx.astep(f"remind {day}", submit, simulation.app, "remind")
            await ctx.asleep(f"day {day}", 60)

    simulation.run(handler)
    assert len(simulation.mesh._child_ends) == 3


def test_a_guard_does_not_skip_an_equal_child_silently() -> None:
    simulation, done = Simulation(1), set()

    async def handler() -> None:
        ctx = current_task()
        for day in sorted({1, 2} - done):
            await ctx.astep(f"remind {day}", submit, simulation.app, "remind")
            done.add(day)
            await ctx.asleep(f"day {day}", 60)

    with pytest.raises(AssertionError, match="submitted the same arguments"):
        simulation.run(handler)


def test_a_new_blocking_step_can_add_a_child() -> None:
    app, context, passed = App(), FakeContext(), list[bool]()

    @app.task
    def handler() -> None:
        ctx = current_task()
        if passed:
            ctx.step("fee", lambda: app.submit("fee").id)
        app.submit("pay")
        ctx.wait_for_children()
        passed.append(True)
        ctx.sleep("pause", 60)

    context.run(handler)
    assert [one.type for one in context.submitted] == ["pay", "fee"]


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("is_in_step", [False, True])
def test_a_deploy_can_remove_a_wait_for_children(is_in_step: bool, seed: int) -> None:
    simulation = Simulation(seed)
    app = simulation.app

    async def handler() -> int:
        ctx = current_task()
        await app.asubmit("first")
        if (STEP_KIND_SLEEP, "pause") not in simulation.mesh.steps:
            await ctx.await_for_children()
        await ctx.asleep("pause", 60)
        await (ctx.astep("fan", submit, app, "second") if is_in_step else app.asubmit("second"))
        children = await ctx.await_for_children()
        assert max(simulation.mesh._child_ends.values()) <= simulation.clock.now
        await ctx.asleep("end", 60)
        return children.total

    assert simulation.run(handler) == 2


def test_a_later_wait_keeps_its_counts_when_a_deploy_removes_an_earlier_one() -> None:
    app, context = App(), FakeContext()

    @app.task
    def handler() -> int:
        ctx = current_task()
        app.submit("first")
        if not context.sleeps:
            ctx.wait_for_children()
        app.submit("second")
        children = ctx.wait_for_children()
        app.submit("third")
        ctx.sleep("pause", 60)
        return children.total

    assert context.run(handler) == 2


def test_a_new_step_does_not_hide_a_new_child_from_the_next_attempt() -> None:
    app, context = App(), FakeContext()

    @app.task
    def handler() -> None:
        ctx = current_task()
        if context.sleeps:
            ctx.step("price", int)
            app.submit("fee")
        app.submit("pay")
        assert ctx.wait_for_children().total == 1 + len(context.sleeps)
        ctx.sleep("pause", 60)

    for _ in range(2):
        context.run(handler)


def test_edited_data_adds_a_child_without_a_key() -> None:
    app, context = App(), FakeContext()

    @app.task
    def handler(address: str) -> int:
        app.submit("mail", address)
        return current_task().wait_for_children().total

    assert [context.run(handler, address) for address in "abbc"] == [1, 2, 2, 3]


def test_an_added_step_does_not_silently_share_a_child() -> None:
    app, context = App(), FakeContext()

    @app.task
    def handler() -> None:
        for name in ["added", "old"] if context.sleeps else ["old"]:
            current_task().step(name, lambda: app.submit("mail").id)
        current_task().sleep("pause", 60)

    with pytest.raises(ReplayDivergedError, match="calls both"):
        context.run(handler)


async def submit(app: App, type: str) -> str:
    return (await app.asubmit(type)).id


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.parametrize("how", ["parallel", "failed", "after failure", "timed out", "lost"])
def test_unchanged_code_does_not_diverge(how: str, seed: int) -> None:
    simulation = Simulation(seed)
    app = simulation.app

    async def check() -> None:
        if has_passed_wait(simulation):
            return
        if how in ("failed", "after failure"):
            raise Retry
        await io(100)

    async def fee() -> str:
        await check()
        return await submit(app, "fee")

    async def steps() -> None:
        if how in ("after failure", "timed out"):
            await current_task().astep("check", check)
        await current_task().astep("fee", fee)

    async def wait() -> Any:
        await app.asubmit("pay")
        return await current_task().await_for_children()

    async def handler() -> None:
        if how == "parallel":
            await asyncio.gather(steps(), wait())
        elif how == "lost":
            with suppress(TimeoutError):
                await asyncio.wait_for(steps(), 1)
            await wait()
        else:
            try:
                await (asyncio.wait_for(steps(), 5) if how == "timed out" else steps())
            except (Retry, TimeoutError) as error:
                await wait()
                raise Retry from error
            await wait()
        await current_task().asleep("pause", 60)

    simulation.run(handler)
