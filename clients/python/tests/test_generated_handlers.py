"""Generated handlers must behave as if they had run without interruption.

TASKMESH_PROGRAMS sets the number of programs. A failure names its seed.
"""

import asyncio
import itertools
import os
from collections.abc import Awaitable, Callable
from functools import partial
from random import Random
from typing import Any

from simulation import Simulation
from test_races import with_sleep, with_timeout, with_wait, with_wait_for

from taskmesh import Backoff, Step, current_task
from taskmesh.gen.steps_pb2 import STEP_KIND_EVENT, STEP_KIND_RUN

Code = Callable[[], Awaitable[Any]]
#: The decisions that lead to some code, by name.
Path = dict[str, bool]


class Program:
    """Each step checks that it has not committed before, and that no decision has changed."""

    def __init__(self, seed: int) -> None:
        self.simulation, self._random = Simulation(seed), Random(-seed - 1)
        self._names = map(str, itertools.count())
        self.violations: list[str] = []
        self._acted_on: Path = {}
        self._code = self._sequence(3, {})

    def run(self) -> None:
        async def handler() -> str:
            await self._code()
            await current_task().asleep("end", 600)
            return "done"

        assert self.simulation.run(handler) == "done"

    def _any(self, depth: int, path: Path) -> Code:
        leaves = [self._step, self._sleep, self._event, self._io, self._retried]
        if depth == 0:
            return self._random.choice(leaves)(path)
        nodes = [self._sequence, self._gather, self._timed, self._race, self._caught]
        return self._random.choice(nodes)(depth - 1, path)

    def _follow(self, path: Path) -> None:
        for name, side in path.items():
            if self._acted_on.setdefault(name, side) != side:
                self.violations.append(f"decision {name} has changed")

    async def _latency(self) -> None:
        await asyncio.sleep(self.simulation.random.uniform(0, 0.4))

    def _step(self, path: Path, failure_rate: float = 0, **options: Any) -> Code:
        name = next(self._names)

        async def effect() -> None:
            self._follow(path)
            if (STEP_KIND_RUN, name) in self.simulation.mesh.steps:
                self.violations.append(f"step {name} ran after its commit")
            await self._latency()
            if self.simulation.random.random() < failure_rate:
                raise ConnectionError(name)

        return lambda: current_task().astep(Step(name, **options), effect)

    def _sleep(self, _: Path) -> Code:
        name, seconds = next(self._names), self._random.uniform(2, 100)
        return lambda: current_task().asleep(name, seconds)

    def _event(self, _: Path) -> Code:
        name, seconds = next(self._names), self._random.uniform(2, 100)
        if self._random.random() < 0.5:
            self.simulation.mesh.add(STEP_KIND_EVENT, name, "1")
        return lambda: current_task().await_for_event(name, seconds)

    def _io(self, _: Path) -> Code:
        return self._latency

    def _retried(self, path: Path) -> Code:
        if self._random.random() < 0.5:
            backoff = Backoff(self._random.choice([0.1, 5]), "fixed")
            return self._step(path, 0.4, max_attempts=100, backoff=backoff)
        step = self._step(path, 0.4)

        async def retry() -> None:
            while True:
                try:
                    return await step()
                except ConnectionError:
                    await asyncio.sleep(0.2)

        return retry

    def _sequence(self, depth: int, path: Path) -> Code:
        parts = [self._any(self._random.randint(0, depth), path) for _ in range(3)]

        async def run() -> None:
            for part in parts:
                await part()

        return run

    def _gather(self, depth: int, path: Path) -> Code:
        parts, slots = [self._any(depth, path) for _ in range(3)], self._random.randint(1, 3)

        async def run() -> None:
            semaphore = asyncio.Semaphore(slots)

            async def limited(part: Code) -> None:
                async with semaphore:
                    await part()

            await asyncio.gather(*map(limited, parts))

        return run

    def _decision(self, depth: int, path: Path, decide: Code) -> Code:
        name = next(self._names)
        sides = {
            side: [self._step(path | {name: side}), self._any(depth, path | {name: side})]
            for side in (False, True)
        }

        async def run() -> None:
            for part in sides[await decide()]:
                await part()

        return run

    def _contender(self, path: Path) -> Code:
        return self._random.choice(
            [self._step, self._step, self._sleep, self._event, self._retried]
        )(path)

    def _timed(self, depth: int, path: Path) -> Code:
        in_time = self._random.choice([with_wait_for, with_timeout, with_wait, with_sleep])
        seconds = self._random.choice([self._random.uniform(0.05, 0.4), 50])
        contender = self._contender(path)
        if self._random.random() < 0.2:
            name = next(self._names)

            def contender() -> Any:
                return current_task().await_for_event(name)

        return self._decision(depth, path, lambda: in_time(contender(), seconds))

    def _race(self, depth: int, path: Path) -> Code:
        contenders = [self._contender(path), self._contender(path)]

        async def decide() -> bool:
            tasks = [asyncio.create_task(one()) for one in contenders]
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            return tasks[0] in done

        return self._decision(depth, path, decide)

    def _caught(self, depth: int, path: Path) -> Code:
        async def decide(step: Code, cleanup: Code) -> bool:
            try:
                await step()
            except (ConnectionError, TimeoutError):
                return False
            finally:
                await cleanup()
            return True

        step = self._step(path, 0.5, timeout=self._random.choice([None, 0.2]))
        return self._decision(depth, path, partial(decide, step, self._step(path)))


def test_suspension_and_replay_are_invisible() -> None:
    failures = {}
    for seed in range(int(os.environ.get("TASKMESH_PROGRAMS", "50"))):
        program = Program(seed)
        try:
            program.run()
        except AssertionError as error:
            program.violations.append(str(error)[-300:])
        if program.violations:
            failures[seed] = program.violations[0]
    assert not failures, "\n".join(f"seed {seed}: {text}" for seed, text in failures.items())
