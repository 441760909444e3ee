"""Timeouts and retries of a single step."""

import asyncio
import threading
from contextlib import suppress
from typing import Any
from unittest.mock import Mock

import pytest
from conftest import eventually

from taskmesh import (
    App,
    Backoff,
    NonRetryableError,
    RetryAfterError,
    Step,
    StepTimeoutError,
    current_task,
)
from taskmesh.steps.step_options import retry_delay_ms
from taskmesh.testing import FakeContext, TemporaryMesh


def task_of(app: App, is_async: bool, step: Step, function: Any) -> Any:
    def blocking() -> Any:
        return current_task().step(step, function, timeout=7)

    async def coroutine() -> Any:
        return await current_task().astep(step, function, timeout=7)

    return app.task(coroutine if is_async else blocking)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("delay", "sleeps"), [(0.001, []), (60, [60, 120])])
def test_only_a_long_backoff_suspends(is_async: bool, delay: float, sleeps: list[int]) -> None:
    charge = Mock(side_effect=[OSError(), OSError(), "paid"])
    task = task_of(App(), is_async, Step("charge", max_attempts=3, backoff=Backoff(delay)), charge)
    context = FakeContext()
    assert context.run(task) == "paid"
    assert list(context.sleeps.values()) == sleeps
    charge.assert_called_with(timeout=7)


@pytest.mark.parametrize("is_async", [False, True])
def test_an_exhausted_step_makes_the_task_dead_until_it_is_retried(
    taskmesh_mesh: TemporaryMesh, is_async: bool
) -> None:
    app, charge = App(), Mock(side_effect=[OSError("down")] * 3 + ["paid"])
    task = task_of(app, is_async, Step("charge", max_attempts=2, backoff=Backoff(0.001)), charge)
    with taskmesh_mesh.run(app):
        handle = task.with_options(max_attempts=5).submit()
        dead = handle.wait(60)
        assert (dead.status, dead.attempts, dead.error) == ("dead", 1, "OSError: down")
        assert charge.call_count == 2
        handle.retry()
        assert handle.result(60) == "paid"


def test_a_blocking_step_sees_its_timeout_which_is_replayed() -> None:
    calls, stopped = Mock(), threading.Event()

    def hang() -> None:
        calls()
        eventually("the step is aborted", lambda: current_task().is_cancelled)
        stopped.set()

    def handler() -> bool:
        with pytest.raises(StepTimeoutError, match="'hang' did not finish"):
            current_task().step(Step("hang", timeout=0.01), hang)
        current_task().sleep("pause", 1)
        return current_task().is_cancelled

    assert FakeContext().run(App().task(handler)) is False
    assert stopped.wait(60)
    calls.assert_called_once()


def test_an_async_step_times_out_even_if_it_ignores_cancellation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("taskmesh.steps.run.MAX_DRAIN_SECONDS", 0.01)
    cancelled = Mock()

    async def hang() -> None:
        with suppress(asyncio.CancelledError):
            await asyncio.Future()
        cancelled()
        await asyncio.Future()

    async def handler() -> None:
        with pytest.raises(StepTimeoutError):
            await current_task().astep(Step("hang", timeout=0.01), hang)
        await current_task().asleep("pause", 1)

    FakeContext().run(App().task(handler))
    cancelled.assert_called_once()


@pytest.mark.parametrize(
    ("backoff", "error", "expected"),
    [
        (None, OSError(), 4_000),
        (Backoff(2, "fixed", jitter=0.5), OSError(), 3_000),
        (Backoff(2, max=5), OSError(), 5_000),
        (None, RetryAfterError(9), 9_000),
        (None, NonRetryableError(), None),
    ],
)
def test_the_delay_after_the_third_failure(backoff: Any, error: Exception, expected: Any) -> None:
    assert retry_delay_ms(Step("a", max_attempts=9, backoff=backoff), 3, error, 1) == expected


@pytest.mark.parametrize(
    "options",
    [{"timeout": 0}, {"timeout": "1"}, {"max_attempts": 0}, {"backoff": Backoff(1)}],
)
def test_an_invalid_option_is_named(options: dict[str, Any]) -> None:
    with pytest.raises(NonRetryableError, match=next(iter(options))):
        FakeContext().run(App().task(lambda: current_task().step(Step("a", **options), int)))


def test_parallel_steps_beyond_the_limit_are_rejected_before_they_run(
    taskmesh_mesh: TemporaryMesh, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("taskmesh.steps.step_runner.MAX_STEPS", 5)
    app, function = App(), Mock(return_value=1)

    @app.task
    async def fan_out() -> None:
        ctx = current_task()
        for n in range(6):
            await ctx.astep(f"sequential-{n}", function)
        await asyncio.gather(*(ctx.astep(f"parallel-{n}", function) for n in range(50)))

    with taskmesh_mesh.run(app):
        dead = fan_out.submit().wait(60)
    assert (dead.status, dead.attempts) == ("dead", 1)
    assert "a task is limited to 10000 steps" in str(dead.error)
    assert 6 <= function.call_count <= 11


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("kind", ["task", "workflow"])
def test_a_gather_of_too_many_steps_starts_none(taskmesh_mesh: TemporaryMesh, kind: str) -> None:
    app, function = App(), Mock(return_value=1)

    async def fan_out() -> None:
        ctx = current_task()
        await asyncio.gather(*(ctx.astep(f"step-{n}", function) for n in range(10_001)))

    task = getattr(app, kind)(fan_out)
    with taskmesh_mesh.run(app):
        dead = task.submit().wait(60)
    assert (dead.status, dead.attempts, function.call_count) == ("dead", 1, 0)
    assert "a task is limited to 10000 steps" in str(dead.error)
