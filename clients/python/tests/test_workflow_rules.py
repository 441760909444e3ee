"""Programs that once completed with a wrong result, and the rules that the test harness enforces."""

import asyncio
import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from simulation import Crashed, Simulation, crash_once

from taskmesh import (
    App,
    Backoff,
    ChildFailedError,
    NonRetryableError,
    Step,
    TaskStoppedError,
    current_task,
)
from taskmesh.gen import workflow_pb2 as pb
from taskmesh.testing import FakeContext, capture, eager

DAY = 86_400


@pytest.fixture
def app() -> App:
    return App()


@pytest.fixture
def effects() -> list[Any]:
    return []


def fail(error: Exception) -> None:
    raise error


def key() -> str:
    return current_task().idempotency_key


def test_a_cancelled_order_that_has_shipped_is_not_refunded(app: App, effects: list[str]) -> None:
    @app.workflow
    def order() -> None:
        ctx = current_task()
        ctx.step(Step("charge", undo=lambda _: effects.append("refund")), effects.append, "charge")
        ctx.step(Step("ship", final=True), effects.append, "ship")
        ctx.wait_for_event("delivered")

    mesh = Simulation()
    mesh.once(order)
    mesh.cancel()

    assert mesh.finish(order).is_final
    assert effects == ["charge", "ship"]


def test_a_step_that_declares_nothing_after_an_undo_is_announced(app: App) -> None:
    @app.workflow
    def order() -> None:
        current_task().step("read", int)
        current_task().step(Step("charge", undo=print), int)
        current_task().step("ship", int)

    mesh = Simulation()
    mesh.finish(order)

    assert [one.name for one in mesh.facts if one.type == pb.FACT_TYPE_STARTED] == [
        "charge",
        "ship",
    ]


@pytest.mark.parametrize("has_each", [False, True])
def test_a_list_that_shrinks_loses_no_row(app: App, effects: list[int], has_each: bool) -> None:
    @app.workflow
    def mail() -> None:
        ctx, rows = current_task(), [row for row in range(4) if row not in effects]

        def send(row: int) -> None:
            if row == 2 and len(rows) == 4:
                raise OSError("once")
            ctx.step("send", effects.append, row)

        ctx.each("rows", rows, send, key=int) if has_each else [send(row) for row in rows]

    if has_each:
        Simulation().finish(mail, retries=OSError)
        assert sorted(effects) == [0, 1, 2, 3]
    else:
        with pytest.raises(TaskStoppedError, match=r"other arguments.*ctx\.each"):
            Simulation().finish(mail, retries=OSError)


def test_a_shrinking_list_of_children_stops_even_if_keys_are_added(app: App) -> None:
    marked, options = set(), {"has_keys": False}

    @app.task
    def send(row: int) -> None: ...

    @app.task
    def mail() -> None:
        for row in sorted({0, 1, 2, 3} - marked):
            send.with_options(key=row if options["has_keys"] else None).submit(row)
            marked.add(row)
            if marked == {0, 1}:
                raise OSError("once")

    mesh = Simulation()
    with pytest.raises(TaskStoppedError, match="give each child a key"):
        mesh.finish(mail, retries=OSError)
    options["has_keys"] = True
    with pytest.raises(TaskStoppedError, match="--not-done"):
        mesh.finish(mail)
    marked.clear()
    marked.add(4)
    mesh.finish(mail)

    assert mesh.children == [{"row": row} for row in range(4)]


@pytest.mark.parametrize("is_guarded", [False, True])
def test_a_renamed_step_with_an_undo_does_not_run_again(
    app: App, effects: list[str], is_guarded: bool
) -> None:
    version = [1]

    @app.workflow
    def order() -> None:
        ctx = current_task()
        is_new = version[0] == 2 and (not is_guarded or ctx.patched("rename"))
        ctx.step(Step("charge" if is_new else "bill", undo=print), effects.append, "charge")
        ctx.sleep("day", DAY)

    mesh = Simulation()
    mesh.once(order)
    version[0] = 2
    if is_guarded:
        mesh.finish(order)
    else:
        with pytest.raises(TaskStoppedError, match="taskmesh resolve test 'charge' --not-done"):
            mesh.finish(order)

    assert effects == ["charge"]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_rollback_finishes_an_interrupted_step_with_its_key(app: App, is_async: bool) -> None:
    charges, refunds = [], []
    step = Step("charge", undo=lambda payment: refunds.append((payment, key())))

    def charge() -> str:
        charges.append(key())
        return "payment"

    def order() -> None:
        current_task().step(step, charge)

    async def aorder() -> None:
        await current_task().astep(step, charge)

    task = app.workflow(aorder if is_async else order)
    mesh = Simulation(crash_once(pb.FACT_TYPE_COMPLETED, "charge"))
    with pytest.raises(Crashed):
        mesh.once(task)
    mesh.cancel()

    assert mesh.finish(task).rolled_back
    assert charges == [charges[0]] * 2
    assert [payment for payment, undo_key in refunds if undo_key != charges[0]] == ["payment"]


@pytest.mark.parametrize("is_until", [False, True])
def test_reminders_are_sent_on_time_or_not_at_all(app: App, is_until: bool) -> None:
    mesh, sent = Simulation(), []
    start = datetime.fromtimestamp(mesh._now_ms() / 1000, UTC)

    def days_passed() -> float:
        return (mesh._now_ms() / 1000 - start.timestamp()) / DAY

    @app.workflow
    def remind() -> None:
        ctx = current_task()
        for day in (1, 2, 3):
            if is_until:
                ctx.sleep_until("until", start + timedelta(days=day))
            elif (left := day - days_passed()) > 0:
                ctx.sleep("until", left * DAY)
            ctx.step("remind", lambda: sent.append(round(days_passed())))

    if is_until:
        mesh.finish(remind)
        assert sent == [1, 2, 3]
    else:
        with pytest.raises(TaskStoppedError, match="sleep_until"):
            mesh.finish(remind)
        assert sent == [1]


def test_every_step_has_the_key_of_earlier_releases(app: App) -> None:
    @app.task
    def plain() -> list[str]:
        ctx = current_task()
        return [ctx.step("a", key), ctx.step("a", key), ctx.step("b", ctx.step, "c", key)]

    mesh = Simulation()
    mesh._key_seed = "01MAP091JF9HRV25KHJ2Y60QTE"

    assert mesh.finish(plain) == [
        "f22c1a3d-63d8-4318-93c8-8deb34834ab0",
        "891d82bf-8613-42eb-b0b8-9ab00d97c5cb",
        "807d87e5-ead1-45aa-8520-4ac49fd1be2e",
    ]


def test_a_retry_after_a_failed_undo_charges_only_once_more(app: App, effects: list[str]) -> None:
    problems = [OSError("no refund")] * 3

    def refund(payment: str) -> None:
        fail(problems.pop()) if problems else effects.append(f"refund {payment}")

    @app.workflow
    def order() -> str:
        payment = current_task().step(Step("charge", undo=refund), key)
        if not effects:
            raise NonRetryableError("declined")
        return payment

    ctx = FakeContext()
    with pytest.raises(TaskStoppedError, match="undo:charge"):
        ctx.run(order)
    first = ctx.steps["charge"]
    with pytest.raises(NonRetryableError, match="declined"):
        ctx.run(order)

    assert effects == [f"refund {first}"]
    assert ctx.run(order) != first


def test_a_parent_cannot_catch_the_stop_of_its_child(app: App, effects: list[str]) -> None:
    @app.workflow
    def child() -> None:
        current_task().step("charge", object)

    @app.workflow
    def parent() -> None:
        try:
            child.invoke()
        except Exception:
            current_task().step("fallback", effects.append, "fallback")

    with eager(app), pytest.raises(TaskStoppedError, match="cannot be stored"):
        parent.submit()

    assert effects == []


def test_only_a_failure_that_a_later_call_has_seen_survives_a_retry(app: App) -> None:
    is_fixed = []

    def send(row: str) -> str:
        return row if is_fixed or row == "a" else fail(NonRetryableError(row))

    @app.workflow
    def mail() -> list[Any]:
        ctx = current_task()
        try:
            first = ctx.step("first", send, "x")
        except NonRetryableError:
            first = ctx.step("fallback", str, "fallback")
        return [first, *ctx.each("rows", "bac", lambda row: ctx.step("send", send, row), key=str)]

    ctx = FakeContext()
    with pytest.raises(NonRetryableError, match="b"):
        ctx.run(mail)
    assert "rows/a/send" in ctx.steps
    is_fixed.append(True)

    assert ctx.run(mail) == ["fallback", "b", "a", "c"]


async def undeclared(ctx: Any) -> None:
    await ctx.astep(Step("charge", undo=print), int)
    await ctx.astep("ship", int)


async def repeat_after_io(ctx: Any) -> None:
    for _ in range(2):
        await asyncio.to_thread(int)
        await ctx.astep("send", int)


async def overlap_after_io(ctx: Any) -> None:
    await asyncio.to_thread(int)
    await asyncio.gather(ctx.astep("a", int), ctx.astep("b", int))


async def repeat_in_step(ctx: Any) -> None:
    await ctx.astep("outer", lambda: asyncio.gather(ctx.astep("a", int), ctx.astep("a", int)))


async def rival_waits(ctx: Any) -> None:
    for _ in range(2):
        waits = ctx.await_for_event("approval"), ctx.asleep("day", DAY)
        await asyncio.wait(map(asyncio.create_task, waits), return_when=asyncio.FIRST_COMPLETED)


async def random_path(ctx: Any) -> None:
    await ctx.astep(f"step {random.random()}", int)


async def clock_sleep(ctx: Any) -> None:
    await ctx.asleep("until", ctx.created_at.timestamp() + DAY - time.time())


async def clock_child(ctx: Any) -> None:
    await ctx.app.asubmit("child", {"at": time.time()})
    await ctx.astep("next", int)


async def shorter_replay(ctx: Any) -> None:
    if not ctx.effects:
        await ctx.astep("send", ctx.effects.append, 1)


async def blocking_wait(ctx: Any) -> None:
    ctx.sleep("day", DAY)


async def shared_name(ctx: Any) -> None:
    await ctx.astep("outer", ctx.astep, "inner", int)
    await ctx.astep("outer/inner", int)


async def unstorable(ctx: Any) -> None:
    try:
        await ctx.astep("charge", object)
    except BaseException:
        await ctx.astep("fallback", pytest.fail)


@pytest.mark.parametrize("harness", ["fake", "eager", "capture"])
@pytest.mark.parametrize(
    ("program", "reason"),
    [
        (undeclared, '"ship" follows a step with an undo'),
        (repeat_after_io, '"send#2" repeats a name'),
        (overlap_after_io, '"b" overlaps with "a"'),
        (repeat_in_step, '"outer/a#2" repeats a name'),
        (rival_waits, "reuse or cancel the first wait"),
        (random_path, "another path, and made the new call"),
        (clock_sleep, "another duration"),
        (clock_child, "give each child a key"),
        (shorter_replay, 'another path, without the call "send"'),
        (blocking_wait, "the prefix `a`"),
        (shared_name, "two scopes have a call"),
        (unstorable, "cannot be stored"),
    ],
)
def test_the_harness_rejects_a_broken_rule(
    app: App, effects: list[Any], harness: str, program: Any, reason: str
) -> None:
    app.task(name="child")(lambda at: None)

    @app.workflow
    async def task() -> None:
        ctx: Any = current_task()
        ctx.app, ctx.effects = app, effects
        await program(ctx)

    with pytest.raises(TaskStoppedError, match=reason):
        if harness == "fake":
            FakeContext().run(task)
        with (eager if harness == "eager" else capture)(app) as mesh:
            task.submit()
            mesh.run_all()


def test_parallel_steps_in_the_handlers_own_threads_stop(app: App) -> None:
    @app.workflow
    def task() -> None:
        ctx = current_task()
        with ThreadPoolExecutor(1) as pool:
            for _ in range(2):
                pool.submit(copy_context().run, ctx.step, "send", int).result()

    with pytest.raises(TaskStoppedError, match=r"repeats a name.*ctx\.each"):
        FakeContext().run(task)


def test_the_harness_runs_a_function_once_and_repeats_no_output(
    app: App, effects: list[Any]
) -> None:
    @app.task
    def double(number: int) -> int:
        return number * 2 if number else fail(NonRetryableError("zero"))

    @app.workflow
    def task() -> list[Any]:
        ctx = current_task()
        before = ctx.now()
        for percent in (10, 20):
            ctx.progress(percent)
            ctx.step("work", effects.append, percent)
        double.submit(1)
        ctx.sleep("day", DAY)
        with pytest.raises(ChildFailedError, match="zero"):
            double.invoke(0)
        return [double.invoke(2), ctx.wait_for_children().total, (ctx.now() - before).days]

    ctx = FakeContext(children=[2, ValueError("zero"), 4])
    assert ctx.run(task) == [4, 3, 1]
    assert (ctx.progressed, len(ctx.submitted), ctx.sleeps) == ([10, 20], 3, {"day": DAY})
    with eager(app) as mesh:
        assert task.submit().result() == [4, 3, 1]

    assert effects == [10, 20] * 2
    assert [one.status for one in mesh.tasks] == ["completed", "completed", "dead", "completed"]


def test_the_items_of_a_def_handler_run_in_threads_and_suspend_together(app: App) -> None:
    @app.workflow
    def task() -> list[Any]:
        ctx = current_task()

        def process(item: str) -> str:
            ctx.sleep("pause", DAY)
            return ctx.step(Step("work", backoff=Backoff(0)), str.upper, item)

        return ctx.each("items", ["a/b", "c%", "d"], process, key=str, concurrency=2)

    mesh = Simulation()

    assert mesh.finish(task) == ["A/B", "C%", "D"]
    assert sorted(mesh.suspensions[0].sleeps) == ["items/a%2Fb/pause", "items/c%25/pause"]


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"key": len}, "two items have the key '1'"),
        ({"key": list}, "key must return a string, an integer or a UUID"),
        ({"key": str, "concurrency": 0}, "concurrency must be"),
    ],
)
def test_an_invalid_list_starts_no_item(app: App, options: Any, problem: str) -> None:
    task = app.workflow(lambda: current_task().each("items", "ab", pytest.fail, **options))

    with pytest.raises(NonRetryableError, match=problem):
        FakeContext().run(task)


def test_a_rollback_undoes_items_and_children_in_reverse(app: App, effects: list[Any]) -> None:
    @app.task
    def book() -> str:
        return "booking"

    async def undo(result: str) -> None:
        effects.append(await current_task().astep("inner", str, result))

    @app.workflow
    async def trip() -> None:
        ctx = current_task()
        await ctx.aeach(
            "legs", "ab", lambda one: ctx.astep(Step("pay", undo=undo), str, one), key=str
        )
        await book.with_options(undo=effects.append).ainvoke()
        await ctx.astep(Step("confirm", undo="none"), fail, KeyError("sold out"))

    with eager(app), pytest.raises(KeyError, match="sold out"):
        trip.submit()

    assert effects == ["booking", "b", "a"]


def test_a_failed_final_step_stops_instead_of_rolling_back(app: App) -> None:
    @app.workflow
    def order() -> None:
        current_task().step(Step("charge", undo=pytest.fail), int)
        current_task().step(Step("ship", final=True), fail, OSError("down"))

    with pytest.raises(TaskStoppedError, match="'ship' --not-done"):
        FakeContext().run(order)


def test_a_step_that_is_added_before_every_undo_does_not_block_a_rollback(
    app: App, effects: list[Any]
) -> None:
    is_deployed = []

    @app.workflow
    def order() -> None:
        ctx = current_task()
        is_deployed and ctx.step("greet", int)
        ctx.step(Step("charge", undo=effects.append), str, "payment")
        ctx.wait_for_event("approval")

    mesh = Simulation()
    mesh.once(order)
    is_deployed.append(True)
    mesh.once(order)
    mesh.cancel()

    assert mesh.finish(order).rolled_back
    assert mesh.journal.calls[pb.CALL_KIND_STEP, "greet"].reversal == pb.REVERSAL_NONE
    assert effects == ["payment"]


def test_middleware_sees_a_stop_and_can_submit_a_task(app: App) -> None:
    @app.worker_middleware
    def report(task: Any) -> Any:
        try:
            yield
        except Exception as error:
            app.submit("alert", [type(error).__name__, task.will_retry(error)])

    ctx = FakeContext()
    with pytest.raises(TaskStoppedError):
        ctx.run(app.workflow(lambda: current_task().step("charge", object)))

    assert [one.data for one in ctx.submitted] == [["TaskStoppedError", False]]


def test_a_repeated_name_cannot_differ_only_in_an_object(app: App, effects: list[Any]) -> None:
    client, rows = object(), [object(), object()]

    @app.workflow
    def mail() -> None:
        for number in (1, 2):
            current_task().step("greet", lambda _, n: effects.append(n), client, number)
        for row in rows:
            current_task().step("send", effects.append, row)

    with pytest.raises(TaskStoppedError, match="pass the item's ID"):
        Simulation().once(mail)

    assert effects == [1, 2, rows[0]]


def test_a_final_step_keeps_no_other_item(app: App, effects: list[int]) -> None:
    def parcel(number: int) -> None:
        ctx = current_task()
        ctx.step(Step("charge", undo=effects.append), int, number)
        if number == 10:
            raise NonRetryableError("no address")
        ctx.step(Step("ship", final=True), int)

    @app.workflow
    def order() -> None:
        current_task().each("parcels", [1, 10, 2], parcel, key=int)

    with pytest.raises(NonRetryableError, match="no address"):
        FakeContext().run(order)

    assert effects == [10]


def test_branches_that_run_again_do_not_swap_a_repeated_name(app: App, effects: list[str]) -> None:
    is_deployed = []

    async def branch(item: str) -> None:
        ctx = current_task()
        if is_deployed and item == "a":
            await ctx.astep("check", int)
        await ctx.astep("send", lambda: effects.append(item))

    @app.workflow
    async def mail() -> None:
        await asyncio.gather(branch("a"), branch("b"), current_task().await_for_event("done"))

    mesh = Simulation()
    mesh.once(mail)
    is_deployed.append(True)
    with pytest.raises(TaskStoppedError, match="another order"):
        mesh.once(mail)

    assert effects == ["a", "b"]


def test_inside_a_step_the_last_attempt_is_its_last_try(app: App, effects: list[bool]) -> None:
    def give_up_last() -> None:
        effects.append(current_task().is_last_attempt)
        if not current_task().is_last_attempt:
            raise OSError("busy")

    @app.task
    def lookup() -> bool:
        current_task().step(Step("twice", max_attempts=2), give_up_last)
        current_task().step(Step("once", max_attempts=1), give_up_last)
        return current_task().is_last_attempt

    assert FakeContext(max_attempts=3).run(lookup) is False
    assert effects == [False, True, True]
