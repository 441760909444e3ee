"""Seeded programs that keep the rules. No crash may stop them, or change what they have seen."""

import asyncio
import os
import random
import time
from collections import defaultdict
from typing import Any

import pytest
from simulation import Simulation
from test_asyncio import LIMITS

from taskmesh import App, Backoff, NonRetryableError, Step, current_task
from taskmesh.steps.mode import block_on
from taskmesh.testing import FakeContext

FIRST_SEED = int(os.environ.get("TASKMESH_FIRST_SEED", "0"))
SEEDS = range(FIRST_SEED, FIRST_SEED + int(os.environ.get("TASKMESH_SEEDS", "40")))
LEAVES = ["step"] * 4 + ["flaky", "declined", "nested", "sleep", "event", "now", "submit", "invoke"]
Node = tuple[Any, ...]


def generate(rng: random.Random, is_async: bool, depth: int = 0) -> Node:
    if depth == 3 or (depth > 0 and rng.random() < 0.4):
        return (rng.choice([*LEAVES, "children", "pause" if is_async else "step"]),)
    kinds = ["sequence", "each", *(["gather", "group", "race", "limit"] if is_async else [])]
    children = [generate(rng, is_async, depth + 1) for _ in range(rng.randint(2, 3))]
    return (rng.choice(kinds), rng.randrange(12), *children)


class Program:
    """Interprets a tree. All steps share one name, so a wrong order gives one another's result."""

    def __init__(self, tree: Node, is_async: bool) -> None:
        self.is_async, self.app = is_async, App()
        self.child = self.app.task(name="child")(lambda path: path)
        #: By path: the keys that its function has received, and what each run has got for it.
        self.keys: dict[str, list[str]] = defaultdict(list)
        self.seen: dict[str, set[str]] = defaultdict(set)

        async def ahandler() -> None:
            await self.run(tree, "")

        def handler() -> None:
            block_on(self.run(tree, ""))

        self.task = self.app.workflow(step_backoff=Backoff(2))(ahandler if is_async else handler)

    async def call(self, target: Any, method: str, *args: Any, **options: Any) -> Any:
        if self.is_async:
            return await getattr(target, f"a{method}")(*args, **options)
        return getattr(target, method)(*args, **options)

    def work(self, kind: str, path: str) -> Any:
        self.keys[path].append(current_task().idempotency_key)
        if kind == "declined":
            raise NonRetryableError(path)
        if kind == "flaky" and len(self.keys[path]) == 1:
            raise OSError(path)
        delay = random.random() / 500
        return asyncio.sleep(delay, path) if self.is_async else time.sleep(delay) or path

    async def run(self, node: Node, path: str) -> Any:
        outcome = await (self.leaf(node[0], path) if len(node) == 1 else self.combine(node, path))
        self.seen[path].add(repr(outcome))
        return outcome

    async def leaf(self, kind: str, path: str) -> Any:
        ctx, step = current_task(), Step("work", max_attempts=50)
        if kind in ("step", "flaky", "declined", "nested"):
            inner = [ctx.astep if self.is_async else ctx.step, "inner"] if kind == "nested" else []
            try:
                result = await self.call(ctx, "step", step, lambda: self.apply(inner, kind, path))
            except NonRetryableError as error:
                result = str(error)
            assert result == path
            return result
        if kind == "pause":
            return await asyncio.sleep(0.002)
        if kind == "children":
            return bool(await self.call(ctx, "wait_for_children"))
        if kind in ("submit", "invoke"):
            return repr(await self.call(self.child, kind, path))
        arguments = {"sleep": ("pause", len(path)), "event": (f"event{path}", 3), "now": ()}[kind]
        return await self.call(ctx, kind.replace("event", "wait_for_event"), *arguments)

    def apply(self, inner: list[Any], kind: str, path: str) -> Any:
        return inner[0](inner[1], self.work, kind, path) if inner else self.work(kind, path)

    async def combine(self, node: Node, path: str) -> Any:
        kind, number, *nodes = node

        def branch(index: int) -> Any:
            return self.run(nodes[index], f"{path}.{index}")

        indexes = range(len(nodes))
        if kind == "sequence":
            return [await branch(index) for index in indexes]
        if kind == "each":
            function = branch if self.is_async else lambda index: block_on(branch(index))
            options = {"key": int, "concurrency": number % 3 + 1}
            return await self.call(current_task(), "each", "items", indexes, function, **options)
        if kind == "gather":
            return await asyncio.gather(*map(branch, indexes))
        if kind == "group":
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(branch(index)) for index in indexes]
            return [task.result() for task in tasks]
        if kind == "limit":
            try:
                return await LIMITS[number % 4](branch(0), [0.003, 2, 3600][number % 3])
            except TimeoutError:
                return "late"
        tasks = [asyncio.create_task(branch(index)) for index in indexes]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            return [task.result() if task.done() else "lost" for task in tasks]
        finally:
            for task in tasks:
                task.cancel()

    def check(self) -> None:
        keys = [set(keys) for keys in self.keys.values()]
        assert {path: seen for path, seen in self.seen.items() if len(seen) > 1} == {}
        assert len(set().union(*keys)) == sum(map(len, keys)) == len(keys)


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("seed", SEEDS)
def test_a_program_that_keeps_the_rules_survives_crashes(seed: int) -> None:
    rng, is_async = random.Random(seed), seed % 4 > 0
    program = Program(generate(rng, is_async), is_async)
    mesh = Simulation(lambda _: rng.random() < 0.1)

    assert mesh.finish(program.task) is None
    assert mesh.finish(program.task) is None
    program.check()
    assert len({child["path"] for child in mesh.children}) == len(mesh.children)


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("seed", SEEDS[::3])
def test_the_harness_accepts_a_program_that_keeps_the_rules(seed: int) -> None:
    is_async = seed % 4 > 0
    program = Program(generate(random.Random(seed), is_async), is_async)

    assert FakeContext().run(program.task) is None
    program.check()
