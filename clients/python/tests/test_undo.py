"""Undos, `invoke`, partial retries and attempt resets, in the test helpers and on a mesh."""

import asyncio
import fcntl
import queue
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from decimal import Decimal
from io import StringIO
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pool_workflow
import pytest
from conftest import eventually

from taskmesh import (
    App,
    Backoff,
    ChildFailedError,
    NonRetryableError,
    Step,
    UndoFailedError,
    current_task,
)
from taskmesh.testing import FakeContext, TemporaryMesh, eager

pytestmark = pytest.mark.filterwarnings("ignore:unsafe-replay.*result that was undone")


def test_a_retry_continues_the_rollback_and_then_runs_the_undone_steps() -> None:
    calls, context = Mock(), FakeContext()
    calls.refund.side_effect = [OSError("down")] * 3 + [None]
    calls.ship.side_effect = [NonRetryableError("lost"), None]

    @App().workflow
    def order() -> None:
        ctx = current_task()
        ctx.step(Step("book", undo=calls.cancel), int)
        ctx.step("mail", int)
        payment = ctx.step(Step("charge", undo=lambda _: calls.refund(payment)), Decimal, "9.99")
        ctx.step("ship", calls.ship)

    with pytest.raises(UndoFailedError, match=r"'charge' failed \(down\).*taskmesh retry test"):
        context.run(order)
    with pytest.raises(NonRetryableError, match="lost"):
        context.run(order)
    context.run(order)

    calls.refund.assert_called_with(Decimal("9.99"))
    assert list(context.steps)[3:] == ["undo:book", "undo:charge", "book~2", "charge~2", "ship"]


@pytest.mark.parametrize("is_async", [False, True])
def test_an_undo_can_use_what_the_handler_has_opened(is_async: bool) -> None:
    def blocking() -> None:
        with StringIO() as client:
            current_task().step(Step("charge", undo=client.write), str)
            raise NonRetryableError("lost")

    async def asynchronous() -> None:
        with StringIO() as client:
            await current_task().astep(Step("charge", undo=client.write), str)
            raise NonRetryableError("lost")

    context = FakeContext()
    with pytest.raises(NonRetryableError, match="lost"):
        context.run(App().workflow(asynchronous if is_async else blocking))
    assert "undo:charge" in context.steps


def test_threads_and_their_undos_can_share_a_semaphore() -> None:
    limit, charged, refunded = threading.Semaphore(1), [], []

    def refund(item: int) -> None:
        with limit:
            refunded.append(item)

    def order() -> None:
        ctx = current_task()

        def branch(item: int) -> None:
            with limit:
                ctx.step(Step("charge", undo=refund), lambda: charged.append(item) or item)

        with ThreadPoolExecutor(2) as pool:
            list(pool.map(branch, range(5)))
        raise NonRetryableError("lost")

    with pytest.raises(NonRetryableError, match="lost"):
        FakeContext().run(App().workflow(order))
    assert refunded == charged[::-1]


@pytest.mark.parametrize("kind", ["account", "pool", "file"])
def test_an_undo_can_take_a_lock_that_a_helper_holds(kind: str, tmp_path: Path) -> None:
    accounts, connections = {"ada": [threading.Lock()]}, queue.Queue()
    connections.put(1)

    @contextmanager
    def account() -> Any:
        assert not accounts["ada"][0].locked()
        with accounts["ada"][0]:
            yield

    @contextmanager
    def pool() -> Any:
        connection = connections.get_nowait()
        try:
            yield
        finally:
            connections.put(connection)

    @contextmanager
    def file() -> Any:
        with (tmp_path / "lock").open("w") as opened:
            fcntl.flock(opened, fcntl.LOCK_EX | fcntl.LOCK_NB)
            yield

    exclusive = {"account": account, "pool": pool, "file": file}[kind]

    def refund(_: int) -> None:
        with exclusive():
            pass

    def order() -> None:
        with exclusive():
            current_task().step(Step("charge", undo=refund), int)
            raise NonRetryableError("lost")

    with pytest.raises(NonRetryableError, match="lost"):
        FakeContext().run(App().workflow(order))


def test_an_undo_requires_a_top_level_step_of_a_workflow() -> None:
    charge = Mock()

    def pay() -> None:
        current_task().step(Step("charge", undo=print), charge)

    for task in (App().task(pay), App().workflow(lambda: current_task().step("outer", pay))):
        with pytest.raises(NonRetryableError, match="cannot have an undo"):
            FakeContext().run(task)
        with eager(task.app), pytest.raises(NonRetryableError, match="cannot have an undo"):
            task.submit()
    charge.assert_not_called()


@pytest.mark.parametrize("is_eager", [False, True])
@pytest.mark.filterwarnings("error:unsafe-replay")
def test_the_helpers_invoke_children_and_run_undos(is_eager: bool) -> None:
    app, refund = App(), Mock()

    @app.task
    def price(text: str) -> Decimal:
        return Decimal(text)

    @app.workflow
    def order() -> None:
        current_task().step(Step("charge", undo=refund), abs, price.invoke("1.5"))
        price.invoke("free")

    with eager(app), pytest.raises(ChildFailedError, match=r"\(price\) is dead"):
        order.submit() if is_eager else FakeContext(children=["1.5", OSError()]).run(order)
    refund.assert_called_once_with(Decimal("1.5"))


@pytest.mark.parametrize("pool", ["async", "thread", "process"])
def test_a_charge_in_flight_is_undone_after_a_cancellation(
    taskmesh_mesh: TemporaryMesh, pool: str, tmp_path: Path
) -> None:
    task, file = pool_workflow.apay if pool == "async" else pool_workflow.pay, tmp_path / "effects"
    with taskmesh_mesh.run(task.app, pool=pool.replace("async", "thread")):
        handle = task.submit(file)
        eventually("the charge starts", file.exists)
        assert handle.cancel().rollback.state == "active"
        eventually("the rollback waits", lambda: handle.info().suspension)
        file.write_text("approved")
        assert handle.wait(60).status == "cancelled"
    assert file.read_text() == "refund of payment"


def test_a_retry_of_the_failed_steps_includes_dead_children(taskmesh_mesh: TemporaryMesh) -> None:
    app, broken, sent = App(), {1, 12}, []

    @app.task(max_attempts=1)
    def mail(number: int) -> int:
        assert number not in broken
        sent.append(number)
        return number

    @app.workflow
    async def campaign() -> Any:
        ctx = current_task()
        await app.asubmit_many(map(mail.submission, range(3)))
        if (children := await ctx.await_for_children()).dead:
            await mail.with_options(key="alert").asubmit(99)
            raise NonRetryableError("a child is dead")
        try:
            return [children.total, *await asyncio.gather(*map(mail.ainvoke, range(10, 15)))]
        except ChildFailedError:
            await ctx.astep("alert", int)
            raise

    with taskmesh_mesh.run(app):
        handle = campaign.submit()
        for number in (1, 12):
            assert handle.wait(60).status == "dead"
            broken.remove(number)
            handle.retry(failed=True)
        assert handle.result(60) == [3, *range(10, 15)]
    assert sorted(sent) == [*range(3), *range(10, 15), 99]


@pytest.mark.parametrize(("resets", "status"), [(True, "completed"), (False, "dead")])
def test_only_consecutive_failures_count(
    taskmesh_mesh: TemporaryMesh, resets: bool, status: str
) -> None:
    app, failed = App(), set()

    @app.workflow(reset_attempts=resets, max_attempts=2, backoff=Backoff(0.001))
    def subscription() -> None:
        for month in range(4):
            current_task().step("bill", int)
            if month == 2:
                current_task().sleep("month", 0)
            if month not in failed:
                failed.add(month)
                raise OSError

    with taskmesh_mesh.run(app):
        assert subscription.submit().wait(60).status == status
