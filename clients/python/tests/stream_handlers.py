"""Tasks that stream, for each runner."""

import asyncio
import os
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from taskmesh import App, Backoff, BatchItem, current_task

app = App()
TRIES: Counter[str] = Counter()


@app.task
def write(chunks: list[object], gate: str = "") -> None:
    for chunk in chunks:
        current_task().stream(chunk)
    while gate and not Path(gate).exists():
        time.sleep(0.01)
    current_task().progress(100)


@app.task
async def awrite(chunks: list[object], gate: str = "") -> None:
    for chunk in chunks:
        current_task().stream(chunk)
    while gate and not os.access(gate, os.F_OK):  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    current_task().progress(100)


@app.task(backoff=Backoff(0.01))
def stumble() -> None:
    current_task().stream(f"attempt {current_task().attempt}")
    if current_task().attempt == 1:
        raise ConnectionError


@app.batch(size=2, wait=60)
def echo(items: Sequence[BatchItem[str]]) -> None:
    for item in items:
        item.task.stream(item.data)


@app.workflow
def report() -> None:
    ctx = current_task()
    ctx.stream("before")
    ctx.step("draft", ctx.stream, "in a step")
    ctx.stream("between")
    write.invoke(["from a child"])
    ctx.stream("after")
    ctx.sleep("rest", 0.01)
    ctx.stream("last")


@app.workflow(backoff=Backoff(0.01))
def unsteady() -> None:
    ctx = current_task()

    def stumble_once() -> None:
        TRIES[ctx.id] += 1
        ctx.stream(f"try {TRIES[ctx.id]}")
        if TRIES[ctx.id] == 1:
            raise ConnectionError

    ctx.stream("top")
    ctx.step("draft", ctx.stream, "draft")
    ctx.step("stumble", stumble_once)
    ctx.stream(f"attempt {ctx.attempt}")
    if ctx.attempt == 1:
        raise ConnectionError


def open_listener() -> Callable[[str], Awaitable[None]]:
    """Starts a task that streams lines in the caller's context. Returns what sends it one."""
    lines, stream = asyncio.Queue[str](), current_task().stream

    async def forward() -> None:
        while True:
            stream(await lines.get())
            lines.task_done()

    async def say(line: str) -> None:
        assert not forwarding.done()
        lines.put_nowait(line)
        await lines.join()

    forwarding = asyncio.create_task(forward())
    return say


@app.workflow
async def listen() -> None:
    ctx, listeners = current_task(), []

    async def say(line: str) -> None:
        if not listeners:
            listeners.append(open_listener())
        await listeners[0](line)

    for line in ["one", "two", "three"]:
        await ctx.astep(line, say, line)


@app.workflow(backoff=Backoff(0.01))
async def share_listener() -> None:
    ctx, opened, spoke = (
        current_task(),
        asyncio.Future[Callable[[str], Awaitable[None]]](),
        asyncio.Event(),
    )

    async def opener() -> None:
        opened.set_result(open_listener())
        await spoke.wait()

    async def other() -> None:
        await (await opened)("other")
        TRIES[ctx.id] += 1
        if TRIES[ctx.id] == 1:
            raise ConnectionError
        spoke.set()

    await asyncio.gather(ctx.astep("opener", opener), ctx.astep("other", other))
