"""A replay must not undo what the handler did about a step's error."""

import asyncio
import json
import time
from contextlib import suppress
from typing import Any
from unittest.mock import Mock

import pytest
from simulation import Retry, Simulation

from taskmesh import App, Backoff, ReplayDivergedError, Step, current_task
from taskmesh.testing import FakeContext


class Crash(BaseException):
    """Ends a run without the markers of a failed attempt."""


def run(handler: Any, context: FakeContext | None = None) -> Any:
    return (context or FakeContext()).run(App().task(handler))


@pytest.mark.parametrize("before", [None, 2])
@pytest.mark.parametrize("delay", [0.001, 60])
def test_more_attempts_do_not_run_a_step_after_its_fallback(before: Any, delay: float) -> None:
    card = Mock(side_effect=OSError)
    old = Step("card", max_attempts=before, backoff=before and Backoff(0.001))
    versions = Mock(side_effect=[old, Step("card", max_attempts=5, backoff=Backoff(delay))])

    def handler() -> None:
        try:
            current_task().step(versions(), card)
        except OSError:
            current_task().step("invoice", int)
        current_task().sleep("pause", 1)

    run(handler, context := FakeContext())
    assert card.call_count == (before or 1)
    assert list(context.sleeps) == ["pause"]


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("has_sibling", [False, True])
def test_more_attempts_do_not_run_an_async_step_again(has_sibling: bool, seed: int) -> None:
    simulation, invoice = Simulation(seed), Mock(return_value=None)

    def card() -> None:
        if invoice.called:
            pytest.fail("the card is charged after the invoice")
        raise OSError

    async def pay() -> None:
        try:
            await current_task().astep(Step("card", max_attempts=3 if invoice.called else 1), card)
        except OSError:
            await current_task().astep("invoice", invoice)

    async def sibling() -> None:
        for name in "abc":
            await current_task().astep(name, int)

    async def handler() -> None:
        await (asyncio.gather(pay(), sibling()) if has_sibling else pay())
        await current_task().asleep("pause", 60)

    simulation.run(handler)


@pytest.mark.parametrize("ending", ["sleep", "crash", "failure"])
@pytest.mark.parametrize("fallback", ["step", "child"])
def test_a_longer_retry_loop_receives_the_last_error_again(fallback: str, ending: str) -> None:
    app, card, tries = App(), Mock(side_effect=[OSError(1), OSError(2)]), Mock(side_effect=[2, 4])
    interrupt = Mock(side_effect=[Crash if ending == "crash" else Retry, None])

    @app.task
    def handler() -> list[int]:
        ctx, codes = current_task(), []
        for _ in range(tries()):
            try:
                return ctx.step("card", card)
            except OSError as error:
                codes += error.args
        ctx.step("invoice", int) if fallback == "step" else app.submit("invoice")
        ctx.sleep("pause", 1) if ending == "sleep" else interrupt()
        return codes

    context = FakeContext()
    if ending != "sleep":
        with pytest.raises((Crash, Retry)):
            context.run(handler)
    assert context.run(handler) == [1, 2, 2, 2]


def test_a_retry_loop_with_a_time_limit_reaches_it_in_a_replay() -> None:
    simulation = Simulation(0)
    simulation.max_faults, calls = 0, Mock()

    async def card() -> None:
        calls()
        await asyncio.sleep(40)
        raise OSError

    async def handler() -> None:
        ctx, limit = current_task(), simulation.clock.now + 60
        while simulation.clock.now < limit:
            with suppress(OSError):
                return await ctx.astep("card", card)
        await ctx.astep("invoice", int)
        await ctx.asleep("pause", 60)

    simulation.run(handler)
    assert calls.call_count == 2


def test_an_endless_retry_loop_diverges(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("taskmesh.steps.plain.plain_steps.REPEAT_DELAY_SECONDS", 0)
    card, tries = Mock(side_effect=OSError), Mock(side_effect=[1, 10**9])

    def handler() -> None:
        for _ in range(tries()):
            with suppress(Exception):
                return current_task().step("card", card)
        current_task().step("invoice", int)
        current_task().sleep("pause", 1)

    with pytest.raises(ReplayDivergedError, match="step 'card'"):
        run(handler)
    card.assert_called_once()


@pytest.mark.parametrize("crashes", [False, True])
def test_nested_steps_do_not_prevent_a_retry(crashes: bool) -> None:
    outcomes = Mock(side_effect=[OSError, *[Crash] * crashes, "paid"])

    def card() -> str:
        current_task().step(f"token {outcomes.call_count}", time.time)
        return outcomes()

    def handler() -> str:
        ctx = current_task()
        with suppress(OSError):
            return ctx.step("card", card)
        ctx.step("notify", ctx.step, "mail", int)
        ctx.sleep("pause", 1)
        return ctx.step("card", card)

    context = FakeContext()
    if crashes:
        with pytest.raises(Crash):
            run(handler, context)
    assert run(handler, context) == "paid"


def test_the_cleanup_of_a_failed_attempt_does_not_prevent_a_retry() -> None:
    simulation, card = Simulation(0), Mock(side_effect=[OSError, "paid"])
    simulation.max_faults = 0

    async def handler() -> str:
        ctx = current_task()
        try:
            async with asyncio.timeout(3600 if card.called else 0.5):
                with suppress(OSError):
                    return await ctx.astep("card", card)
                await asyncio.sleep(2)
                return await ctx.astep("card", card)
        except TimeoutError as error:
            await ctx.astep("alert", int)
            raise Retry from error

    assert simulation.run(handler) == "paid"


def test_removing_a_sibling_does_not_end_the_attempts_of_a_step() -> None:
    simulation, card = Simulation(0), Mock(side_effect=[OSError, "paid"])
    simulation.max_faults = 0

    async def sibling() -> None:
        if not simulation.runs:
            await asyncio.sleep(0.5)
            await current_task().astep("mail", int)

    async def handler() -> str:
        step = Step("card", max_attempts=2, backoff=Backoff(60))
        return (await asyncio.gather(current_task().astep(step, card), sibling()))[0]

    assert simulation.run(handler) == "paid"


@pytest.mark.parametrize("work", ["step", "sleep", "child"])
@pytest.mark.parametrize("is_grouped", [False, True])
def test_an_error_that_lost_its_class_cannot_take_another_branch(
    work: str, is_grouped: bool
) -> None:
    app = App()

    class Local(Exception):
        pass

    @app.task
    def handler() -> None:
        ctx = current_task()
        try:
            ctx.step(
                "card", Mock(side_effect=ExceptionGroup("", [Local()]) if is_grouped else Local)
            )
        except* Local:
            ctx.step("invoice", int)
        except* Exception:
            if work == "child":
                app.submit("cancel")
            ctx.step("cancel", int) if work == "step" else ctx.sleep("cancel", 1)
        ctx.sleep("pause", 1)

    context = FakeContext()
    with pytest.raises(ReplayDivergedError, match=r"step 'card'.*module level"):
        context.run(handler)
    assert [*context.steps, *context.sleeps, *context._mesh._children] == ["invoice", "pause"]


@pytest.mark.parametrize("has_task", [False, True])
def test_an_async_error_that_lost_its_class_cannot_take_another_branch(has_task: bool) -> None:
    class Local(Exception):
        pass

    async def handler() -> None:
        ctx = current_task()
        card = ctx.astep("card", Mock(side_effect=Local))
        try:
            await (asyncio.create_task(card) if has_task else card)
        except Exception as error:
            await ctx.astep("invoice" if isinstance(error, Local) else "cancel", int)
        await ctx.asleep("pause", 1)

    with pytest.raises(ReplayDivergedError, match="step 'card'"):
        run(handler, context := FakeContext())
    assert "cancel" not in context.steps


def test_an_error_that_lost_its_class_can_take_the_same_branch() -> None:
    class Local(Exception):
        pass

    invoice = Mock(side_effect=[Crash, "sent"])

    def handler() -> str:
        ctx = current_task()
        with suppress(Exception):
            ctx.step("card", Mock(side_effect=Local))
        return ctx.step("invoice", lambda: ctx.step("number", int) or invoice())

    with pytest.raises(Crash):
        run(handler, context := FakeContext())
    assert run(handler, context) == "sent"


def test_every_failed_try_is_stored() -> None:
    async def late() -> None:
        await asyncio.sleep(1)
        raise KeyError

    async def handler() -> None:
        ctx = current_task()
        if ctx.attempt < 3:
            await asyncio.gather(
                ctx.astep("card", Mock(side_effect=Retry)), ctx.astep("late", late)
            )

    simulation, prefix = Simulation(0), "taskmesh:failed:"
    simulation.max_faults = 0
    simulation.run(handler)
    assert {
        name.removeprefix(prefix): json.loads(step.value)["name"]
        for (_, name), step in simulation.mesh.steps.items()
        if name.startswith(prefix)
    } == {"1:card": "Retry", "1:late": "KeyError", "2:card": "Retry", "2:late": "KeyError"}
