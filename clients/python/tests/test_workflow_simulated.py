"""Declared workflows in virtual time, with crashes, stalls and shutdowns."""

import asyncio
import json
from collections import Counter
from contextlib import suppress
from typing import Any

import pytest
from simulation import Retry, Simulation, io

from taskmesh import Backoff, Step, current_task
from taskmesh.gen.steps_pb2 import STEP_KIND_EVENT, STEP_KIND_RUN
from taskmesh.steps.inference.interface import Inference


@pytest.fixture(params=range(5))
def simulation(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Simulation:
    if request.param == 4:
        monkeypatch.setattr("taskmesh.steps.link.Heuristics", Inference)
    simulation = Simulation(request.param)
    simulation.has_busy_workers = True
    return simulation


class Service:
    """Returns its argument, after failing the given number of times for it."""

    def __init__(self, simulation: Simulation, **failures: int) -> None:
        self._random, self._failures = simulation.random, Counter(failures)

    async def call(self, value: Any) -> Any:
        await io(self._random.uniform(0.01, 0.4))
        self._failures[value] -= 1
        if self._failures[value] >= 0:
            raise OSError(value)
        return value


def stored(simulation: Simulation, kind: int = STEP_KIND_RUN) -> list[str]:
    names = (name for one, name in simulation.mesh.steps if one == kind)
    return [name for name in names if not name.startswith("taskmesh:")]


@pytest.mark.parametrize(("failures", "second"), [(2, "charge"), (99, "cancel")])
def test_a_saga_compensates_only_a_final_error(
    simulation: Simulation, failures: int, second: str
) -> None:
    service = Service(simulation, book=2, charge=failures, cancel=2, release=2)

    async def trip() -> None:
        ctx = current_task()
        await ctx.astep("book", service.call, "book")
        try:
            await ctx.astep("charge", service.call, "charge")
        except OSError:
            await ctx.astep("cancel", service.call, "cancel")
        finally:
            await ctx.astep("release", service.call, "release")
        await ctx.asleep("pause", 60)

    simulation.run(trip, is_workflow=True)
    assert stored(simulation) == ["book", second, "release"]


@pytest.mark.parametrize("style", ["gather", "list", "iterator"])
def test_parallel_branches_keep_their_numbers_and_children(
    simulation: Simulation, style: str
) -> None:
    service, items = Service(simulation, b=1, c=2), "abcde"

    async def branch(item: str) -> None:
        for part in (1, 2):
            assert await current_task().astep("fetch", service.call, item) == item
            await simulation.app.asubmit("mail", f"{item}{part}")
        assert await current_task().astep("fetch", service.call, item) == item

    async def fan_out() -> int:
        branches = map(branch, items)
        if style == "gather":
            await asyncio.gather(*branches)
        else:
            for finished in asyncio.as_completed(list(branches) if style == "list" else branches):
                await finished
        return (await current_task().await_for_children()).completed

    assert simulation.run(fan_out, is_workflow=True) == 10
    assert len(stored(simulation)) == 15


@pytest.mark.parametrize(("simulation", "slots"), [(0, 1), (1, 3)], indirect=["simulation"])
def test_a_backoff_releases_a_semaphore_that_outlives_the_run(
    simulation: Simulation, slots: int
) -> None:
    service, limit = Service(simulation, a=1, b=1, c=1), asyncio.Semaphore(slots)

    async def branch(item: str) -> str:
        async with limit:
            return await current_task().astep(
                Step("fetch", backoff=Backoff(600)), service.call, item
            )

    async def fan_out() -> list[str]:
        return await asyncio.gather(*map(branch, "abcde"))

    assert simulation.run(fan_out, is_workflow=True) == list("abcde")


def test_a_dispatcher_submits_each_row_once(simulation: Simulation) -> None:
    unsent, errors = list(range(6)), [Retry()]

    async def dispatch() -> int:
        for row in unsent.copy():
            await simulation.app.asubmit("mail", [row, simulation.clock.now], key=str(row))
            if row == 3 and errors:
                raise errors.pop()
            unsent.remove(row)
        return (await current_task().await_for_children()).total

    assert simulation.run(dispatch, is_workflow=True) == 6
    assert [json.loads(one)[0] for one in simulation.mesh._child_data.values()] == list(range(6))


@pytest.mark.parametrize("timeout", [None, 10_000])
@pytest.mark.parametrize("style", ["wait_for", "cancelled", "abandoned"])
def test_a_chat_loop_loses_no_message(
    simulation: Simulation, style: str, timeout: int | None
) -> None:
    simulation.mesh.arrivals = {"message": 250, "message#2": 251, "message#3": 700}

    async def receive() -> Any:
        ctx = current_task()
        if style == "wait_for":
            with suppress(TimeoutError):
                return await asyncio.wait_for(ctx.await_for_event("message", timeout), 100)
            return None
        message = asyncio.create_task(ctx.await_for_event("message", timeout))
        idle = asyncio.create_task(ctx.asleep("idle", 100))
        done, losers = await asyncio.wait([message, idle], return_when=asyncio.FIRST_COMPLETED)
        for loser in losers if style == "cancelled" else ():
            loser.cancel()
        return message.result() if message in done else None

    async def chat() -> None:
        received = 0
        for _ in range(12):
            received += await receive() or 0
            assert await current_task().astep("reply", int, received) == received
            if received == 3:
                return
        raise AssertionError("a message was lost")

    simulation.run(chat, is_workflow=True)
    assert stored(simulation, STEP_KIND_EVENT) == list(simulation.mesh.arrivals)


def test_a_loser_that_the_handler_keeps_consumes_its_event(simulation: Simulation) -> None:
    simulation.mesh.arrivals = {"message": 200, "message#2": 5_000}

    async def chat() -> float:
        ctx = current_task()
        message = asyncio.create_task(ctx.await_for_event("message"))
        await asyncio.wait([message], timeout=10)
        await ctx.asleep("pause", 1_000)
        await message
        await ctx.await_for_event("message")
        return simulation.clock.now

    assert simulation.run(chat, is_workflow=True) >= 5_000


def test_only_the_last_wait_for_a_slot_receives_its_event(simulation: Simulation) -> None:
    simulation.mesh.arrivals = {"message": 5_000}

    async def reply() -> None:
        await current_task().astep("reply", int, await current_task().await_for_event("message"))

    async def chat() -> None:
        await asyncio.wait([asyncio.create_task(reply())], timeout=10)
        await reply()
        await current_task().asleep("pause", 60)

    simulation.run(chat, is_workflow=True)
    assert stored(simulation) == ["reply"]
