"""A worker on default settings whose task never finishes. See killed-worker.mjs."""

import asyncio

from taskmesh import App

app = App()


@app.task(name="long-python")
async def long() -> None:
    print("started", flush=True)
    await asyncio.Event().wait()
