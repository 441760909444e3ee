"""A workflow completes correctly, or stops. Running a FakeContext again is the next attempt."""

import asyncio
import queue
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any
from unittest.mock import Mock

import pytest
from simulation import Simulation

from taskmesh import (
    App,
    Handle,
    NonRetryableError,
    ReplayDivergedError,
    Submission,
    current_task,
)
from taskmesh.testing import FakeContext, Snoozed

pytestmark = pytest.mark.filterwarnings("error:unsafe-replay")


def run_until_snoozed(context: FakeContext, handler: Any) -> None:
    with pytest.raises(Snoozed):
        context.run(App().workflow(handler))


def echo(value: Any, *_: object) -> Any:
    return value


def fail(*_: object) -> None:
    raise NonRetryableError("broken")


@pytest.mark.parametrize("style", ["executor", "queue", "to_thread"])
@pytest.mark.parametrize("noise", [str, time.time, uuid.uuid4])
@pytest.mark.parametrize("name", ["draft", "draft-{}"])
def test_threads_keep_their_results_in_another_order(style: str, noise: Any, name: str) -> None:
    def letters() -> dict[str, str]:
        ctx, drafts, items = current_task(), {}, queue.SimpleQueue()
        order = list("abcdef" if ctx.fence == 1 else "fedcba")

        def branch(item: str) -> None:
            loaded = ctx.step("load", echo, item, noise())
            drafts[item] = ctx.step(name.format(item), echo, loaded, noise())

        def work() -> None:
            with suppress(queue.Empty):
                while True:
                    branch(items.get_nowait())

        async def gather() -> None:
            await asyncio.gather(*(asyncio.to_thread(branch, item) for item in order))

        with ThreadPoolExecutor(3) as pool:
            if style == "executor":
                list(pool.map(branch, order))
            elif style == "queue":
                list(map(items.put, order))
                [one.result() for one in [pool.submit(work) for _ in range(3)]]
            else:
                asyncio.run(gather())
        ctx.sleep("replay", 60)
        return drafts

    context = FakeContext()
    assert context.run(App().workflow(letters)) == {item: item for item in "abcdef"}
    assert len(context.steps) == 12


def test_threads_that_cannot_be_told_apart_are_reported() -> None:
    def letters() -> None:
        ctx, both = current_task(), threading.Barrier(2)
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda _: ctx.step("draft", both.wait), [object(), object()]))

    context = FakeContext()
    with pytest.warns(RuntimeWarning, match="item's ID"):
        context.run(App().workflow(letters))
    assert context.notices == [("shared-name", "draft")]


def test_an_unrecognizable_call_stops_until_the_deploy_is_reverted() -> None:
    def letters() -> list[str]:
        ctx, both = current_task(), threading.Barrier(2)

        def branch(item: str) -> str:
            both.wait()
            return ctx.step("draft", echo, item)

        with ThreadPoolExecutor(2) as pool:
            drafts = list(pool.map(branch, "AB" if ctx.fence == 2 else "ab"))
        ctx.sleep("replay", 60)
        return drafts

    context, task = FakeContext(), App().workflow(letters)
    with pytest.raises(ReplayDivergedError, match="item's ID"):
        context.run(task)
    assert context.run(task) == ["a", "b"]


@pytest.mark.parametrize("is_bare", [False, True])
def test_a_list_of_branches_can_change(is_bare: bool) -> None:
    async def branch(item: str) -> str:
        return await current_task().astep("draft", echo, item)

    async def letters() -> list[str]:
        ctx = current_task()
        items = "abc" if ctx.fence == 1 else "zcb"
        calls = (ctx.astep("draft", echo, one) if is_bare else branch(one) for one in items)
        drafts = await asyncio.gather(*calls)
        await ctx.asleep("replay", 60)
        return drafts

    assert FakeContext().run(App().workflow(letters)) == list("zcb")


def test_unique_names_and_loops_survive_a_rewrite() -> None:
    async def first(item: str) -> None:
        await current_task().astep(f"load-{item}", echo, item)

    async def before() -> None:
        ctx = current_task()
        await asyncio.gather(first("a"), first("b"), ctx.astep("total", echo, 2))
        for turn in range(2):
            await asyncio.wait_for(ctx.astep("think", echo, turn), 60)
        await ctx.asnooze(0)

    async def second(*names: str) -> list[Any]:
        return [await current_task().astep(name, fail, "other") for name in names]

    async def after() -> Any:
        return await asyncio.gather(second("think", "total", "think"), second("load-b", "load-a"))

    run_until_snoozed(context := FakeContext(), before)
    assert context.run(App().workflow(after)) == [[0, 2, 1], ["b", "a"]]


def test_a_nested_race_keeps_its_winner() -> None:
    winners = []

    async def outer() -> None:
        ctx, won = current_task(), asyncio.Event()
        calls = ctx.astep("slow", won.wait), ctx.astep("fast", echo, "fast")
        done, rest = await asyncio.wait(
            list(map(asyncio.create_task, calls)), return_when=asyncio.FIRST_COMPLETED
        )
        winners.append([one.result() for one in done])
        won.set()
        await asyncio.gather(*rest)
        assert len(winners) == 2

    async def race() -> None:
        await current_task().astep("outer", outer)

    FakeContext().run(App().workflow(race))
    assert winners == [["fast"], ["fast"]]


@pytest.mark.parametrize("is_in_step", [False, True])
@pytest.mark.parametrize("is_read", [False, True])
def test_an_unread_rejection_fails_the_task(is_in_step: bool, is_read: bool) -> None:
    app = App()

    def submit() -> int:
        outcomes = app.submit_many([Submission("a"), Submission("a", options={"delay": "soon"})])
        return sum(isinstance(one, Handle) for one in outcomes) if is_read else len(outcomes)

    task = app.workflow(lambda: current_task().step("submit", submit) if is_in_step else submit())
    if is_read:
        assert FakeContext().run(task) == 1
    else:
        with pytest.raises(NonRetryableError, match="did not read: delay"):
            FakeContext().run(task)


def order(read_before: Mock, read_after: Mock) -> Any:
    def handler() -> None:
        ctx = current_task()
        try:
            read_before()
            ctx.step("charge", int)
            ctx.sleep("pause", 60)
            read_after()
            ctx.step("ship", int)
        except OSError:
            ctx.step("refund", int)
            raise

    return App().workflow(handler)


def test_a_run_does_not_return_to_the_path_after_a_compensation() -> None:
    context, task = FakeContext(), order(Mock(side_effect=[1, OSError, OSError, 1]), Mock())
    for _ in range(2):
        with pytest.raises(OSError):
            context.run(task)
    with pytest.raises(ReplayDivergedError, match=r"--from-step charge`.*--from-step refund`"):
        context.run(task)
    assert list(context.steps) == ["charge", "refund"]


@pytest.mark.parametrize("reads", [[1, OSError, 1], [1, 1, 1]])
def test_only_a_new_task_repeats_the_charge_of_a_child(reads: list[Any]) -> None:
    app, context, read = App(), FakeContext(), Mock(side_effect=reads)
    charge = app.task(name="charge")(lambda: None)

    def ship() -> None:
        raise NonRetryableError("lost")

    @app.workflow
    def task() -> None:
        ctx = current_task()
        try:
            read()
            charge.submit()
            ctx.step("pack", int)
            ctx.sleep("pause", 60)
            ctx.step("ship", ship)
        except (OSError, NonRetryableError):
            ctx.step("refund", int)
            raise

    with pytest.raises((OSError, NonRetryableError)):
        context.run(task)
    with pytest.raises(Exception, match="undid a child's work, submit a new task"):
        context.run(task)


def test_a_possible_compensation_is_reported() -> None:
    context, task = FakeContext(), order(Mock(), Mock(side_effect=[OSError, 1]))
    with pytest.raises(OSError):
        context.run(task)
    with pytest.warns(RuntimeWarning, match="compensation"):
        context.run(task)
    assert context.notices == [("path-changed", "refund")]


@pytest.mark.parametrize("raises_own_error", [False, True])
def test_a_retry_of_the_failed_steps_runs_only_those(raises_own_error: bool, caplog: Any) -> None:
    broken, sent, card = {3, 5}, [], Mock(side_effect=NonRetryableError)

    def send(number: int) -> None:
        fail() if number in broken else sent.append(number)

    async def mail() -> None:
        ctx = current_task()
        try:
            await ctx.astep("card", card)
        except NonRetryableError:
            await ctx.astep("invoice", int)
        calls = (ctx.astep("send", send, number) for number in range(8))
        for error in filter(None, await asyncio.gather(*calls, return_exceptions=True)):
            await ctx.astep("alert", int)
            raise NonRetryableError("some have failed") if raises_own_error else error

    context, task = FakeContext(), App().workflow(mail)
    for message in ("broken", "taskmesh retry test --failed"):
        with pytest.raises(NonRetryableError, match="some" if raises_own_error else message):
            context.run(task)
        broken.clear()
    context._mesh.mark("taskmesh:rerun:", 2)
    context.run(task)

    assert (sorted(sent), card.call_count) == (list(range(8)), 1)
    assert "step 'send#6' failed" in caplog.text


@pytest.mark.parametrize("deploys_at", [1, 4])
@pytest.mark.parametrize("adds_step", [False, True])
def test_patched_is_false_for_the_months_that_have_passed(deploys_at: int, adds_step: bool) -> None:
    receipts = []

    def subscription() -> None:
        ctx = current_task()
        if ctx.fence < deploys_at:
            ctx.step("removed", int)
        for month in range(1, 7):
            ctx.step("bill", int)
            if adds_step and ctx.fence > 2:
                ctx.step("audit", int)
            if ctx.fence >= deploys_at and ctx.patched("receipt"):
                ctx.step("receipt", receipts.append, month)
            ctx.sleep("month", 60)

    FakeContext().run(App().workflow(subscription))
    assert receipts == list(range(deploys_at, 7))


@pytest.mark.parametrize("branches", [1, 2])
def test_patched_is_false_before_an_unfinished_wait_for_children(branches: int) -> None:
    simulation = Simulation(0)
    simulation.max_faults = 0

    async def branch(number: int) -> bool:
        await simulation.app.asubmit("resize", number)
        is_patched = bool(simulation.runs) and current_task().patched("announce")
        await current_task().await_for_children()
        return is_patched

    async def album() -> list[bool]:
        return await asyncio.gather(branch(0), branch(1)) if branches > 1 else [await branch(0)]

    assert simulation.run(album, is_workflow=True) == [False] * branches
    assert len(simulation.runs) > 1
