"""Tasks for the taskmesh Python worker."""

import asyncio
import time

from taskmesh import App

app = App()


@app.task
def noop(text: str) -> None:
    pass


@app.task
def sleep_10ms(text: str) -> None:
    time.sleep(0.01)


@app.task
async def async_noop(text: str) -> None:
    pass


@app.task
async def async_sleep_10ms(text: str) -> None:
    await asyncio.sleep(0.01)
