"""An application on default settings, for the proxy tests. See ../conformance/driver.ts."""

import asyncio
import json
import os
import sys
import time
from typing import Any

from taskmesh import App, Submission, TaskmeshError, Worker, current_task

NODES, TYPE = sys.argv[1:]
app = App(NODES)
#: When each handler was aborted, in milliseconds since the epoch.
aborts: list[float] = []


@app.task(name=TYPE)
async def run(work: dict[str, int], padding: str) -> str:
    try:
        if "stepBytes" in work:
            await current_task().astep("large", lambda: "s" * work["stepBytes"])
        await asyncio.sleep(work.get("runMs", 0) / 1000)
    except asyncio.CancelledError:
        aborts.append(time.time() * 1000)
        raise
    return "r" * work.get("resultBytes", 0)


async def submit(work: dict[str, int], count: int, size_bytes: int) -> list[str]:
    """Submits `count` tasks in one call, and returns their IDs."""
    data = {"work": work, "padding": "d" * size_bytes}
    if count == 1:
        return [(await app.asubmit(TYPE, data, max_attempts=1)).id]
    ids = []
    for outcome in await app.asubmit_many([Submission(TYPE, data, {"max_attempts": 1})] * count):
        if isinstance(outcome, Exception):
            raise outcome
        ids.append(outcome.id)
    return ids


async def call(request: list[Any]) -> Any:
    match request:
        case ["submit", work, count, size_bytes]:
            return await submit(work, count, size_bytes)
        case ["result", id]:
            return len(await app.handle(id).aresult(timeout=60))
        case ["aborts"]:
            return aborts
    raise ValueError(f"unknown call {request}")


async def serve() -> None:
    while line := await asyncio.to_thread(sys.stdin.readline):
        try:
            response = {"value": await call(json.loads(line))}
        except TaskmeshError as error:
            details = {"code": error.code, "message": str(error)}
            response = {"error": {"name": type(error).__name__, **details}}
        print(json.dumps(response), flush=True)
    os._exit(0)


async def main() -> None:
    await asyncio.gather(Worker(app).run(), serve())


asyncio.run(main())
