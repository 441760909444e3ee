"""Generated handlers must behave as if they had run without interruption.

TASKMESH_PROGRAMS sets the number of programs, and TASKMESH_SEED the first seed.
"""

import asyncio
import functools
import itertools
import json
import os
import types
from collections import Counter
from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from random import Random
from typing import Any

from simulation import Retry, Simulation, io
from test_races import with_sleep, with_timeout, with_wait, with_wait_for

from taskmesh import Backoff, Step, current_task
from taskmesh.gen.steps_pb2 import STEP_KIND_RUN

Code = Callable[[], Awaitable[Any]]
#: The decisions that lead to some code, by name.
Path = dict[str, bool]


class Opaque:
    """Hides a coroutine's frames, as a compiled or instrumented wrapper does."""

    def __init__(self, code: Code) -> None:
        self._coroutine: Any = code()

    def __await__(self) -> Any:
        return self

    def __next__(self) -> Any:
        return self._coroutine.send(None)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)


class Program:
    """The task must finish, no step may run after its commit, and no decision may change."""

    def __init__(self, seed: int) -> None:
        self.simulation, self._random = Simulation(seed), Random(-seed - 1)
        self._names = map(str, itertools.count())
        self.violations: list[str] = []
        self._decisions: Path = {}
        self._children: Counter[str] = Counter()
        parts = [self._sequence(3, {})]
        if self._random.random() < 0.3:
            parts.insert(self._random.randint(0, 1), self._settled())
        self._parts = parts

    def run(self) -> None:
        async def handler() -> str:
            for part in self._parts:
                await part()
            await current_task().asleep("end", 600)
            return "done"

        assert self.simulation.run(handler) == "done"
        assert max(self._children.values(), default=1) == 1, "a child was submitted twice"

    def _any(self, depth: int, path: Path) -> Code:
        if depth == 0:
            leaves = [self._step, self._sleep, self._event, self._io, self._timer, self._retried]
            return self._random.choice([*leaves, self._child, self._flaky])(path)
        nodes = [self._sequence, self._all, self._timed, self._race, self._caught, self._wrapped]
        nodes += [self._persistent]
        return self._random.choice(nodes)(depth - 1, path)

    def _check_path(self, path: Path) -> None:
        for name, branch in path.items():
            if self._decisions.setdefault(name, branch) != branch:
                self.violations.append(f"decision {name} has changed")

    async def _latency(self) -> None:
        await io(self.simulation.random.uniform(0, 0.4))

    def _step(self, path: Path, failure_rate: float = 0, **options: Any) -> Code:
        name, is_slow = next(self._names), not failure_rate and self._random.random() < 0.1

        async def effect() -> None:
            self._check_path(path)
            if (STEP_KIND_RUN, name) in self.simulation.mesh.steps:
                self.violations.append(f"step {name} ran after its commit")
            await (io(4) if is_slow else self._latency())
            if self.simulation.random.random() < failure_rate:
                raise ConnectionError(name)

        return lambda: current_task().astep(Step(name, **options), effect)

    def _sleep(self, _: Path) -> Code:
        name, seconds = next(self._names), self._random.choice([0.2, 2, 30, 100])
        return lambda: current_task().asleep(name, seconds)

    def _event(self, _: Path) -> Code:
        name, seconds = next(self._names), self._random.uniform(2, 100)
        if self._random.random() < 0.6:
            self.simulation.mesh.arrivals[name] = self._random.choice([0, 1, 5, 60, 200])
        return lambda: current_task().await_for_event(name, seconds)

    def _never(self, _: Path) -> Code:
        name = next(self._names)
        return lambda: current_task().await_for_event(name)

    def _io(self, _: Path) -> Code:
        return functools.partial(io, 7) if self._random.random() < 0.05 else self._latency

    def _timer(self, _: Path) -> Code:
        return functools.partial(asyncio.sleep, self._random.choice([0.1, 0.3, 2]))

    def _child(self, path: Path) -> Code:
        name, waits = next(self._names), self._random.random() < 0.7

        async def run() -> None:
            handle = await self.simulation.app.asubmit("child", name)
            self._children[name] += handle.created
            self._check_path(path)
            if waits:
                await current_task().await_for_children()

        return run

    def _retried(self, path: Path) -> Code:
        delay = self._random.choice([0.2, 2])
        if self._random.random() < 0.5:
            return self._step(path, 0.4, max_attempts=100, backoff=Backoff(delay, "fixed"))
        step = self._step(path, 0.4)

        async def retry() -> None:
            while True:
                try:
                    return await step()
                except ConnectionError:
                    await asyncio.sleep(delay * self.simulation.random.uniform(1, 1.5))

        return retry

    def _flaky(self, path: Path) -> Code:
        """Fails the attempt, so that the next one must run the step again."""
        step = self._step(path, 0.3, timeout=self._random.choice([None, 30]))

        async def run() -> None:
            try:
                await step()
            except ConnectionError as error:
                raise Retry from error

        return run

    def _settled(self) -> Code:
        """Like `_flaky`, but only the next replay shows that the siblings' calls ignored the error."""
        parts = [self._step({}, 0.5), self._step({}, 0.3), self._sequence(1, {})]

        async def run() -> None:
            results = await asyncio.gather(*(one() for one in parts), return_exceptions=True)
            if isinstance(results[-1], Exception):
                raise results[-1]
            if any(results):
                raise Retry

        return run

    def _sequence(self, depth: int, path: Path, length: int = 3) -> Code:
        parts = [self._any(self._random.randint(0, depth), path) for _ in range(length)]

        async def run() -> None:
            for part in parts:
                await part()

        return run

    def _all(self, depth: int, path: Path) -> Code:
        parts, slots = [self._any(depth, path) for _ in range(3)], self._random.randint(1, 3)
        join, reads_first = (
            self._random.choice(["gather", "settled", "group"]),
            self._random.random(),
        )

        async def run() -> None:
            semaphore = asyncio.Semaphore(slots)

            async def limited(part: Code) -> None:
                if reads_first < 0.2:
                    await self._latency()
                async with semaphore:
                    await part()

            if join == "group":
                async with asyncio.TaskGroup() as group:
                    for part in parts:
                        group.create_task(limited(part))
                return
            results = await asyncio.gather(*map(limited, parts), return_exceptions=join != "gather")
            if errors := [one for one in results if isinstance(one, Exception)]:
                raise ExceptionGroup("settled", errors)

        return run

    def _wrapped(self, depth: int, path: Path) -> Code:
        code = self._any(depth, path)

        async def in_task() -> None:
            await asyncio.create_task(plain())

        async def plain() -> None:
            await code()

        async def opaque() -> None:
            await Opaque(plain)

        @types.coroutine
        def generator() -> Generator[Any, None, None]:
            yield from plain().__await__()

        async def decorated() -> None:
            await generator()

        return self._random.choice([plain, in_task, opaque, decorated])

    def _decision(self, depth: int, path: Path, decide: Code) -> Code:
        name = next(self._names)
        branches = {
            branch: [self._step(path | {name: branch}), self._any(depth, path | {name: branch})]
            for branch in (False, True)
        }

        async def run() -> None:
            for part in branches[await decide()]:
                await part()

        return run

    def _contender(self, path: Path, may_hang: bool) -> Code:
        kinds = [self._step, self._step, self._sleep, self._event, self._retried]
        kinds += [self._never] * (2 if may_hang else 0)
        parts = [self._random.choice(kinds)(path) for _ in range(self._random.choice([1, 1, 2]))]

        async def run() -> None:
            for part in parts:
                await part()

        return self._random.choice([run, parts[0]])

    def _timed(self, depth: int, path: Path) -> Code:
        time_limit = self._random.choice([with_wait_for, with_timeout, with_wait, with_sleep])
        seconds = self._random.choice([self._random.uniform(0.05, 0.4), 2, 50])
        contender = self._contender(path, may_hang=True)
        return self._decision(depth, path, lambda: time_limit(contender(), seconds))

    def _race(self, depth: int, path: Path) -> Code:
        contenders = [self._contender(path, may_hang) for may_hang in (True, False)]
        cancels = self._random.random() < 0.5

        async def decide() -> bool:
            tasks = [asyncio.create_task(one()) for one in contenders]
            done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in pending if cancels else ():
                task.cancel()
            return tasks[0] in done

        return self._decision(depth, path, decide)

    def _persistent(self, depth: int, path: Path) -> Code:
        """Retries a step more often once it has given up, as after a deploy."""
        name, is_declared = next(self._names), self._random.random() < 0.5
        has_given_up = False

        async def effect() -> None:
            self._check_path(path)
            if has_given_up:
                self.violations.append(f"step {name} ran after its fallback")
            await self._latency()
            raise ConnectionError(name)

        async def fallback() -> None:
            nonlocal has_given_up
            has_given_up = True
            await self._latency()

        rest = self._any(depth, path)

        async def run() -> None:
            attempts = 4 if has_given_up else 2
            step = Step(name, max_attempts=attempts if is_declared else None)
            for _ in range(1 if is_declared else attempts):
                with suppress(ConnectionError):
                    await current_task().astep(step, effect)
            await current_task().astep(f"{name} fallback", fallback)
            await rest()

        return run

    def _caught(self, depth: int, path: Path) -> Code:
        step = self._step(path, 0.5, timeout=self._random.choice([None, 0.2]))
        cleanup = self._step(path) if self._random.random() < 0.5 else self._timer(path)
        has_task = self._random.random() < 0.3

        async def decide() -> bool:
            try:
                await (asyncio.create_task(step()) if has_task else step())
            except (ConnectionError, TimeoutError):
                return False
            finally:
                await cleanup()
            return True

        return self._decision(depth, path, decide)


class ChangingProgram:
    """An ordinary handler on busy workers. Its code and its database change between runs."""

    def __init__(self, seed: int) -> None:
        self.simulation, self._random = Simulation(seed), Random(-seed - 1)
        self.simulation.has_busy_workers = True
        self.violations: list[str] = []
        self._done: set[str] = set()
        self._asked: set[str] = set()
        self._winners: dict[str, bool] = {}
        self._losing_stages: dict[int, set[Any]] = {}
        self._stages, self._items = ["fetch", "store"], [0, 1, 2]
        self._names = itertools.count(3)

    def run(self) -> None:
        simulation, choice = self.simulation, self._random.choice
        work, is_parallel = choice([self._pipeline, self._limited, self._race]), choice([0, 1])
        guard = choice([None, "item", "return"])

        async def process(item: int) -> None:
            if guard == "item":
                await io(self._random.uniform(0, 0.1))
                if f"item {item}" in self._done and choice([0, 1]):
                    return
            await work(item)
            self._done.add(f"item {item}")

        async def handler() -> None:
            self._deploy()
            if is_parallel:
                await asyncio.gather(*map(process, self._items))
            for item in () if is_parallel else self._items:
                await process(item)
                if guard == "return" and len(simulation.runs) > 1:
                    return
            for day in range(2):
                await current_task().asleep(f"day {day}", 600)

        simulation.run(handler)
        assert simulation.clock.idle_seconds < 0.1, "the replay waited for nothing"
        assert len(simulation.runs) <= 3 + simulation.max_faults, "a replay was repeated"
        steps = list(simulation.mesh.steps.values())
        markers = ["[]"] + [one.value for one in steps if one.name.startswith("taskmesh:unused:")]
        unused = {steps[position].name for position in json.loads(markers[-1])}
        assert unused & self._done == {one.name for one in steps} & self._done - self._asked

    def _deploy(self) -> None:
        self._asked.clear()
        for values in (self._stages, self._items):
            change = self._random.choice(["add", "rename", "remove", "reorder", None])
            at = self._random.randrange(len(values))
            if change == "reorder":
                self._random.shuffle(values)
            elif change == "remove" and len(values) > 1:
                del values[at]
            elif change:
                values[at : at + (change == "rename")] = [next(self._names)]

    async def _step(self, name: str, seconds: float = 0.1, check: Any = bool) -> None:
        async def effect() -> None:
            check()
            if (STEP_KIND_RUN, name) in self.simulation.mesh.steps:
                self.violations.append(f"step {name} ran after its commit")
            await io(seconds * self._random.uniform(1, 2))
            self._done.add(name)

        self._asked.add(name)
        await current_task().astep(name, effect)

    async def _pipeline(self, item: int) -> None:
        for stage in self._stages:
            await self._step(f"{stage} {item}")

    async def _decide(self, item: int, winner: bool) -> None:
        def check() -> None:
            if self._winners.setdefault(str(item), winner) != winner:
                self.violations.append(f"race {item} has another winner")

        await self._step(f"{winner} {item}", check=check)

    async def _limited(self, item: int) -> None:
        limit = self._random.uniform(0.1, 0.2) if item % 2 else self._random.uniform(100, 200)
        time_limit = with_wait_for if item % 3 else with_timeout
        has_won = await time_limit(self._step(f"check {item}"), limit)
        assert has_won or item % 2, "a timer was taken for that of another item"
        await self._decide(item, has_won)

    async def _race(self, item: int) -> None:
        """The event arrives during the first sleep, after the first items have won."""
        self.simulation.mesh.arrivals[name := f"cancel {item}"] = 400
        calls = [self._pipeline(item), current_task().await_for_event(name)]
        tasks = list(map(asyncio.create_task, calls))
        done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in pending:
            task.cancel()
        if tasks[0] not in done:
            self._losing_stages.setdefault(item, set(self._stages))
        elif self._losing_stages.get(item, set()) - set(self._stages):
            return  # Without its later steps, the loser finishes first in the recorded order.
        await self._decide(item, tasks[0] in done)


def test_suspension_and_replay_are_invisible() -> None:
    failures, first = {}, int(os.environ.get("TASKMESH_SEED", "0"))
    for seed in range(first, first + int(os.environ.get("TASKMESH_PROGRAMS", "80"))):
        program = ChangingProgram(seed) if seed % 2 else Program(seed)
        try:
            program.run()
        except AssertionError as error:
            program.violations.append(str(error)[-300:])
        if program.violations:
            failures[seed] = program.violations[0]
    assert not failures, "\n".join(f"seed {seed}: {text}" for seed, text in failures.items())
