"""Generated sagas call a model provider. Each order is paid once and shipped, neither, or reported.

TASKMESH_PROGRAMS sets the number of programs, and TASKMESH_SEED the first seed.
"""

import asyncio
import os
from functools import partial
from random import Random
from typing import Any

import pytest
from lifecycle import Lifecycle
from provider import Provider
from shipping_mesh import ShippingMesh
from simulation import io
from test_generated_workflows import FIRST_SEED

from taskmesh import CurrentTask, NonRetryableError, Step, current_task
from taskmesh.steps.inference.interface import Inference
from taskmesh.steps.run import step_scope
from taskmesh.steps.step_runner import Steps
from taskmesh.steps.workflow.child_stopper import ChildStopper
from taskmesh.steps.workflow.undo_record import UndoRecord
from taskmesh.steps.workflow.workflow_family import WorkflowFamily
from taskmesh.steps.workflow.workflow_steps import WorkflowSteps

PROGRAMS = int(os.environ.get("TASKMESH_PROGRAMS", "60"))
#: These have found defects.
KNOWN_SEEDS = (182, 1213, 1434)
FAULTS = ("kill", "kill", "cancel", "cancel", "outage", "shutdown", "")
MISHAPS = ("declined", "unstorable", "lost response", "down", "", "", "")
MAX_STOPS = 25


class WrongEffects(AssertionError):
    pass


class Saga:
    def __init__(self, seed: int) -> None:
        random = Random(seed)
        self._items = list("abc")[: random.randint(1, 3)]
        self._style = random.choice(["loop", "gather", "group", "pool"])
        self._shipper = random.choice(["step", "plain", "saga"])
        self._months = random.randint(1, 2)
        self._is_nested, self._has_fallback, self._has_keys, self._passes_payment = (
            random.random() < 0.5 for _ in range(4)
        )
        #: Each hits the first call of its action for one item.
        self._mishaps = {one: random.choice(MISHAPS) for one in ("charge", "ship", "refund")}
        self._faults = random.choices(FAULTS, k=random.randint(0, 6))
        self._description = repr(vars(self))
        self._random, self._provider, self._stops = random, Provider(), list[str]()
        self._simulation = simulation = Lifecycle(seed)
        self._mesh = simulation.mesh = ShippingMesh(random, simulation.clock, self._provider)
        self._mesh.failures_left = self._mishaps["ship"] == "declined"
        simulation.faults, simulation.operator = self._faults.copy(), self._operate
        self._ship = simulation.app.task(name=self._shipper)(lambda item, payment: None)

    def check(self) -> None:
        async def orders() -> None:
            items = self._items.copy()

            async def work() -> None:
                while items:
                    await self._order(items.pop(0))

            if self._style == "gather":
                await asyncio.gather(*map(self._order, items))
            elif self._style == "group":
                async with asyncio.TaskGroup() as group:
                    for item in items:
                        group.create_task(self._order(item))
            else:
                await (work() if self._style == "loop" else asyncio.gather(work(), work()))

        self._simulation.run(orders, is_workflow=True)
        actions = ["charge"] * self._months + ["ship"]
        self._expect([f"{action} {item}" for action in actions for item in self._items])
        assert all("unconfirmed-step" in one for one in self._notices()), self._description

    async def _order(self, item: str) -> None:
        ctx, refund = current_task(), partial(self._call, "refund")
        charge = partial(self._call, "charge", item)
        for _ in range(self._months):
            try:
                call = partial(ctx.astep, "card", charge) if self._is_nested else charge
                payment = await ctx.astep(Step(f"charge:{item}", undo=refund), call)
            except Exception:
                if not self._has_fallback:
                    raise
                payment = await ctx.astep(Step(f"invoice:{item}", undo=refund), charge)
            await ctx.asleep(f"month:{item}", 10)
        recall = partial(self._call, "recall")
        if self._shipper == "step":
            await ctx.astep(Step(f"ship:{item}", undo=recall), self._call, "ship", item)
        else:
            ship = self._ship.with_options(undo=recall, key=item if self._has_keys else None)
            await ship.ainvoke(item, payment if self._passes_payment else None)

    async def _call(self, action: str, subject: str) -> Any:
        key = current_task().idempotency_key
        await io(self._random.uniform(0.01, 1))
        is_hit = not self._provider.knows(key) and self._random.random() < 0.7
        mishap = self._mishaps.pop(action, "") if is_hit else ""
        if mishap in ("declined", "down"):
            raise NonRetryableError(mishap) if mishap == "declined" else OSError(mishap)
        id = self._provider.call(action, subject, key)
        await io(self._random.uniform(0.01, 1))
        if mishap == "lost response":
            raise OSError(mishap)
        return object() if mishap == "unstorable" else id

    def _operate(self, status: str, error: Any) -> str:
        """Does what each error asks for, and retries until the task completes."""
        self._stops.append(message := f"{error.name}: {error.message}" if error else status)
        assert len(self._stops) < MAX_STOPS, (self._stops, self._description)
        if "reverse any effect" in message:
            self._reverse_reported(message)
        elif not message.startswith("UndoFailedError"):
            self._expect([], reported=" ".join(self._notices()).replace("invoice", "charge"))
        expected = "cancelled", "declined", "reverse any effect", "UnstorableResultError"
        assert any(one in message for one in expected), (self._stops, self._description)
        return "failed" if "--failed" in message else self._random.choice(["retry", "failed"])

    def _reverse_reported(self, message: str) -> None:
        """Only the effects of the steps and children that the message names."""
        named = [one.parcel for id, one in self._mesh.children.items() if f"child {id}" in message]
        stored = {one.value for one in self._mesh.steps.values() if "/" not in one.name}
        for id, effect in self._provider.effects.copy().items():
            is_named = f"step '{effect.replace(' ', ':')}" in message.replace("invoice", "charge")
            if id in named or (is_named and f'"{id}"' not in stored):
                del self._provider.effects[id]

    def _notices(self) -> list[str]:
        return [name for _, name in self._mesh.steps if name.startswith("taskmesh:notice:")]

    def _expect(self, effects: list[str], reported: str = "") -> None:
        self._simulation.clock.now += 1_000  # A child that was left running finishes.
        self._mesh.advance()
        state = [one for one in self._provider.state if one.replace(" ", ":") not in reported]
        if state != sorted(effects):
            provider = self._provider
            raise WrongEffects(provider.state, provider.history, self._stops, self._description)


@pytest.mark.parametrize("seed", [*KNOWN_SEEDS, *range(FIRST_SEED, FIRST_SEED + PROGRAMS)])
@pytest.mark.parametrize("infers", [True, False])
def test_an_order_is_paid_once_and_shipped(seed: int, infers: bool, monkeypatch: Any) -> None:
    if not infers:
        monkeypatch.setattr("taskmesh.steps.link.Heuristics", Inference)
    Saga(seed).check()


def planted_key(of: Any) -> tuple[Any, ...]:
    return CurrentTask, "idempotency_key", property(lambda task: of(task, step_scope.get().step))


PLANTED = {
    "a key outlasts its undo": planted_key(lambda _, step: step.partition("~")[0]),
    "a key repeats in a loop": planted_key(lambda _, step: step.replace("#2", "")),
    "a key changes in each run": planted_key(lambda task, step: f"{task.fence} {step}"),
    "children keep running": (ChildStopper, "stop_all", lambda _: asyncio.sleep(0, [])),
    "an undone child is kept": (WorkflowFamily, "_is_undone", lambda *_: False),
    "an unstorable result is a failure": (WorkflowSteps, "_commit", Steps._commit),
    "an unknown outcome is ignored": (UndoRecord, "report_unknown", lambda *_: []),
}


@pytest.mark.parametrize("fault", PLANTED)
def test_the_provider_reveals_a_planted_fault(fault: str, monkeypatch: Any) -> None:
    monkeypatch.setattr(*PLANTED[fault])
    with pytest.raises(WrongEffects):
        for seed in range(60):
            Saga(seed).check()
