"""The Python counterpart of handlers.mjs. BUILD names the build that runs it."""

import asyncio
import os
import time
from datetime import timedelta
from typing import Any

import taskmesh
from taskmesh import App, CurrentTask, current_task

DAY_S = 86_400
#: See BACKOFF_MS in handlers.mjs.
BACKOFF_S = 110
BUILD = os.environ["BUILD"]

app = App()


class DeclinedError(Exception):
    pass


async def work() -> str:
    return BUILD


async def charge() -> str:
    """Succeeds on this build, so that running it again changes the result."""
    if BUILD == "released":
        raise DeclinedError("declined")
    return BUILD


@app.task
def child(item: str) -> str:
    return item


async def child_after_error(ctx: CurrentTask) -> object:
    try:
        return await ctx.astep("card", charge)
    except DeclinedError as error:
        await child.asubmit("reminder")
        return str(error)


async def fallback_step(ctx: CurrentTask) -> object:
    try:
        return await ctx.astep("card", charge)
    except DeclinedError as error:
        return [str(error), await ctx.astep("invoice", work)]


async def refund(*_: object) -> None:
    pass


async def open_invoke(ctx: CurrentTask) -> object:
    charged = await ctx.astep(taskmesh.Step("charge", undo=refund), work)
    await child.with_options(queue="paused").ainvoke("parcel")
    return [charged, await ctx.astep("notify", work)]


async def rolls_back(ctx: CurrentTask) -> object:
    await ctx.astep(taskmesh.Step("charge", undo=refund), work)
    await ctx.await_for_event("upgraded")
    raise DeclinedError("out of stock")


async def rolls_back_past_step(ctx: CurrentTask) -> object:
    await ctx.astep(taskmesh.Step("charge", undo=refund), work)
    await ctx.astep(taskmesh.Step("receipt", undo="none"), work)
    await ctx.await_for_event("upgraded")
    raise DeclinedError("out of stock")


async def final_step(ctx: CurrentTask) -> object:
    return [
        await ctx.astep(taskmesh.Step("charge", undo=refund), work),
        await ctx.astep(taskmesh.Step("ship", final=True), work),
    ]


async def clock(ctx: CurrentTask) -> object:
    now = await ctx.anow()
    await ctx.asleep_until("soon", now + timedelta(milliseconds=10))
    return now.isoformat() == await ctx.astep("first reading", now.isoformat)


async def patch(ctx: CurrentTask) -> object:
    return await ctx.astep("new name" if ctx.patched("renamed") else "old name", work)


async def step_backoff(ctx: CurrentTask) -> object:
    step = taskmesh.Step("card", max_attempts=2, backoff=taskmesh.Backoff(BACKOFF_S, "fixed"))
    return await ctx.astep(step, charge)


async def open_list(ctx: CurrentTask) -> object:
    async def send(item: str) -> str:
        packed = await ctx.astep("pack", work)
        await child.with_options(queue="paused").ainvoke(item)
        return f"{item} {packed} {await ctx.astep('notify', work)}"

    return await ctx.aeach("parcels", ["a", "b", "c"], send, key=str, concurrency=2)


async def retry_helper(ctx: CurrentTask) -> object:
    failures = 0
    while True:
        try:
            return [failures, await ctx.astep("card", charge if failures < 2 else work)]
        except DeclinedError:
            await ctx.asleep(f"backoff {failures}", 0.01)
            failures += 1


async def timer_wins(ctx: CurrentTask) -> object:
    finished = asyncio.Event()
    slow = asyncio.ensure_future(ctx.astep("slow", finished.wait))
    done, _ = await asyncio.wait([slow], timeout=0.2)
    winner = "step" if done else "timer"
    following = await ctx.astep(f"after {winner}", work)
    finished.set()
    await slow
    return [winner, following]


async def race(ctx: CurrentTask, event_name: str, sleep_s: float) -> object:
    event = asyncio.ensure_future(ctx.await_for_event(event_name))
    sleep = asyncio.ensure_future(ctx.asleep("limit", sleep_s))
    done, pending = await asyncio.wait([event, sleep], return_when=asyncio.FIRST_COMPLETED)
    for loser in pending:
        loser.cancel()
    winner = "event" if event in done else "sleep"
    return [winner, await ctx.astep(f"after {winner}", work)]


async def sleep_wins(ctx: CurrentTask) -> object:
    return await race(ctx, "late", 0.01)


async def event_wins(ctx: CurrentTask) -> object:
    return await race(ctx, "early", DAY_S)


async def open_race(ctx: CurrentTask) -> object:
    return await race(ctx, "late", DAY_S)


async def pipelines(ctx: CurrentTask) -> object:
    async def pipeline(ms: int) -> str:
        fetched = await ctx.astep(f"fetch {ms}", asyncio.sleep, ms / 1000, ms)
        return f"{fetched} {await ctx.astep(f'store {ms}', work)}"

    return await asyncio.gather(*map(pipeline, [60, 0, 30]))


async def timestamped_children(ctx: CurrentTask) -> object:
    # Python identifies a child by its arguments, so it must read the clock in a step.
    async def submit_all() -> str:
        for item in [1, 2, 3]:
            await child.asubmit(f"{item} at {time.time()}")
        return BUILD

    return await ctx.astep("submit", submit_all)


async def finished_children(ctx: CurrentTask) -> object:
    counts = []
    for batch in [["a", "b"], ["c"]]:
        await asyncio.gather(*map(child.asubmit, batch))
        counts.append((await ctx.await_for_children()).completed)
    return counts


async def unfinished_children(ctx: CurrentTask) -> object:
    for item in ["same", "same"]:
        await child.with_options(queue="paused").asubmit(item)
    return (await ctx.await_for_children()).completed


async def handle(name: str) -> dict[str, Any]:
    ctx = current_task()
    outcome = await globals()[name](ctx)
    await ctx.await_for_event("upgraded")
    return {"outcome": outcome, "last": await ctx.astep("last", work)}


app.task(name="python")(handle)
if hasattr(app, "workflow"):
    app.workflow(name="python_declared")(handle)
