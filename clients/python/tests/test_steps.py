"""A step's options, stored results and errors, how a run ends, and what a FakeContext supplies."""

import asyncio
import json
import subprocess
import threading
from contextlib import suppress
from decimal import Decimal
from typing import Any, Literal, TypeVar
from unittest.mock import Mock

import pytest
from conftest import eventually
from pydantic import BaseModel
from simulation import Simulation

from taskmesh import (
    App,
    Backoff,
    InvalidEventError,
    NonRetryableError,
    RefusedError,
    RetryAfterError,
    Step,
    StepTimeoutError,
    Submission,
    TaskStoppedError,
    current_task,
)
from taskmesh.errors import sources_of, warn_once
from taskmesh.gen import workflow_pb2 as pb
from taskmesh.gen.external_worker_service_pb2 import TaskToRun
from taskmesh.steps.step_options import Policy
from taskmesh.steps.step_values import error_json, step_json, step_result, stored_error
from taskmesh.testing import FakeContext, Snoozed
from taskmesh.worker.attempt import failure_of

Format = TypeVar("Format")


class Declined(Exception):
    def __init__(self, *, amount: Decimal = Decimal(5)) -> None:
        super().__init__(f"declined {amount}")
        self.amount = amount


@pytest.fixture(autouse=True)
def fresh_warnings() -> None:
    warn_once.cache_clear()


def run(handler: Any, context: FakeContext | None = None) -> Any:
    return (context or FakeContext()).run(App().task(handler))


class Response:
    def __init__(self) -> None:
        self.headers = {"authorization": "secret"}

    def __bool__(self) -> bool:
        return False

    @property
    def status_code(self) -> int:
        return 402

    @property
    def status(self) -> int:
        raise RuntimeError("unavailable")


class Event(BaseModel):
    name: str


class Parsed[T](BaseModel):
    tier: Literal["default"] = "default"
    parsed: T | None = None


@pytest.mark.parametrize("kind", [Parsed, Parsed[Event], Parsed[Format], Parsed[None]])
def test_a_generic_model_keeps_its_content(kind: Any) -> None:
    """API clients construct such models without validation."""
    model = kind.model_construct(tier="new", parsed=Event(name="launch"))

    (copy,) = step_result(step_json([model], Any), Any)

    assert copy == model and type(copy.parsed) is Event
    assert type(copy) is (kind if kind is Parsed[Event] else Parsed)


@pytest.mark.parametrize(
    "error",
    [
        Declined(),
        KeyError(("a", 1)),
        FileNotFoundError(2, "missing", "a.txt"),
        UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid"),
        json.JSONDecodeError("bad", "{", 1),
        subprocess.CalledProcessError(1, ["ls"], b"out"),
        ExceptionGroup("all", [Declined()]),
    ],
)
def test_a_stored_error_is_an_equal_copy(error: Exception) -> None:
    copy = stored_error(error_json(error, True))
    assert (repr(copy), str(copy), vars(copy)) == (repr(error), str(error), vars(error))


def test_a_stored_error_omits_other_attributes_of_its_response() -> None:
    error: Any = RuntimeError()
    error.response = Response()
    assert "secret" not in error_json(error, True)


def test_a_stored_error_has_three_causes() -> None:
    error = ValueError()
    error.__cause__ = error
    assert len(sources_of(stored_error(error_json(error, True)))) == 4


def test_only_exception_classes_are_rebuilt() -> None:
    stored = {"classes": ["builtins:SystemExit"], "message": "", "args": [], "attributes": {}}
    assert type(stored_error(json.dumps(stored))) is Exception


def test_an_error_that_cannot_be_rebuilt_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    class Local(KeyError):
        pass

    def handler() -> str:
        with pytest.raises(KeyError) as raised:
            current_task().step("charge", Mock(side_effect=Local))
        return raised.typename

    assert run(handler) == "KeyError"
    assert "a replay will raise KeyError in place of" in caplog.text


def test_a_malformed_event_can_be_caught() -> None:
    def handler() -> Any:
        try:
            return current_task().wait_for_event("ok", type=bool)
        except InvalidEventError as error:
            return [error.value, current_task().wait_for_event("corrected", type=bool)]

    assert run(handler, FakeContext(events={"ok": "false", "corrected": False})) == ["false", False]


def test_a_group_reports_its_members() -> None:
    failed = failure_of(ExceptionGroup("all", [Declined(), RetryAfterError(2, "busy")]))
    assert failed.error.message == "all: Declined: declined 5; RetryAfterError: busy"
    assert (failed.retryable, failed.retry_after_ms) == (True, 2000)


def test_the_fake_context_supplies_descendants() -> None:
    app = App()

    @app.task
    async def parent() -> list[Any]:
        await app.asubmit("page")
        pages = await current_task().await_for_children(descendants=True)
        return [pages.dead, *[one.result async for one in pages.results()]]

    assert FakeContext(children=[1], descendants=[2, OSError()]).run(parent) == [1, 1, 2, None]


def test_the_fake_context_supplies_and_records() -> None:
    app, is_busy = App(), Mock(side_effect=[True, False])

    @app.task
    def parent(count: int) -> list[Any]:
        ctx = current_task()
        app.submit("resize", int(ctx.step("price", pytest.fail)) * count, queue="images")
        app.submit("mail")
        ctx.sleep("day", 86_400)
        children = ctx.wait_for_children()
        if is_busy():
            ctx.snooze(3)
        return [children.dead, *(one.result for one in [*children.results(), *ctx.results()])]

    context = FakeContext(steps={"price": Decimal(2)}, children=[7, OSError()], results=[8])
    with pytest.raises(Snoozed, match=r"3\.0 s"):
        context.run(parent, 2)
    assert context.run(parent, 2) == [1, 7, None, 8]
    assert [(one.type, one.data) for one in context.submitted] == [("resize", 4), ("mail", None)]
    assert context.sleeps == {"day": 86_400}


def test_a_blocking_step_sees_its_timeout_which_is_replayed() -> None:
    calls, stopped = Mock(), threading.Event()

    def hang() -> None:
        calls()
        eventually("the step is aborted", lambda: current_task().is_cancelled)
        stopped.set()

    def handler() -> bool:
        with pytest.raises(StepTimeoutError, match="'hang' did not finish"):
            current_task().step(Step("hang", timeout=0.01, max_attempts=1), hang)
        current_task().sleep("pause", 86_400)
        return current_task().is_cancelled

    assert FakeContext().run(App().task(handler)) is False
    assert stopped.wait(60)
    calls.assert_called_once()


def test_an_async_step_times_out_even_if_it_ignores_cancellation() -> None:
    cancelled = Mock()

    async def hang() -> None:
        with suppress(asyncio.CancelledError):
            await asyncio.Future()
        cancelled()
        await asyncio.Future()

    async def handler() -> None:
        with pytest.raises(StepTimeoutError):
            await current_task().astep(Step("hang", timeout=0.01, max_attempts=1), hang)
        await current_task().asleep("pause", 86_400)

    FakeContext().run(App().task(handler))
    cancelled.assert_called_once()


def test_a_replayed_error_has_its_cause_and_the_codes_of_its_response() -> None:
    def charge() -> None:
        error: Any = RuntimeError("failed")
        error.response = Response()
        raise error from ConnectionRefusedError(111, "refused")

    def handler() -> list[Any]:
        with pytest.raises(RuntimeError) as raised:
            current_task().step("charge", charge)
        response = vars(raised.value)["response"]
        return [repr(raised.value.__cause__), response.status_code, bool(response)]

    assert run(handler) == ["ConnectionRefusedError(111, 'refused')", 402, False]


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("delay", "waits"), [(0.001, []), (60, [60, 120])])
def test_only_a_long_backoff_suspends(is_async: bool, delay: float, waits: list[int]) -> None:
    charge, step = (
        Mock(side_effect=[OSError(), OSError(), "paid"]),
        Step("a", backoff=Backoff(delay)),
    )

    async def coroutine() -> Any:
        return await current_task().astep(step, charge, timeout=7)

    task = App().task(
        coroutine if is_async else lambda: current_task().step(step, charge, timeout=7)
    )
    mesh = Simulation()
    assert mesh.finish(task) == "paid"
    assert [round(one.snooze_ms, -4) / 1000 for one in mesh.suspensions if one.retries] == waits
    charge.assert_called_with(timeout=7)


@pytest.mark.parametrize(
    ("backoff", "error", "expected"),
    [
        (None, OSError(), 4_000),
        (Backoff(2, "fixed"), OSError(), 2_000),
        (Backoff(2, max=5), OSError(), 5_000),
        (None, RetryAfterError(9), 9_000),
        (None, NonRetryableError(), None),
        (None, KeyError(), None),
    ],
)
def test_the_delay_after_the_third_failure(backoff: Any, error: Exception, expected: Any) -> None:
    policy = Policy(TaskToRun(), Step("", max_attempts=9), (OSError,))
    assert policy.delay_ms(Step("a", backoff=backoff), 3, error) == expected


@pytest.mark.parametrize(
    "options",
    [{"timeout": 0}, {"max_attempts": 0}, {"undo": "None"}, {"final": True, "undo": "none"}],
)
def test_an_invalid_option_is_named(options: dict[str, Any]) -> None:
    with pytest.raises(NonRetryableError, match=f"^{next(iter(options))}"):
        Step("a", **options)


def test_a_retry_waits_for_the_call_that_timed_out() -> None:
    mesh, events = Simulation(), list[str]()

    def charge() -> None:
        events.append("start")
        eventually("the try has timed out", lambda: mesh.facts)
        events.append("end")

    step = Step("charge", timeout=0.2, backoff=Backoff(0.001))
    mesh.finish(App().task(lambda: current_task().step(step, charge)))
    assert events == ["start", "end"] * 2
    assert mesh.facts[0].is_uncertain


def test_a_handler_that_returns_cancels_a_step_without_an_undo() -> None:
    started, cancelled = asyncio.Event(), Mock()

    async def hang() -> None:
        started.set()
        try:
            await asyncio.Future()
        finally:
            cancelled()

    async def handler() -> bool:
        step = asyncio.create_task(current_task().astep("hang", hang))
        await started.wait()
        return step.done()

    assert Simulation().once(App().task(handler)) is False
    cancelled.assert_called_once()


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_gather_of_too_many_steps_starts_none() -> None:
    async def fan_out() -> None:
        await asyncio.gather(*(current_task().astep(f"{n}", pytest.fail) for n in range(10_001)))

    with pytest.raises(TaskStoppedError, match="more than 10000 calls"):
        Simulation().once(App().task(fan_out))


def test_a_result_that_the_mesh_rejects_cannot_be_caught() -> None:
    def reject(fact: pb.Fact) -> bool:
        if fact.type == pb.FACT_TYPE_COMPLETED:
            raise RefusedError("too_many_items", "a task is limited to 10000 steps")
        return False

    def pay() -> None:
        for name, function in (("charge", int), ("invoice", pytest.fail)):
            with suppress(asyncio.CancelledError):
                current_task().step(name, function)

    mesh = Simulation(reject)
    with pytest.raises(TaskStoppedError, match="limited to 10000 steps"):
        mesh.once(App().task(lambda: current_task().step("pay", pay)))
    assert [(one.type, one.name) for one in mesh.facts] == [(pb.FACT_TYPE_STOPPED, "pay/charge")]


def test_a_workflow_must_read_the_rejections_of_submit_many() -> None:
    app = App()

    @app.workflow
    def parent() -> None:
        app.submit_many([Submission("child", object())])

    with pytest.raises(NonRetryableError, match="did not read"):
        FakeContext().run(parent)


def test_repeated_events_reach_the_waits_of_their_numbers() -> None:
    def handler() -> list[Any]:
        return [current_task().wait_for_event("message", 60) for _ in range(4)]

    assert run(handler, FakeContext(events={"message#2": 2, "message#3": 3})) == [None, 2, 3, None]
