"""A step whose result cannot be stored has still taken effect."""

import asyncio
from contextlib import suppress
from typing import Any, Generic, Literal, TypeVar
from unittest.mock import Mock

import pytest
from provider import Provider
from pydantic import BaseModel

from taskmesh import App, NonRetryableError, RefusedError, Step, UnstorableResultError, current_task
from taskmesh.steps.step_values import step_json, step_result
from taskmesh.testing import FakeContext, TemporaryMesh, eager

T, Format = TypeVar("T"), TypeVar("Format")
CYCLE: dict[str, Any] = {"request": {}}
CYCLE["request"]["response"] = CYCLE


class Event(BaseModel):
    name: str


class Parsed(BaseModel, Generic[T]):
    tier: Literal["default"] = "default"
    parsed: T | None = None


@pytest.mark.parametrize("kind", [Parsed, Parsed[Event], Parsed[Format], Parsed[None]])
def test_a_generic_model_keeps_its_content(kind: Any) -> None:
    """API clients construct such models without validation."""
    model = kind.model_construct(tier="new", parsed=Event(name="launch"))

    (copy,) = step_result("parse", step_json("parse", [model], Any), Any)

    assert copy == model and type(copy.parsed) is Event
    assert type(copy) is (kind if kind is Parsed[Event] else Parsed)


@pytest.mark.parametrize("is_eager", [False, True])
@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize(
    ("result", "cause"),
    [(CYCLE, "contains itself at result.request.response"), ([object()], "result.0 .* object")],
)
def test_no_fallback_follows(result: Any, cause: str, is_nested: bool, is_eager: bool) -> None:
    charge, invoice, context = Mock(return_value=result), Mock(return_value=1), FakeContext()

    def pay() -> None:
        for name, function in (("charge", charge), ("invoice", invoice)):
            with suppress(BaseException):
                return current_task().step(name, function)

    @App().workflow
    def order() -> None:
        current_task().step("pay", pay) if is_nested else pay()

    for _ in range(1 if is_eager else 2):
        with eager(order.app), pytest.raises(UnstorableResultError, match=cause):
            order.submit() if is_eager else context.run(order)
    assert (charge.call_count, invoice.call_count, context.steps) == (1, 0, {})


@pytest.mark.parametrize("is_invoked", [False, True])
def test_a_result_that_the_mesh_rejects_cannot_be_caught(is_invoked: bool) -> None:
    app, context = App(), FakeContext(children=["large"])
    child, record = app.task(name="child")(lambda: "large"), context._mesh.record_step

    async def limited(step: Any) -> None:
        if step.value == '"large"':
            raise RefusedError("too_many_items", "over the limit")
        await record(step)

    @app.workflow
    def order() -> None:
        with suppress(Exception):
            child.invoke() if is_invoked else current_task().step("load", child)

    context._mesh.record_step = limited
    with pytest.raises(UnstorableResultError, match="wait_for_children" if is_invoked else "limit"):
        context.run(order)


def test_a_result_that_cannot_be_restored_cannot_be_caught() -> None:
    def charge() -> Event: ...

    def order() -> None:
        with suppress(Exception):
            current_task().step("charge", charge)

    with pytest.raises(NonRetryableError, match="cannot be restored"):
        FakeContext(steps={"charge": {}}).run(App().workflow(order))


@pytest.mark.parametrize(
    ("has_undo", "retry"),
    [(False, {"failed": True}), (True, {"failed": True}), (True, {"from_step": "charge"})],
)
def test_an_operator_ends_with_one_charge(
    taskmesh_mesh: TemporaryMesh, has_undo: bool, retry: Any
) -> None:
    app, provider, results = App(), Provider(), ["paid", object()]

    def charge() -> Any:
        provider.call("charge", "book", current_task().idempotency_key)
        return results.pop()

    @app.workflow
    def order() -> Any:
        return current_task().step(Step("charge", undo=print if has_undo else None), charge)

    with taskmesh_mesh.run(app):
        info = (handle := order.submit()).wait(20)
        assert "unsupported type object" in info.error
        if has_undo:
            assert info.rollback.state == "failed" and "reverse any effect" in info.error
            provider.effects.clear()
        for _ in range(2):
            handle.retry()
            assert handle.wait(20).error.startswith("UnstorableResultError")
        assert results == ["paid"]
        handle.retry(**retry)
        assert (handle.result(20), provider.state) == ("paid", ["charge book"])


@pytest.mark.parametrize("undo", ["", "step", "invoke"])
@pytest.mark.parametrize("is_in_step", [False, True])
def test_a_parent_cannot_catch_the_lost_result_of_its_child(
    taskmesh_mesh: TemporaryMesh, is_in_step: bool, undo: str
) -> None:
    app, results = App(), ["paid", object(), object()]

    @app.workflow
    def charge() -> Any:
        return current_task().step("card", results.pop) if is_in_step else results.pop()

    @app.workflow
    def order() -> Any:
        current_task().step(Step("reserve", undo=print if undo == "step" else None), bool)
        with suppress(Exception):
            return charge.with_options(undo=print if undo == "invoke" else None).invoke()
        return "invoiced"

    with eager(app), pytest.raises(NonRetryableError, match="unsupported type object"):
        order.submit()
    with taskmesh_mesh.run(app):
        info = (handle := order.submit()).wait(20)
        assert info.error.startswith("UndoFailed" if undo == "invoke" else "UnstorableResult")
        for _ in range(2):
            handle.retry()
            assert handle.wait(20).error.startswith("UnstorableResultError")
        assert results == ["paid"]
        handle.retry(failed=True)
        assert handle.result(20) == "paid"


def test_twenty_large_results_of_invoke_fit(taskmesh_mesh: TemporaryMesh) -> None:
    app = App()
    render = app.task(name="render")(lambda page: "x" * 500_000)

    @app.workflow
    async def book() -> int:
        return sum(map(len, await asyncio.gather(*map(render.ainvoke, range(20)))))

    with taskmesh_mesh.run(app):
        assert book.submit().result(60) == 10_000_000
