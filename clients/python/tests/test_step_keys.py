"""A step's idempotency key changes exactly when its effect is meant to happen again."""

import runpy
from pathlib import Path
from typing import Any

import pytest
from conftest import eventually
from provider import Provider

from taskmesh import App, NonRetryableError, RetryAfterError, Step, current_task
from taskmesh.testing import FakeContext, TemporaryMesh, eager

EXAMPLE = Path(__file__).parents[3] / "docs/examples/order.py"


@pytest.mark.parametrize("is_eager", [False, True])
def test_only_the_tries_of_one_step_share_a_key(is_eager: bool) -> None:
    keys = []

    def fail_once(*_: object) -> None:
        keys.append(key := current_task().idempotency_key)
        if keys.count(key) == 1:
            raise OSError

    @App().workflow
    def subscription() -> None:
        ctx = current_task()
        for _ in range(2):
            ctx.step(Step("charge", undo=fail_once, timeout=60), fail_once)
            ctx.step("outer", ctx.step, "charge", fail_once)
        raise NonRetryableError("lost")

    with eager(subscription.app), pytest.raises(NonRetryableError, match="lost"):
        subscription.submit() if is_eager else FakeContext().run(subscription)
    assert keys[::2] == keys[1::2] and len(set(keys)) == 6


@pytest.mark.parametrize("declare", [App.task, App.workflow])
def test_a_key_belongs_to_a_step_and_outlasts_releases(declare: Any) -> None:
    def pay() -> str:
        with pytest.raises(NonRetryableError, match="inside the step's function"):
            current_task().step("charge", str, current_task().idempotency_key)
        return current_task().step("charge", lambda: current_task().idempotency_key)

    context = FakeContext()
    context._key_seed = ""  # As on a mesh, the key then derives from the task's ID.
    assert context.run(declare(App(), pay)) == "75343131-5d6c-4bcb-8e0a-dfba208137a1"
    assert pay() != pay()


def test_only_a_retry_from_a_step_renews_its_key(taskmesh_mesh: TemporaryMesh) -> None:
    app, keys = App(), []

    def charge() -> None:
        keys.append(current_task().idempotency_key)
        raise NonRetryableError("declined")

    order = app.workflow(name="order")(lambda: current_task().step("charge", charge))
    with taskmesh_mesh.run(app):
        (handle := order.submit()).wait(30)
        for options in ({}, {"failed": True}, {"from_step": "charge"}, {"from_step": "charge"}):
            handle.retry(**options)
            handle.wait(30)
    assert list(map(keys.index, keys)) == [0, 0, 0, 3, 4]


@pytest.mark.parametrize("fault", ["cancel", "reserve", "charge", "ship"])
def test_the_order_of_the_guide_is_paid_once(taskmesh_mesh: TemporaryMesh, fault: str) -> None:
    provider, order, faults = Provider(), runpy.run_path(str(EXAMPLE))["order"], {fault}
    example_call = order.function.__globals__["call"]

    def call(action: str, subject: str) -> str:
        if action in faults:
            raise NonRetryableError("unavailable")
        is_repeated = provider.knows(key := example_call(action, subject))
        response = provider.call(action, subject, key)
        if not is_repeated:
            raise RetryAfterError(0, "the response was lost")
        return response

    order.function.__globals__["call"] = call
    with taskmesh_mesh.run(order.app):
        handle = order.submit("book")
        if fault == "cancel":
            eventually("the order waits", lambda: handle.info().suspension)
            handle.cancel()
        else:
            handle.send_event("approval", True)
        handle.wait(30)
        assert provider.state == []
        faults.clear()
        handle.retry()
        if fault == "cancel":
            handle.send_event("approval", True)
        handle.result(30)
    assert provider.state == ["charge book", "reserve book", "ship book"]


def test_each_fake_context_has_its_own_keys() -> None:
    @App().workflow
    def order() -> str:
        return current_task().step("charge", lambda: current_task().idempotency_key)

    assert FakeContext().run(order) != FakeContext().run(order)
