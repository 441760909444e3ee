"""The Python counterpart of histories.mjs. BUILD names the build that runs it."""

import asyncio
import json
import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import taskmesh
from taskmesh import App, CurrentTask, Step, current_task

DAY_S = 86_400
BUILD = os.environ["BUILD"]
EFFECTS = Path("effects.jsonl")
#: The releases before stopped tasks accept only a function.
NO_UNDO: dict[str, Any] = {"undo": "none"} if hasattr(taskmesh, "TaskStoppedError") else {}

app = App()


def log_effect(name: str) -> int:
    """Returns how often the task has had it before."""
    ctx = current_task()
    count = EFFECTS.read_text().count(json.dumps([ctx.id, name])[:-1])
    with EFFECTS.open("a") as file:
        file.write(json.dumps([ctx.id, name, BUILD, getattr(ctx, "idempotency_key", "")]) + "\n")
    return count


def effect(name: str, *plan: str) -> Callable[..., Awaitable[str]]:
    """:param plan: what its first calls do"""

    async def run(*_: object) -> str:
        count = log_effect(name)
        if plan[count : count + 1] == ("fail",):
            raise RuntimeError(f"{name} failed")
        if plan[count : count + 1] == ("hang",):
            await asyncio.sleep(DAY_S)
        return BUILD

    return run


@app.task(name="python_child", max_attempts=1)
async def child(data: str) -> str:
    if data == "fail":
        raise RuntimeError("failed")
    return BUILD


async def charge(ctx: CurrentTask, *plan: str, refunds: tuple[str, ...] = ()) -> str:
    return await ctx.astep(Step("charge", undo=effect("refund", *refunds)), effect("charge", *plan))


async def ship(ctx: CurrentTask, *plan: str) -> str:
    return await ctx.astep(Step("ship", **NO_UNDO), effect("ship", *plan))


async def interrupted_step(ctx: CurrentTask) -> object:
    return await charge(ctx, "hang")


async def interrupted_nested_step(ctx: CurrentTask) -> object:
    async def outer() -> list[str]:
        return [
            await ctx.astep("first", effect("first")),
            await ctx.astep("second", effect("second", "hang")),
        ]

    return await ctx.astep("outer", outer)


async def cancelled_in_step(ctx: CurrentTask) -> object:
    return await charge(ctx, "hang")


async def interrupted_undo(ctx: CurrentTask) -> object:
    await ctx.astep(Step("reserve", undo=effect("release", "hang")), effect("reserve"))
    return [await charge(ctx), await ship(ctx, "fail")]


async def failed_undo(ctx: CurrentTask) -> object:
    return [await charge(ctx, refunds=("fail",)), await ship(ctx, "fail")]


async def rolled_back(ctx: CurrentTask) -> object:
    return [await charge(ctx), await ship(ctx, "fail")]


async def second_generation(ctx: CurrentTask) -> object:
    return [await charge(ctx, "ok", "hang"), await ship(ctx, "fail")]


async def second_rollback(ctx: CurrentTask) -> object:
    return [await charge(ctx, refunds=("ok", "hang")), await ship(ctx, "fail", "fail")]


async def from_step(ctx: CurrentTask) -> object:
    return [
        await ctx.astep("load", effect("load")),
        await ctx.astep("charge", effect("charge", "ok", "hang")),
        await ctx.astep("ship", effect("ship", "fail")),
    ]


async def dead_step(ctx: CurrentTask) -> object:
    step = Step("ship", max_attempts=2, backoff=taskmesh.Backoff(0.001))
    return [
        await ctx.astep("load", effect("load")),
        await ctx.astep(step, effect("ship", "fail", "fail", "fail")),
    ]


async def cancelled_after_waits(ctx: CurrentTask) -> object:
    await ctx.await_for_event("early")
    await ctx.asleep("pause", 0.01)
    await charge(ctx)
    return await ctx.astep(Step("notify", **NO_UNDO), effect("notify"))


async def cancelled_invoke(ctx: CurrentTask) -> object:
    await charge(ctx)
    return await child.with_options(queue="paused", **NO_UNDO).ainvoke("ok")


async def failed_invoke(ctx: CurrentTask) -> object:
    try:
        return await child.ainvoke("fail")
    except taskmesh.ChildFailedError as error:
        return [error.status, await ctx.astep("apologize", effect("apologize"))]


async def replaced_child(ctx: CurrentTask) -> object:
    return [await child.with_options(undo=effect("unbook")).ainvoke("ok"), await ship(ctx, "fail")]


async def failed_children(ctx: CurrentTask) -> object:
    for data in ["ok", "fail"]:
        await child.asubmit(data)
    children = await ctx.await_for_children()
    await ctx.astep("report", effect("report"))
    return [children.dead, [one.status async for one in children.results()]]


async def patches(ctx: CurrentTask) -> object:
    decisions = [ctx.patched("old"), BUILD == "current" and ctx.patched("new")]
    await ctx.astep("load", effect("load"))
    return decisions


async def message_loop(ctx: CurrentTask) -> object:
    received = []
    for idle_s in [0.1, DAY_S, DAY_S]:
        try:
            received.append(await asyncio.wait_for(ctx.await_for_event("message"), idle_s))
        except TimeoutError:
            received.append("idle")
        await ctx.astep("handle", effect("handle"))
    return received


@app.workflow(name="python_history", max_attempts=1)
async def handle(name: str) -> object:
    ctx = current_task()
    outcome = await globals()[name](ctx)
    await ctx.await_for_event("upgraded")
    return outcome
