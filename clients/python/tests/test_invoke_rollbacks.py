"""A rollback stops the children of `invoke` before its undos."""

import asyncio
import threading
from functools import partial
from typing import Any

import pytest
from conftest import eventually
from provider import Provider

from taskmesh import App, NonRetryableError, RefusedError, Step, current_task
from taskmesh.testing import FakeContext, TemporaryMesh, eager


class Shop(Provider):
    def __init__(self) -> None:
        super().__init__()
        self.app, self.shipments = App(), list[str]()

    def send(self, action: str, subject: str = "book") -> str:
        return self.call(action, subject, current_task().idempotency_key)

    def step(self, action: str, reversal: str) -> str:
        undo = partial(self.send, reversal)
        return current_task().step(Step(action, undo=undo), self.send, action)

    def waiting_shipment(self, count: int = 1) -> Any:
        eventually("the child starts", lambda: len(self.shipments) >= count)
        child = self.app.handle(self.shipments[-1])
        eventually("the child waits", lambda: child.info().suspension)
        return child


@pytest.mark.parametrize(
    ("key", "passes_payment", "is_nested", "retry"),
    [
        (None, False, False, {}),
        (None, True, False, {"failed": True}),
        ("a", True, False, {"dependents": True}),
        ("a", False, False, {"from_step": "charge"}),
        (None, False, True, {}),
    ],
)
def test_a_child_rolls_back_first_and_runs_again_after_a_retry(
    taskmesh_mesh: TemporaryMesh, key: Any, passes_payment: bool, is_nested: bool, retry: Any
) -> None:
    shop = Shop()

    @shop.app.workflow
    def ship(payment: str) -> None:
        shop.step("reserve", "release")
        if current_task()._link.workflow.rollback is None:
            shop.shipments.append(current_task().id)
        current_task().wait_for_event("truck")
        shop.step("ship", "recall")

    fulfil = shop.app.workflow(name="fulfil")(lambda payment: ship.invoke(payment))

    @shop.app.workflow
    def order() -> None:
        payment = shop.step("charge", "refund")
        (fulfil if is_nested else ship).with_options(key=key).invoke(payment * passes_payment)

    with taskmesh_mesh.run(shop.app, concurrency=1):
        handle, first = order.submit(), shop.waiting_shipment()
        handle.cancel()
        assert handle.wait(30).status == first.info().status == "cancelled"
        assert shop.history == ["charge", "reserve", "release", "refund"]
        handle.retry(**retry)
        (second := shop.waiting_shipment(2)).send_event("truck", True)
        handle.result(30)
    assert (second.id != first.id) == passes_payment
    assert shop.history[4:] == ["charge", "reserve", "ship"]


@pytest.mark.parametrize("finishes", [False, True])
def test_a_running_child_is_undone_or_reported(
    taskmesh_mesh: TemporaryMesh, finishes: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop, released = Shop(), threading.Event()
    if not finishes:
        monkeypatch.setattr("taskmesh.steps.workflow.child_stopper.UNDOABLE_GRACE_SECONDS", 0.01)

    @shop.app.task
    def ship() -> str:
        parcel = shop.call("ship", "book", current_task().id)
        released.wait(30)
        return parcel

    @shop.app.workflow
    def order() -> None:
        shop.step("charge", "refund")
        ship.with_options(undo=partial(shop.send, "recall")).invoke()

    with taskmesh_mesh.run(shop.app):
        handle = order.submit()
        eventually("the child ships", lambda: "ship" in shop.history)
        handle.cancel()
        if finishes:
            eventually("the rollback waits", lambda: handle.info().suspension)
        else:
            assert "reverse any effect" in handle.wait(30).error
            del shop.effects["ship_2"]
            handle.retry()
        released.set()
        assert (handle.wait(30).rollback.state, shop.state) == ("finished", [])
        handle.retry(from_step="charge" if finishes else None)
        handle.result(30)
    assert shop.state == ["charge book", "ship book"]


def test_a_failed_rollback_of_a_child_fails_that_of_its_parent(
    taskmesh_mesh: TemporaryMesh,
) -> None:
    shop, stock = Shop(), []

    @shop.app.workflow(step_max_attempts=1)
    def ship() -> None:
        shop.shipments.append(current_task().id)
        current_task().step(Step("reserve", undo=stock.remove), int)
        current_task().wait_for_event("truck")

    order = shop.app.workflow(name="order")(lambda: ship.with_options(undo=print).invoke())
    with taskmesh_mesh.run(shop.app):
        handle, child = order.submit(), shop.waiting_shipment()
        handle.cancel()
        assert f"the rollback of child {child.id} failed" in handle.wait(30).error
        stock.append(0)
        child.retry()
        handle.retry()
        assert handle.wait(30).status == "cancelled"


@pytest.mark.parametrize("has_undo", [False, True])
def test_only_the_invokes_of_a_saga_are_cancelled(
    taskmesh_mesh: TemporaryMesh, has_undo: bool
) -> None:
    app = App()
    child = app.task(name="child")(lambda kind: None).with_options(delay=600)

    @app.workflow
    async def order() -> None:
        await child.asubmit("submitted")
        shared = asyncio.create_task(child.with_options(unique_key="a").ainvoke("shared"))
        await asyncio.wait([shared, asyncio.create_task(child.ainvoke("invoked"))], timeout=0.01)
        await current_task().astep(Step("charge", undo=print if has_undo else None), int)
        await current_task().await_for_event("failure")
        raise NonRetryableError("lost")

    with taskmesh_mesh.run(app):
        shared, handle = child.with_options(unique_key="a").submit("shared"), order.submit()
        eventually("the order waits", lambda: handle.info().suspension)
        handle.send_event("failure", True)
        assert handle.wait(30).error.endswith("lost")
        tasks = [shared.info(), *app.list(parent=handle.id)]
    assert [one.data["kind"] for one in tasks if one.status == "cancelled"] == [
        "invoked"
    ] * has_undo


@pytest.mark.parametrize("is_eager", [False, True])
def test_an_undo_requires_an_invoke_of_an_own_child(is_eager: bool) -> None:
    app, recalled = App(), []
    ship = app.task(name="ship")(lambda: "parcel").with_options(undo=recalled.append)

    @app.workflow
    def order() -> None:
        with pytest.raises(RefusedError, match="undo requires invoke"):
            ship.submit()
        ship.invoke()
        ship.with_options(unique_key="a").invoke()

    with eager(app), pytest.raises(NonRetryableError, match="both undo and unique_key"):
        order.submit() if is_eager else FakeContext(children=["parcel"]).run(order)
    assert recalled == ["parcel"]


def test_a_dead_child_keeps_its_keys_after_a_retry(taskmesh_mesh: TemporaryMesh) -> None:
    shop, losses = Shop(), [ConnectionError(), ConnectionError()]

    def send() -> None:
        shop.send("ship")
        if losses:
            raise losses.pop()

    @shop.app.workflow
    def ship() -> None:
        current_task().step(Step("ship", max_attempts=1), send)

    @shop.app.workflow
    def order() -> None:
        shop.step("charge", "refund")
        ship.invoke()

    with taskmesh_mesh.run(shop.app):
        handle = order.submit()
        for failed in (False, True):
            assert handle.wait(30).status == "dead"
            handle.retry(failed=failed)
        handle.result(30)
    assert shop.history == ["charge", "ship", "refund", "charge", "refund", "charge"]
