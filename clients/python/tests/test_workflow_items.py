"""Each item of a loop or pool keeps its own results, through retries and deploys."""

import asyncio
from collections import Counter
from typing import Any

import pytest
from simulation import Simulation, io

from taskmesh import App, NonRetryableError, ReplayDivergedError, current_task
from taskmesh.testing import FakeContext

ITEMS = "abcde"


class Service:
    def __init__(self, broken: str) -> None:
        self._broken, self._effects = set(broken), Counter[str]()

    async def step(self, name: str, item: str, detail: str = "") -> str:
        result = await current_task().astep(name, self._call, name, item, detail)
        assert result == item + detail
        return result

    def _call(self, name: str, item: str, detail: str) -> str:
        if name == "load" and item in self._broken:
            raise NonRetryableError("broken")
        self._effects[f"{name} {item} {detail}"] += 1
        return item + detail

    def run(self, handler: Any, repairs: str) -> Counter[str]:
        async def workflow() -> None:
            await handler(self)
            await current_task().asleep("replay", 60)

        context, task = FakeContext(), App().workflow(workflow)
        for index, item in enumerate(repairs, 1):
            with pytest.raises(NonRetryableError, match="some have failed"):
                context.run(task)
            self._broken.remove(item)
            context._mesh.mark("taskmesh:rerun:", index)
        context.run(task)
        return self._effects


@pytest.mark.filterwarnings("ignore:unsafe-replay")
@pytest.mark.parametrize("broken", ["a", "c", "e", "bd", "db", "ed"])
@pytest.mark.parametrize("shape", ["plain", "logged", "pages", "gather", "timeout", "two loops"])
def test_a_retried_item_does_not_renumber_the_others(shape: str, broken: str) -> None:
    async def mail(service: Service) -> None:
        loaded, step = [], service.step
        for item in ITEMS:
            try:
                if shape == "logged":
                    await step("send", item, "start")
                load = step("load", item)
                loaded.append(await asyncio.wait_for(load, 60 if shape == "timeout" else None))
            except NonRetryableError:
                continue
            if shape == "gather":
                await asyncio.gather(step("send", item, "mail"), step("send", item, "text"))
            elif shape != "two loops":
                await step("load" if shape == "pages" else "send", item, "rest")
        for item in loaded if shape == "two loops" else ():
            await step("send", item)
        if len(loaded) < len(ITEMS):
            await current_task().astep("alert", int)
            raise NonRetryableError("some have failed")

    assert Service(broken).run(mail, broken) == Service("").run(mail, "")


@pytest.mark.parametrize("broken", ["a", "b", "d"])
def test_a_retried_item_does_not_renumber_its_branch(broken: str) -> None:
    async def mail(service: Service) -> None:
        async def branch(items: str) -> Exception | None:
            failure = None
            for item in items:
                try:
                    await service.step("send", await service.step("load", item))
                except NonRetryableError as error:
                    failure = error
            return failure

        for error in filter(None, await asyncio.gather(branch("abc"), branch("de"))):
            raise NonRetryableError("some have failed") from error

    assert Service(broken).run(mail, broken) == Service("").run(mail, "")


def test_a_retried_item_that_is_recognized_too_late_stops_the_task() -> None:
    sent = []

    async def mail(service: Service) -> None:
        loads = (service.step("load", item) for item in ITEMS)
        loaded = await asyncio.gather(*loads, return_exceptions=True)
        for item in filter(lambda one: isinstance(one, str), loaded):
            await current_task().astep("send", sent.append, item.upper())
        raise NonRetryableError("some have failed")

    with pytest.raises(ReplayDivergedError, match="--from-step 'send#3'"):
        Service("c").run(mail, "c")
    assert sent == list("ABDE")


def test_an_item_with_a_fallback_is_not_retried() -> None:
    async def mail(service: Service) -> None:
        for item in ITEMS:
            try:
                await service.step("load", item)
            except NonRetryableError:
                await service.step("fallback", item)
        if current_task().fence == 1:
            raise NonRetryableError("some have failed")

    assert Service("e").run(mail, "e").total() == len(ITEMS)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("source", ["queue", "function"])
@pytest.mark.parametrize("passes_worker", [False, True])
def test_a_pool_can_have_its_loop_in_a_helper(seed: int, source: str, passes_worker: bool) -> None:
    simulation = Simulation(seed)

    async def call(item: str, _: str) -> str:
        await io(simulation.random.uniform(0.01, 0.3))
        return item

    async def mail() -> None:
        ctx, items = current_task(), asyncio.Queue()
        list(map(items.put_nowait, [*"abcdefgh", None, None, None]))
        take = items.get_nowait

        async def handle(item: str, worker: str) -> None:
            for name in ("load", "added", "send") if simulation.runs else ("load", "send"):
                assert await ctx.astep(name, call, item, worker * passes_worker) == item

        async def from_queue(worker: str) -> None:
            while item := await items.get():
                await handle(item, worker)

        async def from_function(worker: str) -> None:
            while item := take():
                await handle(item, worker)

        async def work(worker: str) -> None:
            await (from_queue if source == "queue" else from_function)(worker)

        await asyncio.gather(*map(work, "xyz"))
        await ctx.asleep("replay", 60)

    simulation.run(mail, is_workflow=True)
    counts = Counter(name.partition("#")[0] for _, name in simulation.mesh.steps)
    assert [counts[name] for name in ("load", "added", "send")] == [8, 8, 8]
