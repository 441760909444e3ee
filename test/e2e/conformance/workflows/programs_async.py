"""The programs of the workflow table in asyncio Python. See programs.mjs."""

import asyncio
import json
import sys
import time
from pathlib import Path

from taskmesh import App, Step, Worker, current_task

NODES, PORT, SDK, RELEASE = sys.argv[1:]
app = App(NODES)


async def call(run: str, action: str) -> str:
    """Calls the test's services. See deployment.ts."""
    reader, writer = await asyncio.open_connection("127.0.0.1", int(PORT))
    writer.write(json.dumps([run, current_task().id, action]).encode() + b"\n")
    response = json.loads(await reader.read())
    writer.close()
    if "error" in response:
        raise ConnectionError(response["error"])
    return str(response["value"])


@app.task(name=f"{SDK}.mail")
async def mail(run: str, row: str, at: float = 0) -> None:
    await call(run, f"mail {row}")


@app.workflow(name=f"{SDK}.saga")
async def saga(run: str) -> None:
    ctx = current_task()
    await ctx.astep("book", call, run, "book")
    try:
        await ctx.astep("charge", call, run, "charge")
    except Exception:
        await ctx.astep("cancel", call, run, "cancel")
        raise
    await ctx.astep("confirm", call, run, "confirm")


@app.workflow(name=f"{SDK}.purchase")
async def purchase(run: str) -> None:
    ctx = current_task()
    await ctx.astep(Step("book", undo=lambda _: call(run, "cancel")), call, run, "book")
    charge = Step("charge", undo=lambda payment: call(run, f"refund {payment}"))
    await ctx.astep(charge, call, run, "charge")
    await mail.ainvoke(run, "a")
    await ctx.astep("ship", call, run, "ship")


@app.workflow(name=f"{SDK}.subscription")
async def subscription(run: str) -> None:
    ctx = current_task()
    for month in "12":
        await ctx.astep("charge", call, run, f"charge {month}")
        if RELEASE == "new" and ctx.patched("receipt"):
            await ctx.astep("receipt", call, run, f"receipt {month}")
        if month == "1":
            await ctx.await_for_event("approval")


@app.workflow(name=f"{SDK}.newsletter")
async def newsletter(run: str) -> None:
    ctx = current_task()
    for row in "abc":
        await mail.asubmit(run, row)
    children = await ctx.await_for_children()
    if children.completed < children.total:
        await mail.asubmit(run, "alert")
        raise RuntimeError("some mails failed")
    await ctx.astep("report", call, run, f"report {children.completed}/{children.total}")


@app.workflow(name=f"{SDK}.cleanup")
async def cleanup(run: str, wait_ms: int) -> None:
    ctx = current_task()
    await ctx.astep("create", call, run, "create")
    try:
        await ctx.asleep("boot", wait_ms / 1000)
        await ctx.astep("build", call, run, "build")
    finally:
        await ctx.astep("destroy", call, run, "destroy")


@app.workflow(name=f"{SDK}.fallback")
async def fallback(run: str) -> None:
    ctx = current_task()
    try:
        await ctx.astep("card", call, run, "card")
    except ConnectionError:
        await ctx.astep("invoice", call, run, "invoice")
    await ctx.astep("ship", call, run, "ship")


@app.workflow(name=f"{SDK}.dispatcher")
async def dispatcher(run: str) -> None:
    ctx = current_task()
    for row in (await call(run, "unsent")).split():
        await mail.with_options(key=row).asubmit(run, row, time.time())
        await ctx.astep(f"mark {row}", call, run, f"mark {row}")


@app.workflow(name=f"{SDK}.keyless")
async def keyless(run: str) -> None:
    for row in (await call(run, "unsent")).split():
        await mail.asubmit(run, row)
        await call(run, f"mark {row}")


@app.workflow(name=f"{SDK}.timestamped")
async def timestamped(run: str) -> None:
    await mail.asubmit(run, "a", time.time())
    await call(run, "mark a")


@app.workflow(name=f"{SDK}.fanout")
async def fanout(run: str) -> None:
    ctx = current_task()
    rows = (await ctx.astep("list", call, run, "list")).split()
    await asyncio.gather(*(mail.with_options(key=row).asubmit(run, row) for row in rows))
    children = await ctx.await_for_children()
    await ctx.astep("report", call, run, f"report {children.completed}/{children.total}")


@app.workflow(name=f"{SDK}.lookup")
async def lookup(run: str) -> None:
    ctx = current_task()
    row = await ctx.astep("lookup", call, run, "lookup")
    await mail.with_options(key="customer").asubmit(run, row)
    await mail.with_options(key="audit").asubmit(run, "audit")
    await mail.asubmit(run, f"copy {row}")
    await mail.asubmit(run, "copy audit")
    children = await ctx.await_for_children()
    if children.dead:
        raise RuntimeError("a mail failed")
    await ctx.astep("report", call, run, f"report {children.completed}/{children.total}")


@app.workflow(name=f"{SDK}.approval")
async def approval(run: str, wait_ms: int) -> None:
    ctx = current_task()
    await ctx.astep("ask", call, run, "ask")
    if await ctx.await_for_event("approval", timeout=wait_ms / 1000) == "yes":
        await ctx.astep("ship", call, run, "ship")
    else:
        await ctx.astep("refund", call, run, "refund")


@app.workflow(name=f"{SDK}.drip")
async def drip(run: str, wait_ms: int) -> None:
    ctx = current_task()
    for subject in ("welcome", "tips", "offer"):
        await ctx.astep("send", call, run, subject)
        await ctx.asleep("pause", wait_ms / 1000)


@app.workflow(name=f"{SDK}.agent")
async def agent(run: str) -> None:
    ctx = current_task()
    fact = "question"
    while (tool := await ctx.astep("think", call, run, f"think {fact}")) != "done":
        fact = await ctx.astep("tool", call, run, tool)


@app.workflow(name=f"{SDK}.chat")
async def chat(run: str, wait_ms: int) -> None:
    ctx = current_task()
    while (text := await ctx.await_for_event("message", timeout=wait_ms / 1000)) != "bye":
        if text is None:
            await ctx.astep("nudge", call, run, "nudge")
        else:
            await ctx.astep("reply", call, run, f"reply {text}")


@app.workflow(name=f"{SDK}.racingchat")
async def racingchat(run: str, wait_ms: int) -> None:
    ctx = current_task()
    while True:
        try:
            text = await asyncio.wait_for(ctx.await_for_event("message"), wait_ms / 1000)
        except TimeoutError:
            await ctx.astep("nudge", call, run, "nudge")
            wait_ms = 86_400_000
            continue
        if text == "bye":
            return
        await ctx.astep("reply", call, run, f"reply {text}")


async def race(run: str, wait_ms: int) -> None:
    ctx = current_task()

    async def approve() -> bytes:
        await ctx.await_for_event("approval")
        return await asyncio.to_thread(Path(__file__).read_bytes)

    await ctx.astep("ask", call, run, "ask")
    label = asyncio.ensure_future(approve())
    deadline = asyncio.ensure_future(ctx.asleep("deadline", wait_ms / 1000))
    done, _ = await asyncio.wait([label, deadline], return_when=asyncio.FIRST_COMPLETED)
    if label in done:
        await ctx.astep("ship", call, run, "ship")
    else:
        await ctx.astep("refund", call, run, "refund")
    await ctx.asleep("delivery", wait_ms / 1000)
    await ctx.astep("survey", call, run, "survey")


app.workflow(name=f"{SDK}.race")(race)
app.task(name=f"{SDK}.plainrace")(race)


async def order(run: str) -> None:
    ctx = current_task()
    await ctx.astep("ask", call, run, "ask")
    await mail.asubmit(run, "a")
    await ctx.await_for_event("approval")
    await fallback(run)


(app.task if RELEASE == "old" else app.workflow)(name=f"{SDK}.wrapped")(order)
(app.workflow if RELEASE == "old" else app.task)(name=f"{SDK}.unwrapped")(order)
asyncio.run(Worker(app, concurrency=200).run())
