"""Generated blocking workflows whose threads share names. They run in real time.

TASKMESH_PROGRAMS sets the number of programs, and TASKMESH_SEED the first seed.
"""

import os
import queue
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed, wait
from contextlib import suppress
from contextvars import copy_context
from random import Random
from typing import Any

import pytest
from test_generated_workflows import FIRST_SEED, OPERATIONS

from taskmesh import App, NonRetryableError, Step, current_task
from taskmesh.fake_context import MemoryMesh
from taskmesh.testing import FakeContext

PROGRAMS = int(os.environ.get("TASKMESH_PROGRAMS", "4"))
#: These have found defects.
KNOWN_SEEDS = (77, 79, 283, 318)
MAX_RUNS = 150
SHARED = ThreadPoolExecutor(3)


class EchoMesh(MemoryMesh):
    """Each child returns its data."""

    async def submit(self, task: Any) -> Any:
        response = await super().submit(task)
        self._children[task.id].result = task.data
        return response


class Program:
    """Its state is private, so that it is no part of a call's identity."""

    def __init__(self, seed: int) -> None:
        random = Random(seed)
        self._items = list("abcde")[: random.randint(2, 5)]
        self._style = random.choice(["map", "completed", "shared", "queue", "threads", "loop"])
        self._operations = [
            "load",
            *random.choices((*OPERATIONS, "result"), k=random.randint(1, 4)),
        ]
        self._arguments = random.choice(["plain", "closure", "timestamp", "random"])
        self._deploy = random.choice(["", "", "add", "remove"])
        self._threads, self._slots = random.randint(1, 3), random.choice([1, 2, 100])
        self._has_keys, self._ending = random.random() < 0.5, random.choice(["", "retry", "fail"])
        self._broken = {f"{random.choice(self._items)}{random.randrange(8)}"}
        self._flaky = {f"{random.choice(self._items)}{random.randrange(4)}" for _ in range(2)}
        self._drains_at = random.randrange(20)
        self._description = repr(vars(self))
        self._random, self._app, self._limit = random, App(), threading.Semaphore(self._slots)
        self._echo = self._app.task(name="echo")(lambda key: None)
        self._effects: Counter[str] = Counter()
        self._first: dict[str, Any] = {}
        self._problems: list[str] = []

    def check(self) -> None:
        context, task = FakeContext(), self._app.workflow(lambda: self._workflow())
        context._mesh = mesh = EchoMesh([], [])
        for _ in range(8):
            try:
                children = context.run(task)
                break
            except ConnectionError:
                context._assigned.attempt += 1
            except NonRetryableError as error:
                assert str(error) == "broken", self._description
                assert not any(map(self._effects.get, self._keys("charge"))), self._description
                self._broken.clear()
                mesh.mark("taskmesh:rerun:", context._assigned.fence)
        assert not self._problems, self._description
        assert children == len(self._keys("invoke", "submit", "result")), self._description
        assert self._effects.keys() >= self._keys("load", "draft", "charge", "nested")
        notices = [
            one
            for one in context.notices
            if one[0] in ("shared-name", "path-changed", "kept-result")
        ]
        assert set(self._effects.values()) == {1}, (self._effects, self._description)
        assert self._deploy or not notices, (notices, self._description)

    def _keys(self, *operations: str) -> set[str]:
        found = [at for at, one in enumerate(self._operations) if one in operations]
        return {f"{item}{at}" for item in self._items for at in found}

    def _workflow(self) -> int:
        if current_task().fence > MAX_RUNS:
            pytest.fail(f"the task does not finish: {self._description}")
        self._context = copy_context()
        self._fan_out()
        total = current_task().wait_for_children().total
        ending, self._ending = self._ending, ""
        if ending:
            raise ConnectionError if ending == "retry" else NonRetryableError("broken")
        current_task().sleep("end", 60)
        return total

    def _fan_out(self) -> None:
        items, errors = queue.SimpleQueue(), []
        list(map(items.put, self._items))

        def work() -> None:
            with suppress(queue.Empty):
                while True:
                    self._branch(items.get_nowait())

        def guarded(item: str) -> None:
            try:
                self._branch(item)
            except BaseException as error:
                errors.append(error)

        with ThreadPoolExecutor(self._threads) as pool:
            if self._style == "map":
                list(pool.map(self._branch, self._items))
            elif self._style == "completed":
                for job in as_completed([pool.submit(self._branch, one) for one in self._items]):
                    job.result()
            elif self._style == "shared":
                wait([SHARED.submit(guarded, one) for one in self._items])
            elif self._style == "queue":
                [job.result() for job in [pool.submit(work) for _ in range(self._threads)]]
            elif self._style == "threads":
                threads = [threading.Thread(target=guarded, args=[one]) for one in self._items]
                [thread.start() for thread in threads]
                [thread.join() for thread in threads]
            else:
                work()
        if errors:
            raise errors[0]

    def _branch(self, item: str) -> None:
        self._context.copy().run(self._process, item)

    def _process(self, item: str) -> None:
        for at, operation in enumerate(self._operations):
            time.sleep(self._random.choice([0, 0, 0.002]))
            self._operation(operation, f"{item}{at}")
            if at == 0 and self._deploy == ("add" if current_task().fence > 1 else "remove"):
                current_task().step("extra", self._call, f"{item}x")

    def _operation(self, operation: str, key: str) -> None:
        ctx = current_task()
        echo = self._echo.with_options(key=key) if self._has_keys else self._echo
        result: Any = key
        if operation == "sleep":
            ctx.sleep("sleep", 100)
        elif operation == "token":
            token = ctx.step("token", self._random.random)
            result = key if self._first.setdefault(key, token) == token else "another token"
        elif operation == "invoke":
            result = echo.invoke(key)["key"]
        elif operation == "result":
            result = echo.submit(key).result()["key"]
        elif operation == "submit":
            self._app.submit_many([echo.submission(key)])
        elif operation == "nested":
            result = ctx.step("nested", self._step, "load", key)
        else:
            result = self._step(operation, key)
        if result != key:
            self._problems.append(f"{key} has received {result}")

    def _step(self, name: str, key: str) -> str:
        call = {
            "plain": (self._call, key),
            "closure": (lambda: self._call(key),),
            "timestamp": (self._call, key, time.time()),
            "random": (self._call, key, uuid.uuid4()),
        }[self._arguments]
        step = Step(name, undo=self._refund if name == "charge" else None)
        with self._limit:
            return current_task().step(step, *call)

    def _call(self, key: str, _: object = None) -> str:
        time.sleep(self._random.uniform(0, 0.003))
        if key in self._broken:
            raise NonRetryableError("broken")
        if key in self._flaky:
            self._flaky.remove(key)
            raise OSError("flaky")
        self._effects[key] += 1
        if (count := self._drains_at) and len(self._effects) >= count:
            self._drains_at, current_task().is_draining = 0, lambda: True
        return key

    def _refund(self, key: str) -> None:
        with self._limit:
            self._effects[key] -= 1


@pytest.mark.filterwarnings("ignore:unsafe-replay")
@pytest.mark.parametrize("seed", [*KNOWN_SEEDS, *range(FIRST_SEED, FIRST_SEED + PROGRAMS)])
def test_threads_have_the_effects_of_an_uninterrupted_run(seed: int, monkeypatch: Any) -> None:
    for module in ("suspender", "workflow.rollback"):
        monkeypatch.setattr(f"taskmesh.steps.{module}.GRACE_SECONDS", 0.01)
    monkeypatch.setattr("taskmesh.steps.suspender.REVISIT_SECONDS", 1000)
    monkeypatch.setattr("taskmesh.steps.suspender.POLL_SECONDS", 0.005)
    monkeypatch.setattr("taskmesh.steps.workflow.rollback.STALL_SECONDS", 0.05)
    Program(seed).check()
