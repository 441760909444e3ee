"""Generated workflows whose branches share names. Each result carries its item.

TASKMESH_PROGRAMS sets the number of programs, and TASKMESH_SEED the first seed.
"""

import asyncio
import os
import re
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import pytest
from lifecycle import Lifecycle
from simulation import io

from taskmesh import NonRetryableError, Step, current_task

FIRST_SEED = int(os.environ.get("TASKMESH_SEED", "0"))
PROGRAMS = int(os.environ.get("TASKMESH_PROGRAMS", "40"))
OPERATIONS = ("load", "draft", "charge", "charge", "nested", "sleep", "invoke", "submit", "token")
FAULTS = ("kill", "kill", "cancel", "outage", "shutdown", "")


class Opaque:
    """Shows the SDK nothing of its item."""

    def __init__(self, item: str) -> None:
        self._item = item

    def __str__(self) -> str:
        return self._item


class Program:
    """Its state is private, so that it is no part of a call's identity."""

    def __init__(self, seed: int) -> None:
        self._simulation = simulation = Lifecycle(seed)
        self._random = random = Random(seed)
        self._items = list("abcde")[: random.randint(2, 5)]
        self._style = random.choice(["gather", "group", "completed", "pool", "pool", "loop"])
        self._operations = ["load", *random.choices(OPERATIONS, k=random.randint(1, 4))]
        arguments = ["plain", "closure", "timestamp", "random", "opaque"]
        self._arguments = random.choice(arguments[:3] if self._style == "pool" else arguments)
        self._deploy = random.choice(["", "", "", "add", "remove", "patch", "reverse"])
        if self._deploy == "reverse" and self._style in ("loop", "pool"):
            self._deploy = ""
        self._deploy_at, self._extra_at = random.randint(1, 3), random.randint(0, 1)
        self._slots, self._has_timeouts = random.choice([0, 1, 2, 3]), random.random() < 0.2
        self._has_keys, self._has_alert = random.random() < 0.5, random.random() < 0.5
        self._broken = {f"{random.choice(self._items)}{random.randrange(8)}"}
        self._flaky = {f"{random.choice(self._items)}{random.randrange(4)}" for _ in range(2)}
        simulation.faults = random.choices(FAULTS, k=random.randint(0, 4))
        self._description = {k: v for k, v in vars(self).items() if k[1:4] not in ("sim", "ran")}
        self._description["faults"] = simulation.faults.copy()
        simulation.before_run, simulation.operator = self._before_run, self._operate
        self._echo = simulation.app.task(name="echo")(lambda key: None)
        self._charged: set[str] = set()
        self._passed_by_old_code: set[str] = set()
        self._first: dict[str, Any] = {}
        self._problems: list[str] = []
        self._stops: Counter[str] = Counter()

    def check(self) -> None:
        async def workflow() -> None:
            try:
                await self._fan_out()
            except Exception:
                if self._has_alert:
                    await current_task().astep("alert", io, 0.1)
                raise
            await current_task().await_for_children()
            await current_task().asleep("end", 60)

        ending, mesh = self._simulation.run(workflow, is_workflow=True), self._simulation.mesh
        assert (ending, self._problems) == (("completed", None), []), self._description
        assert self._charged == self._keys("charge"), self._description
        assert len(mesh._children) == len(self._keys("invoke") | self._keys("submit"))
        names = {name.partition("~")[0] for _, name in mesh.steps if "/" not in name}
        counts = Counter(name.partition("#")[0] for name in names)
        for name in {*self._operations} - {"invoke", "submit"}:
            assert counts[name] == len(self._keys(name)), (name, self._description)
        notices = [name for name in names if re.search("notice:(shared|path|kept)", name)]
        assert self._deploy or not notices, self._description

    def _keys(self, operation: str) -> set[str]:
        found = [at for at, one in enumerate(self._operations) if one == operation]
        return {f"{item}{at}" for item in self._items for at in found}

    def _before_run(self) -> None:
        is_deployed = len(self._simulation.runs) >= self._deploy_at
        self._is_new = is_deployed and not self._stops["reverted"]
        self._limit = asyncio.Semaphore(self._slots or 100)

    def _operate(self, status: str, error: Any) -> str:
        message = error.message if error else ""
        self._stops[status] += 1
        assert self._stops[status] < 8, (error, self._description)
        if "was interrupted" in message:
            assert "kill" in self._description["faults"], self._description
            self._stops["interrupted"] += 1
        elif "result is needed" in message or "item's ID" in message:
            assert self._deploy in ("add", "reverse"), (message, self._description)
            self._stops["reverted"] ^= 1
        else:
            assert status == "cancelled" or "broken" in message, (error, self._description)
            assert self._stops["interrupted"] or not self._charged, self._description
            self._broken.clear()
        return "failed"

    async def _fan_out(self) -> None:
        items = self._items[::-1] if self._deploy == "reverse" and self._is_new else [*self._items]

        async def work(number: int) -> None:
            while items:
                await self._branch(items.pop(0))

        if self._style == "gather":
            await asyncio.gather(*map(self._branch, items))
        elif self._style == "group":
            async with asyncio.TaskGroup() as group:
                for item in items:
                    group.create_task(self._branch(item))
        elif self._style == "completed":
            for finished in asyncio.as_completed(list(map(self._branch, items))):
                await finished
        else:
            await (work(0) if self._style == "loop" else asyncio.gather(work(0), work(1)))

    async def _branch(self, item: str) -> None:
        for at, operation in enumerate(self._operations):
            await self._operation(operation, f"{item}{at}")
            if at == self._extra_at and self._has_extra_step(item):
                await self._step("extra", f"{item}x")

    def _has_extra_step(self, item: str) -> bool:
        if self._deploy != "patch":
            return self._deploy == ("add" if self._is_new else "remove")
        if not self._is_new:
            self._passed_by_old_code.add(item)
            return False
        is_patched, key = current_task().patched("extra"), f"{item}{self._extra_at + 1}"
        had_passed = f"result {key}" in self._first and f"result {item}x" not in self._first
        must_run = item not in self._passed_by_old_code or f"result {item}x" in self._first
        if had_passed if is_patched else must_run:
            self._problems.append(f"patched is {is_patched} for {item}")
        return is_patched

    async def _operation(self, operation: str, key: str) -> None:
        ctx, echo = current_task(), self._echo
        echo = echo.with_options(key=key) if self._has_keys else echo
        if operation == "sleep":
            started_at = self._first.setdefault(f"sleep {key}", self._simulation.clock.now)
            await ctx.asleep("sleep", 100)
            if self._simulation.clock.now < started_at + 99.9:
                self._problems.append(f"{key} has not slept")
        elif operation == "token":
            async with self._limited():
                self._expect(f"result {key}", await ctx.astep("token", self._random.random))
        elif operation == "invoke":
            self._expect_own(key, (await echo.ainvoke(key))["key"])
        elif operation == "submit":
            await self._simulation.app.asubmit_many([echo.submission(key)])
        elif operation == "nested":
            self._expect_own(key, await ctx.astep("nested", self._outer, key))
        else:
            await self._step(operation, key)

    async def _outer(self, key: str) -> str:
        async def part(side: str) -> None:
            await self._step("load", key + side)
            await self._step("draft", key + side)

        await asyncio.gather(part("l"), part("r"))
        return await self._call("nested", key)

    async def _step(self, name: str, key: str) -> None:
        step = Step(name, undo=self._refund if name == "charge" else None)
        call = {
            "plain": (self._call, name, key),
            "closure": (lambda: self._call(name, key),),
            "timestamp": (self._call, name, key, round(1.8e12 + self._simulation.clock.now * 1e3)),
            "random": (self._call, name, key, f"{self._random.getrandbits(64):x}"),
            "opaque": (self._call, name, Opaque(key)),
        }[self._arguments]
        async with self._limited():
            result = current_task().astep(step, *call)
            self._expect_own(
                key, await (asyncio.wait_for(result, 1e6) if self._has_timeouts else result)
            )

    @asynccontextmanager
    async def _limited(self) -> AsyncIterator[None]:
        """The delay stands for other tasks, which change the order in each run."""
        async with self._limit:
            if self._slots:
                await io(self._random.choice([0, 0.01, 0.5]))
            yield

    async def _call(self, name: str, item: object, _: object = None) -> str:
        await io(self._random.uniform(0.01, 0.3))
        if (key := str(item)) in self._broken:
            raise NonRetryableError("broken")
        if key in self._flaky:
            self._flaky.remove(key)
            raise OSError("flaky")
        if name == "charge":
            self._charged.add(key)
        await io(self._random.uniform(0.01, 0.3))
        return key

    async def _refund(self, key: str) -> None:
        async with self._limited():
            later = [one for one in self._charged if one[0] == key[0] and one > key]
            if later and "kill" not in self._description["faults"] and self._deploy != "add":
                self._problems.append(f"{key} is undone before {later}")
            self._charged.discard(key)

    def _expect_own(self, key: str, result: str) -> None:
        self._first[f"result {key}"] = key
        self._expect(f"result {key}", result)

    def _expect(self, subject: str, value: Any) -> None:
        if self._first.setdefault(subject, value) != value:
            self._problems.append(f"{subject} is {value}")


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + PROGRAMS))
def test_a_workflow_has_the_effects_of_an_uninterrupted_run(seed: int) -> None:
    Program(seed).check()
