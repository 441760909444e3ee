"""Each item of a loop or pool keeps its own results, through retries and deploys."""

import asyncio
from collections import Counter
from contextlib import nullcontext, suppress
from itertools import pairwise
from typing import Any
from unittest.mock import Mock

import pytest
from simulation import Simulation, io

from taskmesh import App, NonRetryableError, ReplayDivergedError, current_task
from taskmesh.testing import FakeContext, TemporaryMesh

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

    with pytest.raises(ReplayDivergedError, match="--from-step 'load#3'"):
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


class Hidden:
    """Its steps show the SDK nothing of their items."""

    def __init__(self, broken: str) -> None:
        self._broken, self._effects = set(broken), Counter[str]()

    async def step(self, name: str, text: str, *args: object) -> None:
        self._text = text
        assert await current_task().astep(name, self._call, *args) == text

    def _call(self, *_: object) -> str:
        if self._text in self._broken:
            raise NonRetryableError("broken")
        self._effects[self._text] += 1
        return self._text

    run = Service.run


@pytest.mark.filterwarnings("ignore:unsafe-replay")
@pytest.mark.parametrize("broken", ["a", "c", "e", "bd", "ed", "abcde"])
@pytest.mark.parametrize("logs_failure", [False, True])
def test_a_name_can_surround_the_retried_step(broken: str, logs_failure: bool) -> None:
    async def mail(service: Hidden) -> None:
        failure = None
        for item in ITEMS:
            await service.step("log", f"start {item}")
            try:
                await service.step("load", item)
                await service.step("log", f"done {item}")
                continue
            except NonRetryableError as error:
                failure = error
            if logs_failure:
                await current_task().astep("log", str)
        await service.step("log", "end")
        if failure:
            raise NonRetryableError("some have failed") from failure

    assert Hidden(broken).run(mail, broken) == Hidden("").run(mail, "")


@pytest.mark.parametrize(("items", "broken"), [("ab", "a"), (ITEMS, "b"), (ITEMS, "d")])
@pytest.mark.parametrize("shape", ["hidden", "index", "gather"])
def test_a_second_loop_that_hides_its_items_stops(items: str, broken: str, shape: str) -> None:
    sent = []

    class Letter:
        def __init__(self, item: str) -> None:
            self._item = item

        def draft(self, *_: object) -> str:
            return record(self._item)

    def record(text: str) -> str:
        sent.append(text)
        return text

    async def mail(service: Service) -> None:
        ctx, letters = current_task(), []
        for item in items:
            with suppress(NonRetryableError):
                letters.append(Letter(await service.step("load", item)))
        if shape == "gather":
            await asyncio.gather(*(ctx.astep("draft", one.draft) for one in letters))
        for index, letter in enumerate([] if shape == "gather" else letters):
            await ctx.astep("draft", letter.draft, index if shape == "index" else "smtp")
        if len(letters) < len(items):
            raise NonRetryableError("some have failed")

    with pytest.raises(ReplayDivergedError, match=r"--from-step .?load"):
        Service(broken).run(mail, broken)
    assert len(sent) == len(set(sent))


@pytest.mark.filterwarnings("ignore:unsafe-replay")
def test_a_later_loop_that_keeps_its_length_continues() -> None:
    async def mail(service: Hidden) -> None:
        loaded = 0
        for item in ITEMS:
            with suppress(NonRetryableError):
                await service.step("load", item)
                loaded += 1
        for region in ("north", "south"):
            await service.step("log", region)
        if loaded < len(ITEMS):
            raise NonRetryableError("some have failed")
        await service.step("log", "end")

    assert Hidden("b").run(mail, "b") == Hidden("").run(mail, "")


@pytest.mark.filterwarnings("ignore:unsafe-replay")
@pytest.mark.parametrize("broken", ["a", "c", "e", "bd"])
def test_only_the_first_step_of_a_second_loop_must_show_its_item(broken: str) -> None:
    async def mail(service: Hidden) -> None:
        loaded = []
        for item in ITEMS:
            with suppress(NonRetryableError):
                await service.step("load", item)
                loaded.append(item)
        for item in loaded:
            await service.step("draft", f"draft {item}", item)
            await service.step("send", f"send {item}")
        if len(loaded) < len(ITEMS):
            raise NonRetryableError("some have failed")

    assert Hidden(broken).run(mail, broken) == Hidden("").run(mail, "")


#: The name and arguments of a step, given a position and an item.
CALLS = {
    "index": lambda at, _: ("send", at),
    "page": lambda at, _: ("send", f"page-{at}"),
    "slot": lambda at, _: ("send", "vwxyz"[at]),
    "item as name": lambda at, item: (f"send-{item}", at),
    "item": lambda _, item: ("send", item),
}


@pytest.mark.filterwarnings("ignore:unsafe-replay")
@pytest.mark.parametrize(
    ("style", "shape", "stops"),
    [
        *(("second", shape, True) for shape in ("index", "page", "slot")),
        ("gather", "index", True),
        ("second", "item as name", False),
        ("gather", "item", False),
    ],
)
def test_a_position_is_not_an_item(style: str, shape: str, stops: bool) -> None:
    sent = []

    def send(at: int, item: Any) -> Any:
        name, *args = CALLS[shape](at, item)
        return current_task().astep(
            name, Mock(side_effect=lambda *_: sent.append(item), spec=[]), *args
        )

    async def mail(service: Service) -> None:
        loaded = []
        for item in ITEMS:
            with suppress(NonRetryableError):
                loaded.append(await service.step("load", item))
        if style == "gather":
            await asyncio.gather(*map(send, range(5), loaded))
        for at, item in enumerate(loaded if style == "second" else ()):
            await send(at, item)
        if len(loaded) < 5:
            service._broken = {"b"}  # Both items succeed in the same retry.
            raise NonRetryableError("some have failed")

    stop = pytest.raises(ReplayDivergedError, match="--from-step 'load#2'")
    with stop if stops else nullcontext():
        Service("bd").run(mail, "b")
    assert all(sent.count(one) == 1 for one in sent)
    assert stops or sorted(sent) == list(ITEMS)


@pytest.mark.parametrize("shape", ["item", "item as name"])
def test_a_retried_child_does_not_take_the_step_of_another(shape: str) -> None:
    app, context = App(), FakeContext(children=["a", OSError(), "c"])
    load = app.task(name="load")(lambda item: item)

    @app.workflow
    def mail() -> None:
        list(map(load.submit, "abc"))
        children = current_task().wait_for_children()
        loaded = [one.result for one in children.results() if one.status == "completed"]
        for item in loaded:
            name, _ = CALLS[shape](0, item)
            assert current_task().step(name, str, item) == item
        if children.dead:
            raise NonRetryableError("some have failed")

    with pytest.raises(NonRetryableError, match="some have failed"):
        context.run(mail)
    first, retried, _ = context._mesh._children.values()
    retried.status, retried.result = first.status, '"b"'
    retried.ClearField("error")
    context._mesh.mark("taskmesh:rerun:", 1)
    context.run(mail)


def loader(broken: set[str]):
    def load(item: str) -> str:
        if item in broken:
            raise NonRetryableError("unavailable")
        return item

    return load


@pytest.mark.parametrize("failing", "bc")
@pytest.mark.parametrize("key", ["item-{item}", None])
def test_a_retried_item_does_not_take_the_child_of_another(key: str | None, failing: str) -> None:
    app, context, broken = App(), FakeContext(), {failing}
    send = app.task(name="send")(lambda item: item)
    load = loader(broken)

    @app.workflow
    def mail() -> None:
        loaded = []
        for item in "abc":
            with suppress(NonRetryableError):
                loaded.append(current_task().step(f"load:{item}", load, item))
        for item in loaded:
            task = send.with_options(key=key.format(item=item)) if key else send
            task.submit(item)
        if len(loaded) < 3:
            raise NonRetryableError("some have failed")

    with pytest.raises(NonRetryableError, match="some have failed"):
        context.run(mail)
    broken.clear()
    context._mesh.mark("taskmesh:rerun:", 1)
    stops = failing == "b" and key != "item-{item}"
    with pytest.raises(ReplayDivergedError, match="--from-step load:b") if stops else nullcontext():
        context.run(mail)
    sent = "".join(context._mesh._child_data.values())
    assert [sent.count(f'"{item}"') for item in "abc"] == [1, int(not stops), 1]


def test_the_command_after_retried_children_finishes_the_task(taskmesh_mesh: TemporaryMesh) -> None:
    app, broken, sent = App(), {"a"}, []
    send = app.task(name="send")(lambda item: sent.append(item))
    load = app.task(loader(broken))

    @app.workflow
    def mail() -> None:
        list(map(load.submit, "ab"))
        children = current_task().wait_for_children()
        for one in children.results():
            if one.status == "completed":
                send.invoke(one.result)
        if children.dead:
            raise NonRetryableError("some have failed")

    with taskmesh_mesh.run(app):
        (handle := mail.submit()).wait(30)
        broken.clear()
        handle.retry(failed=True)
        handle.retry(from_step=handle.wait(30).error.split("--from-step ")[1].split("`")[0])
        assert (handle.wait(30).status, sent) == ("completed", ["b", "a"])


@pytest.mark.parametrize("broken", ["a", "c", "bd"])
def test_a_retry_neither_stops_nor_repeats_distinct_names(broken: str) -> None:
    context, down, calls = FakeContext(), set(broken), Counter[str]()
    load, link = loader(down), Mock(return_value=None)

    def step(name: str, *args: object) -> None:
        current_task().step(name, lambda *_: calls.update([name]), *args)

    @App().workflow
    def mail() -> None:
        loaded = []
        for item in ITEMS:
            with suppress(NonRetryableError):
                loaded.append(current_task().step(f"load:{item}", load, item))
        for previous, item in pairwise(["", *loaded]):
            step(f"send:{ITEMS.index(item)}", previous)
            current_task().step(f"user:{item}:link", link, item, previous)
        step("report", loaded[0])
        if down:
            raise NonRetryableError("some have failed")

    with pytest.raises(NonRetryableError, match="some have failed"):
        context.run(mail)
    down.clear()
    context._mesh.mark("taskmesh:rerun:", 1)
    context.run(mail)
    assert (list(calls.values()), context.notices) == ([1] * 6, [])
    assert link.call_count == len(ITEMS)


@pytest.mark.parametrize("is_literal", [False, True])
def test_a_distinct_name_can_move_to_another_worker_of_a_pool(is_literal: bool) -> None:
    async def report() -> None:
        ctx, regions = current_task(), ["north", "south"]

        async def work(worker: int) -> None:
            while regions:
                region = regions.pop()
                name = region if is_literal else f"load:{region}"
                item = region if is_literal else {"region": region}
                await ctx.astep(name, lambda *_: None, worker, item)

        await asyncio.gather(*map(work, (1, 2) if ctx.fence == 1 else (2, 1)))
        await ctx.asleep("replay", 60)

    (context := FakeContext()).run(App().workflow(report))
    assert len(context.steps) == 2


@pytest.mark.parametrize("kinds", ["xxx", "xyx"])
@pytest.mark.parametrize("is_in_helper", [False, True])
def test_a_pool_can_share_a_computed_name(kinds: str, is_in_helper: bool) -> None:
    loads = []

    def load(item: str) -> str:
        loads.append(item)
        return item

    async def report() -> None:
        ctx, queue = current_task(), asyncio.Queue[str]()
        for item in "ab"[: len(set(kinds))] if ctx.fence == 1 else "abc":
            queue.put_nowait(item)

        async def drain() -> None:
            while not queue.empty():
                item = queue.get_nowait()
                if ctx.fence > 1 and item == "a":
                    await asyncio.sleep(0.01)  # A new item overtakes it.
                assert await ctx.astep(f"load-{kinds[ITEMS.index(item)]}", load, item) == item

        async def work() -> None:
            await drain()

        await asyncio.gather(*(work() if is_in_helper else drain() for _ in range(2)))
        await ctx.asleep("replay", 60)

    FakeContext().run(App().workflow(report))
    assert sorted(loads) == list("abc")


@pytest.mark.parametrize("items", ["ab", "abc"])
@pytest.mark.parametrize("has_two_loops", [False, True])
def test_a_retried_item_can_share_a_computed_name(items: str, has_two_loops: bool) -> None:
    async def mail(service: Hidden) -> None:
        loaded, kinds = [], {"a": "mail", "b": "mail", "c": "text"}
        for item in items:
            with suppress(NonRetryableError):
                await service.step(f"load:{item}", item, item)
                loaded.append(item)
                if not has_two_loops:
                    await service.step(f"send-{kinds[item]}", f"sent {item}", kinds[item], item)
        for item in loaded if has_two_loops else ():
            await service.step(f"send-{kinds[item]}", f"sent {item}", item)
        if len(loaded) < len(items):
            raise NonRetryableError("some have failed")

    assert Hidden("a").run(mail, "a") == Hidden("").run(mail, "")
