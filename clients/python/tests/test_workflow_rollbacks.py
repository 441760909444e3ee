"""Rollbacks after deploys, under locks and timeouts, and the retries that follow them."""

import asyncio
import itertools
import shlex
import sqlite3
import sys
import threading
import time
from contextlib import closing, suppress
from io import StringIO
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from taskmesh import (
    App,
    Backoff,
    NonRetryableError,
    ReplayDivergedError,
    Step,
    Submission,
    UndoFailedError,
    current_task,
)
from taskmesh.testing import FakeContext, TemporaryMesh
from taskmesh.worker.assignments import Assignments
from taskmesh.worker.attempt import failure

pytestmark = pytest.mark.filterwarnings("ignore:unsafe-replay.*result that was undone")


def roll_back(task: Any) -> FakeContext:
    with pytest.raises(NonRetryableError, match=r"^lost$"):
        (context := FakeContext()).run(task)
    return context


def test_slow_undos_do_not_share_one_timeout() -> None:
    runs, context = [], FakeContext()
    context._assigned.timeout_ms = 200

    def refund(item: int) -> None:
        time.sleep(0.021)
        runs.append((item, current_task().fence))

    def order() -> None:
        for item in range(3):
            current_task().step(Step("charge", undo=refund), int, item)
        raise NonRetryableError("lost")

    with pytest.raises(NonRetryableError, match="lost"):
        context.run(App().workflow(order))
    assert runs == [(2, 2), (1, 3), (0, 4)]


@pytest.mark.parametrize("style", ["def", "async def", "async undo"])
@pytest.mark.parametrize("uses_client", [False, True])
def test_an_undo_gets_the_database_lock_of_its_handler(
    style: str, uses_client: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("taskmesh.steps.workflow.rollback.STALL_SECONDS", 0.05)
    file = str(tmp_path / "shop")

    def refund(client: Any) -> None:
        client and client.write("refund")
        with closing(sqlite3.connect(file)) as database:
            database.execute("begin immediate")

    def charge(opened: StringIO) -> Step:
        client = opened if uses_client else None

        async def arefund(_: int) -> None:
            await asyncio.to_thread(refund, client)

        return Step("charge", undo=arefund if style == "async undo" else lambda _: refund(client))

    def blocking() -> None:
        with StringIO() as client, closing(sqlite3.connect(file)) as database:
            database.execute("begin immediate")
            for _ in range(2):
                current_task().step(charge(client), int)
            raise NonRetryableError("lost")

    async def asynchronous() -> None:
        with StringIO() as client, closing(sqlite3.connect(file)) as database:
            database.execute("begin immediate")
            for _ in range(2):
                await current_task().astep(charge(client), int)
            raise NonRetryableError("lost")

    roll_back(App().workflow(blocking if style == "def" else asynchronous))


def test_an_undo_can_use_the_connection_of_its_handler() -> None:
    def order() -> None:
        with closing(sqlite3.connect(":memory:")) as database, database:
            database.execute("begin immediate")
            current_task().step(Step("charge", undo=database.execute), str, "select 1")
            raise NonRetryableError("lost")

    roll_back(App().workflow(order))


@pytest.mark.parametrize("is_async", [False, True])
def test_a_rollback_skips_what_a_deploy_has_added(is_async: bool) -> None:
    app, added = App(), Mock()
    child = app.task(name="child")(lambda: None)

    def blocking() -> None:
        (ctx := current_task()).step(Step("book", undo=id), int)
        if ctx.fence > 1:
            ctx.step("log", added, ctx.step("check", added))
            ctx.sleep("pause", 60)
            child.submit(), child.invoke(), app.submit_many([Submission("child")])
        ctx.step(Step("charge", undo=id), int)
        raise NonRetryableError("lost")

    async def asynchronous() -> None:
        await (ctx := current_task()).astep(Step("book", undo=id), int)
        if ctx.fence > 1:
            await asyncio.gather(ctx.astep("check", added), ctx.asleep("pause", 60))
            await child.asubmit(), await child.ainvoke()
            await app.asubmit_many([Submission("child")])
        await ctx.astep(Step("charge", undo=id), int)
        raise NonRetryableError("lost")

    context = roll_back(app.workflow(asynchronous if is_async else blocking))
    assert list(context.steps) == ["book", "charge", "undo:charge", "undo:book"]
    assert not (added.called or context.sleeps or context.submitted)


@pytest.mark.parametrize("use", [bool, str, list, lambda one: one == 1, lambda one: one.id])
@pytest.mark.parametrize("is_in_undo", [False, True])
def test_a_skipped_step_has_no_result(use: Any, is_in_undo: bool) -> None:
    def order() -> None:
        if (ctx := current_task()).fence > 1:
            risk = ctx.step("check", int)
            with suppress(Exception):
                is_in_undo or use(risk)
        ctx.step(Step("charge", undo=lambda _: is_in_undo and use(risk)), int)
        raise NonRetryableError("lost")

    with pytest.raises(UndoFailedError, match=r"step 'check'.*ctx\.patched"):
        FakeContext().run(App().workflow(order))


def test_a_rollback_does_not_skip_forever(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("taskmesh.steps.workflow.skips.MAX_SKIPS", 10)

    def order() -> None:
        while (ctx := current_task()).fence > 1:
            ctx.sleep("poll", 60)
        ctx.step(Step("charge", undo=id), int)
        raise NonRetryableError("lost")

    with pytest.raises(UndoFailedError, match="did not reach step 'charge'"):
        FakeContext().run(App().workflow(order))


@pytest.mark.parametrize(
    ("kind", "repeats"), [*itertools.product(["step", "child"], [False, True]), ("keyless", True)]
)
def test_a_stale_result_stops_until_it_is_repeated_or_kept(
    taskmesh_mesh: TemporaryMesh, kind: str, repeats: bool
) -> None:
    app, numbers, released = App(), itertools.count(1), []

    @app.task
    def label(id: str) -> str:
        return f"label for {id}"

    @app.workflow
    def order() -> str:
        ctx = current_task()
        id = ctx.step(Step("reserve", undo=released.append), lambda: f"R{next(numbers)}")
        child = label.with_options(key="a") if kind == "child" else label
        text = ctx.step("label", label, id) if kind == "step" else child.invoke(id)
        if not released:
            raise NonRetryableError("lost")
        return text

    with taskmesh_mesh.run(app):
        (handle := order.submit()).wait(60)
        handle.retry()
        error = handle.wait(60).error
        assert error.startswith("StaleResultError") and released == ["R1", "R2"]
        step = shlex.split(error.partition("--from-step")[2].partition(". To")[0])[0]
        handle.retry(from_step=step if repeats else None)
        assert handle.result(60) == f"label for {'R3' if repeats else 'R1'}"


@pytest.mark.filterwarnings("ignore:unsafe-replay")
@pytest.mark.parametrize(
    ("old", "new", "kept", "outcome"),
    [
        ({"id": 17}, {"id": 18}, ["line\n17"], "stale"),
        (("r-1",), ("r-2",), {"r-1": True}, "stale"),
        (17, 18, "170 a17", "notice"),
        (7, 8, 7, "notice"),
        ("old", "new", "old", "notice"),
        ([17, 20], [17, 21], 17, "notice"),
        (17, 17, 17, ""),
    ],
)
def test_only_a_withdrawn_value_is_stale(old: Any, new: Any, kept: Any, outcome: str) -> None:
    @App().workflow
    def order() -> None:
        ctx = current_task()
        ctx.step("before", lambda: old)
        result = ctx.step(Step("reserve", undo=id), lambda: old if ctx.fence == 1 else new)
        for _ in range(2):
            ctx.step("label", lambda _: kept, result)
        if ctx.fence == 1:
            raise NonRetryableError("lost")

    context = roll_back(order)
    if outcome == "stale":
        with pytest.raises(NonRetryableError, match='holds a value of step "reserve"'):
            context.run(order)
    context.run(order)
    assert context.notices[-1] == (
        ("kept-result", "label") if outcome else ("undone-result", "reserve")
    )


@pytest.mark.parametrize("has_ids", [False, True])
@pytest.mark.parametrize("compensates", [False, True])
def test_a_retry_passes_the_calls_of_sibling_branches(has_ids: bool, compensates: bool) -> None:
    booked: list[str] = []

    def book(item: str) -> str:
        if item == "b" and current_task().fence == 1:
            raise NonRetryableError("lost")
        booked.append(item)
        return item

    @App().workflow
    async def trip() -> None:
        ctx, limit = current_task(), asyncio.Semaphore(2)

        async def branch(item: str) -> None:
            id = f":{item}" * has_ids
            async with limit:
                await ctx.astep(f"load{id}", str, item)
                await ctx.astep(Step(f"book{id}", undo=booked.remove), book, item)

        outcomes = await asyncio.gather(*map(branch, "abcd"), return_exceptions=True)
        for error in filter(None, outcomes):
            compensates and await ctx.astep("load:revert", int)
            raise error

    context = FakeContext()
    for message in ["lost", "acted on the error"][: 1 + compensates]:
        with pytest.raises(NonRetryableError, match=message):
            context.run(trip)
    compensates or context.run(trip)
    assert sorted(booked) == ([] if compensates else list("abcd"))


@pytest.mark.parametrize("added", ["sleep", "event", "step", "children", "invoke"])
def test_a_rollback_skips_the_added_call_in_which_the_task_waits(
    taskmesh_mesh: TemporaryMesh, added: str
) -> None:
    app, undone, runs = App(), [], []
    child = app.task(name="child")(lambda: None).with_options(delay=600)

    @app.workflow(step_backoff=Backoff(600))
    def order() -> None:
        runs.append(ctx := current_task())
        ctx.step(Step("book", undo=undone.append), str, "book")
        if runs[1:]:
            ctx.step("log", int)
            {
                "sleep": lambda: ctx.sleep("new", 600),
                "event": lambda: ctx.wait_for_event("new"),
                "step": lambda: ctx.step("new", int, "invalid"),
                "children": lambda: (child.submit(), ctx.wait_for_children()),
                "invoke": child.invoke,
            }[added]()
        ctx.step(Step("charge", undo=undone.append), str, "charge")
        ctx.sleep("deploy", 0.001)

    with taskmesh_mesh.run(app):
        handle = order.submit()
        while not runs[1:] or handle.info().status == "running":
            time.sleep(0.01)
        handle.cancel()
        assert (handle.wait(30).status, undone) == ("cancelled", ["charge", "book"])


@pytest.mark.parametrize("options", [{}, {"key": "a"}])
def test_the_printed_command_repeats_a_child_with_stale_data(
    taskmesh_mesh: TemporaryMesh, options: Any
) -> None:
    app, numbers, shipped, balance = App(), itertools.count(1), [], []
    ship = app.task(name="ship")(lambda id: shipped.append(id)).with_options(**options)

    @app.workflow
    def order() -> None:
        ctx = current_task()
        ctx.step(Step("charge", undo=lambda _: balance.pop()), lambda: balance.append(1))
        ship.submit(id := ctx.step(Step("reserve", undo=str), lambda: f"R{next(numbers)}"))
        ctx.wait_for_children()
        if id == "R1":
            raise NonRetryableError("lost")

    with taskmesh_mesh.run(app):
        (handle := order.submit()).wait(30)
        handle.retry()
        assert "--from-step 'reserve'" in handle.wait(30).error
        handle.retry(from_step="reserve")
        handle.result(30)
    assert (shipped, balance) == (["R1", "R3"], [1])


def test_an_undo_that_outlasts_the_timeout_does_not_block_the_others() -> None:
    context, undone, released = FakeContext(), [], threading.Event()
    context._assigned.timeout_ms = 200

    @App().workflow(max_attempts=1)
    def order() -> None:
        current_task().step(Step("book", undo=undone.append), int)
        current_task().step(Step("charge", undo=released.wait), int, 5)
        raise NonRetryableError("lost")

    with pytest.raises(UndoFailedError, match=r"step 'charge' failed.*did not finish"):
        context.run(order)
    released.set()
    assert undone == [0]


def test_a_command_that_discards_an_undo_has_a_warning() -> None:
    @App().workflow
    def order() -> None:
        (ctx := current_task()).step(Step("charge", undo=id), int)
        if ctx.fence == 2:
            ctx.step("alert", int)
            raise ConnectionError
        ctx.sleep("pause", 60)

    with pytest.raises(ConnectionError):
        (context := FakeContext()).run(order)
    with pytest.raises(ReplayDivergedError, match=r"--from-step.*have not run, such as 'charge'"):
        context.run(order)


@pytest.mark.parametrize("kind", ["numbered", "undo", "child", "after except", "task", "cancelled"])
@pytest.mark.parametrize("is_parallel", [False, True])
def test_a_retry_never_passes_a_compensation(kind: str, is_parallel: bool) -> None:
    app, ship = App(), Mock(side_effect=[NonRetryableError("lost"), None])
    refund = app.task(name="refund")(lambda: None)

    async def compensate() -> None:
        step = Step("refund", undo=id) if kind == "undo" else "step3"
        await (refund.asubmit() if kind == "child" else current_task().astep(step, int))

    async def watch() -> None:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            await compensate()

    async def deliver() -> None:
        watcher = kind == "cancelled" and asyncio.create_task(watch())
        try:
            return await current_task().astep("step2", lambda: ship())
        except NonRetryableError as error:
            failure = error
            if watcher:
                watcher.cancel()
                await watcher
            elif kind != "after except":
                await (asyncio.create_task(compensate()) if kind == "task" else compensate())
        kind == "after except" and await compensate()
        raise failure

    @app.workflow
    async def order() -> None:
        await (ctx := current_task()).astep(Step("book", undo=id), int)
        await ctx.astep("step1", int)
        work = ctx.astep("step4", deliver) if kind == "child" else deliver()
        await (asyncio.gather(ctx.astep("log", int), work) if is_parallel else work)

    context = roll_back(order)
    with pytest.raises(NonRetryableError, match="lost"):
        context.run(order)
    assert ship.call_count == 1


@pytest.mark.filterwarnings("ignore:unsafe-replay")
def test_a_rollback_skips_a_step_before_the_shared_names_of_a_pool() -> None:
    undone = []

    async def order() -> None:
        ctx, items = current_task(), list("abcd")

        async def work() -> None:
            while items:
                item = items.pop(0)
                ctx.fence > 1 and await ctx.astep("added", int)
                step = Step("book", undo=lambda result, item=item: undone.append(item + result))
                await ctx.astep(step, item.upper)

        await asyncio.gather(work(), work())
        raise NonRetryableError("lost")

    roll_back(App().workflow(order))
    assert sorted(undone) == ["aA", "bB", "cC", "dD"]


def test_a_final_error_in_the_replay_does_not_prevent_the_reached_undos() -> None:
    undone = []

    def order() -> None:
        (ctx := current_task()).step(Step("book", undo=undone.append), int)
        ctx.fence == 1 and ctx.step(Step("charge", undo=id), int)
        raise NonRetryableError("lost")

    with pytest.raises(UndoFailedError, match="did not reach step 'charge'"):
        FakeContext().run(App().workflow(order))
    assert undone == [0]


@pytest.mark.parametrize("problem", ["holds a value", "was interrupted"])
def test_only_a_retry_acknowledges_a_problem(
    taskmesh_mesh: TemporaryMesh, monkeypatch: pytest.MonkeyPatch, problem: str
) -> None:
    app, numbers, report = App(), itertools.count(1), Assignments._report_outcome
    crashes = [{"failure": failure("ProcessExited", "")}, {"handed_back": "crash"}]

    def lose_report(self: Assignments, attempt: Any, outcome: Any) -> None:
        report(self, attempt, crashes.pop() if crashes and problem in str(outcome) else outcome)

    monkeypatch.setattr(Assignments, "_report_outcome", lose_report)
    monkeypatch.setattr("taskmesh.steps.workflow.undos.UNDOABLE_GRACE_SECONDS", 0.001)

    @app.workflow(backoff=Backoff(0.001))
    def order() -> None:
        ctx = current_task()
        id = ctx.step(Step("reserve", undo=str), lambda: f"R{next(numbers)}")
        if problem == "was interrupted":
            with suppress(SystemExit):
                ctx.step(Step("charge", undo=str), sys.exit)
        ctx.step("label", str, id)
        raise NonRetryableError("lost")

    with taskmesh_mesh.run(app):
        (handle := order.submit()).wait(30)
        problem == "holds a value" and handle.retry()
        assert problem in handle.wait(30).error and not crashes
        handle.retry()
        assert handle.wait(30).error.endswith("lost")


@pytest.mark.parametrize("style", ["def", "async def", "blocked loop", "never released"])
def test_an_undo_does_not_wait_forever_for_a_hidden_limiter(
    taskmesh_mesh: TemporaryMesh, monkeypatch: pytest.MonkeyPatch, style: str
) -> None:
    monkeypatch.setattr("taskmesh.steps.workflow.rollback.STALL_SECONDS", 0.02)
    monkeypatch.setattr("taskmesh.steps.workflow.time_limit.UNDO_SECONDS", 0.05)
    app, client, free = App(), StringIO(), threading.Event()

    def refund(_: int) -> None:
        style == "never released" or client.flush()
        free.wait(30)

    async def arefund(result: int) -> None:
        await asyncio.to_thread(refund, result)

    def blocking() -> None:
        free.clear()
        try:
            current_task().step(Step("charge", undo=refund), int)
            raise NonRetryableError("lost")
        finally:
            style == "never released" or free.set()

    async def asynchronous() -> None:
        free.clear()
        try:
            undo = refund if style == "blocked loop" else arefund
            await current_task().astep(Step("charge", undo=undo), int)
            raise NonRetryableError("lost")
        finally:
            free.set()

    order = app.workflow(blocking if style in ("def", "never released") else asynchronous)
    with taskmesh_mesh.run(app):
        try:
            info = (handle := order.submit()).wait(10)
        finally:
            free.set()
        assert info.error.startswith("UndoFailedError: the undo of step 'charge' did not finish")
        assert info.rollback.state == "failed"
        if style != "never released":
            monkeypatch.setattr("taskmesh.steps.workflow.time_limit.UNDO_SECONDS", 30)
            handle.retry()
            assert handle.wait(10).rollback.state == "finished"
