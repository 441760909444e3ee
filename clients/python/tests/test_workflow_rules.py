"""The rules of declared workflows. Running a FakeContext again is an operator's retry."""

import asyncio
from contextlib import suppress
from typing import Any
from unittest.mock import Mock

import pool_workflow
import pytest
from conftest import eventually

from taskmesh import (
    App,
    Backoff,
    NonRetryableError,
    RefusedError,
    ReplayDivergedError,
    RetryAfterError,
    Step,
    Submission,
    TaskFailedError,
    current_task,
)
from taskmesh.gen.steps_pb2 import STEP_KIND_RUN
from taskmesh.testing import FakeContext, TemporaryMesh, eager


def saga(charge: Mock, cancel: Mock) -> Any:
    def trip() -> Any:
        try:
            return current_task().step("charge", charge)
        except OSError:
            current_task().step("cancel", cancel)
            raise

    return trip


@pytest.mark.parametrize(
    ("options", "step", "tries"),
    [
        ({}, Step("a", backoff=Backoff(60)), 3),
        ({"max_attempts": 5}, "a", 5),
        ({"max_attempts": 5, "step_max_attempts": 4}, "a", 4),
        ({"step_max_attempts": 4}, Step("a", max_attempts=2), 2),
        ({"retry_on": KeyError}, "a", 1),
    ],
)
def test_each_retry_of_the_task_gives_an_uncaught_step_its_attempts(
    options: Any, step: Any, tries: int
) -> None:
    context, call = FakeContext(), Mock(side_effect=OSError)
    task = App().workflow(**options)(lambda: current_task().step(step, call))
    for retries in (1, 2):
        with pytest.raises(OSError):
            context.run(task)
        assert call.call_count == tries * retries


@pytest.mark.parametrize("option", ["step_max_attempts", "step_backoff", "step_timeout"])
def test_an_invalid_default_is_named(option: str) -> None:
    with pytest.raises(RefusedError, match=f"^{option} must"):
        App().workflow(**{option: 0})


def test_a_retry_continues_a_compensation_but_does_not_pass_it() -> None:
    charge, cancel = Mock(side_effect=OSError), Mock(side_effect=[KeyError] * 3 + [None])
    context, task = FakeContext(), App().workflow(saga(charge, cancel))
    for error in (KeyError, OSError):
        with pytest.raises(error):
            context.run(task)
    with pytest.raises(NonRetryableError, match=r"'charge'.*--from-step"):
        context.run(task)

    assert (charge.call_count, cancel.call_count) == (3, 4)


def test_a_retry_renews_the_attempts_of_a_step_that_was_still_retrying(
    taskmesh_mesh: TemporaryMesh,
) -> None:
    app, slow = App(), Mock(side_effect=[RetryAfterError(3_600), OSError, "slow"])
    fatal = Mock(side_effect=[OSError, OSError, "fatal"])

    @app.workflow(max_attempts=2, backoff=Backoff(0.001))
    async def both() -> Any:
        ctx = current_task()
        return await asyncio.gather(ctx.astep("slow", slow), ctx.astep("fatal", fatal))

    with taskmesh_mesh.run(app):
        handle = both.submit()
        dead = handle.wait(timeout=60)
        assert (dead.status, dead.attempts) == ("dead", 1)
        handle.retry()
        assert handle.result(timeout=60) == ["slow", "fatal"]


def test_a_pool_process_runs_a_workflow(taskmesh_mesh: TemporaryMesh) -> None:
    with taskmesh_mesh.run(pool_workflow.app, pool="process", concurrency=1):
        assert pool_workflow.count.submit().result(timeout=60) == [0, 1]


def test_eager_mode_retries_steps_and_not_the_task() -> None:
    app, charge, cancel = App(), Mock(side_effect=OSError), Mock(return_value=None)
    with eager(app), pytest.raises(OSError):
        app.workflow(saga(charge, cancel)).submit()

    assert (charge.call_count, cancel.call_count) == (3, 1)


@pytest.mark.parametrize("compensates", [False, True])
def test_a_plain_handler_reports_a_rerun_after_a_compensation(compensates: bool) -> None:
    charge = Mock(side_effect=[OSError if compensates else KeyError, "paid"])
    context, task = FakeContext(), App().task(saga(charge, Mock(return_value=None)))
    with pytest.raises((OSError, KeyError)):
        context.run(task)

    assert context.run(task) == "paid"
    notice = STEP_KIND_RUN, "taskmesh:notice:step-rerun:charge"
    assert (notice in context._mesh.steps) == compensates


def test_repeated_names_are_numbered() -> None:
    context, names = FakeContext(), ["a", "a#2", "a", "x" * 256, "x" * 256]
    context.run(App().workflow(lambda: [current_task().step(name, int) for name in names]))

    assert list(context.steps)[:3] == ["a", "a#2", "a#3"]
    assert [len(name) for name in context.steps][3:] == [256, 256]


def test_nested_steps_do_not_multiply_their_tries() -> None:
    first, between = Mock(return_value=1), Mock(side_effect=[KeyError, None, None])
    second = Mock(side_effect=[OSError] * 3 + [2])

    def outer() -> Any:
        current_task().step("inner", first)
        between()
        return current_task().step("inner", second)

    context, task = FakeContext(), App().workflow(lambda: current_task().step("outer", outer))
    with pytest.raises(OSError):
        context.run(task)
    context.run(task)

    assert context.steps == {"outer/inner": 1, "outer/inner#2": 2, "outer": 2}
    assert first.call_count == 1


@pytest.mark.parametrize(
    ("before", "effect", "after", "tries"),
    [
        ("task", "step", "workflow", 1),
        ("task", "child", "workflow", 1),
        ("task", "", "workflow", 3),
        ("workflow", "step", "task", 3),
        ("workflow", "child", "task", 3),
    ],
)
def test_a_task_keeps_its_rules(before: str, effect: str, after: str, tries: int) -> None:
    app, context, call = App(), FakeContext(events={"early": 1}), Mock(side_effect=OSError)

    def start() -> None:
        if effect == "step":
            current_task().step("first", int)
        elif effect == "child":
            app.submit("mail", key="first")

    context.run(getattr(app, before)(start))
    with pytest.raises(OSError):
        context.run(getattr(app, after)(lambda: current_task().step("second", call)))
    assert call.call_count == tries


def test_a_child_whose_data_changes_needs_a_key() -> None:
    app, context = App(), FakeContext()

    @app.workflow
    def notify() -> None:
        with suppress(BaseException):
            app.submit("mail", current_task().fence)
        current_task().sleep("pause", 60)

    with pytest.raises(ReplayDivergedError, match="Give each child a key"):
        context.run(notify)
    assert len(context.submitted) == 1


@pytest.mark.parametrize("is_batch", [False, True])
def test_except_exception_does_not_catch_a_missing_key(is_batch: bool) -> None:
    app, caught = App(), Mock()
    mail = app.task(name="mail")(lambda fence: None)

    @app.workflow
    def notify() -> None:
        fence = current_task().fence
        try:
            app.submit_many([mail.submission(fence)]) if is_batch else mail.submit(fence)
        except Exception as error:
            caught(error)
        current_task().sleep("pause", 60)

    with pytest.raises(ReplayDivergedError, match="Give each child a key"):
        FakeContext().run(notify)
    caught.assert_not_called()


@pytest.mark.parametrize(("commits", "status"), [(True, "dead"), (False, "completed")])
def test_a_wait_keeps_the_statuses_that_the_handler_has_acted_on(
    commits: bool, status: str
) -> None:
    app, context, rows = App(), FakeContext(children=[OSError()]), [1]

    @app.workflow
    def parent() -> list[str]:
        for row in rows:
            app.submit("mail", row)
        children = current_task().wait_for_children()
        if commits:
            current_task().step("report", int)
        return [child.status for child in children.results()]

    assert context.run(parent) == ["dead"]
    (child,) = context._mesh._children.values()
    child.status = "TASK_STATUS_COMPLETED"
    child.ClearField("error")
    assert context.run(parent) == [status]
    rows.append(2)
    assert context.run(parent) == ["completed", "completed"]


@pytest.mark.parametrize(("first", "second"), [(100, 1_000), (1_000, 100)])
def test_a_wait_that_inherits_a_slot_has_its_own_timeout(first: int, second: int) -> None:
    async def chat() -> Any:
        with suppress(TimeoutError):
            await asyncio.wait_for(current_task().await_for_event("message", first), 50)
        return await current_task().await_for_event("message", second, "silence")

    context = FakeContext()
    assert context.run(App().workflow(chat)) == "silence"
    assert second < context._mesh._now_ms / 1000 <= second + 50


def test_events_with_ids_are_queued(taskmesh_mesh: TemporaryMesh) -> None:
    app = App()

    @app.workflow
    def chat() -> list[str]:
        return [current_task().wait_for_event("message") for _ in range(3)]

    with taskmesh_mesh.run(app):
        handle = chat.submit()
        created = [handle.send_event("message", id, event_id=id) for id in "abac"]
        assert handle.result(timeout=60) == ["a", "b", "c"]
    assert created == [True, True, False, True]


@pytest.mark.parametrize(("has_keys", "is_in_step"), [(True, False), (False, False), (False, True)])
def test_a_retry_from_a_step_detaches_changed_children(
    taskmesh_mesh: TemporaryMesh, has_keys: bool, is_in_step: bool
) -> None:
    app, look_up, sent = App(), Mock(side_effect=["wrong", "right"]), []

    @app.task
    def audit(to: str) -> str:
        return f"audited {to}"

    @app.task(max_attempts=1)
    def mail(to: str) -> str:
        sent.append(to)
        audit.submit(to)
        assert to != "wrong"
        return to

    def submit(address: str) -> None:
        for key, to in (("customer", address), ("copy", "archive")):
            (mail.with_options(key=key) if has_keys else mail).submit(to)

    @app.workflow
    def order() -> list[str]:
        ctx = current_task()
        if is_in_step:
            ctx.step("address", lambda: submit(look_up()))
        else:
            submit(ctx.step("address", look_up))
        if (children := ctx.wait_for_children(descendants=True)).dead:
            raise NonRetryableError("a child is dead")
        ctx.sleep("replay", 0)
        return [child.result for child in children.results()]

    with taskmesh_mesh.run(app):
        handle = order.submit()
        with pytest.raises(TaskFailedError, match="a child is dead"):
            handle.result(timeout=60)
        handle.retry(from_step="address")
        assert handle.result(timeout=60) == ["archive", "audited archive", "right", "audited right"]
    assert sorted(sent) == ["archive", "right", "wrong"]


def test_a_wait_ignores_an_unfinished_detached_child(taskmesh_mesh: TemporaryMesh) -> None:
    app, look_up = App(), Mock(side_effect=["wrong", "right"])

    @app.workflow
    def mail(to: str) -> None:
        current_task().wait_for_event("send")

    @app.workflow
    async def order() -> int:
        ctx = current_task()
        child = await mail.with_options(key="customer").asubmit(
            to := await ctx.astep("to", look_up)
        )
        if to == "wrong":
            raise NonRetryableError("wrong address")
        try:
            return (await ctx.await_for_children()).total
        except asyncio.CancelledError:
            suspended_for.append(child)
            raise

    suspended_for: list[Any] = []
    with taskmesh_mesh.run(app):
        handle = order.submit()
        assert handle.wait(timeout=60).status == "dead"
        handle.retry(from_step="to")
        eventually("the parent waits", lambda: suspended_for)[0].send_event("send")
        assert handle.result(timeout=60) == 1


def test_an_event_after_a_local_timeout_reaches_the_next_wait(taskmesh_mesh: TemporaryMesh) -> None:
    app = App()

    @app.workflow
    async def chat() -> Any:
        ctx, timed_out = current_task(), asyncio.Event()
        keeps_slot = asyncio.create_task(ctx.astep("busy", timed_out.wait))
        first = await ctx.await_for_event("message", 0.01)
        timed_out.set()
        await keeps_slot
        await ctx.astep("send", app.handle(ctx.id).asend_event, "message", "late")
        return [first, await ctx.await_for_event("message")]

    with taskmesh_mesh.run(app):
        assert chat.submit().result(timeout=60) == [None, "late"]


def test_a_batch_of_children_shares_its_markers() -> None:
    app, context = App(), FakeContext()

    @app.workflow
    async def fan_out() -> int:
        await app.asubmit_many(Submission("mail", row) for row in range(100))
        await current_task().asleep("replay", 60)
        return (await current_task().await_for_children()).total

    assert context.run(fan_out) == 100
    assert sum(name.startswith("taskmesh:submitted:") for _, name in context._mesh.steps) == 2


def test_a_replay_does_not_take_another_branch_for_an_inexact_error() -> None:
    class Declined(Exception):
        """A replay cannot import it."""

    def pay() -> None:
        ctx = current_task()
        try:
            ctx.step("charge", Mock(side_effect=Declined))
        except Declined:
            ctx.step("invoice", int)
        except Exception:
            ctx.step("cancel", int)
        ctx.sleep("replay", 60)

    context = FakeContext()
    with pytest.raises(ReplayDivergedError, match="module level"):
        context.run(App().workflow(pay))
    assert list(context.steps) == ["invoice"]


def test_a_blocking_step_can_raise_stop_iteration() -> None:
    def drain() -> None:
        with pytest.raises(StopIteration):
            current_task().step("next", next, iter(()))
        current_task().sleep("replay", 60)

    drain()
    FakeContext().run(App().workflow(drain))
