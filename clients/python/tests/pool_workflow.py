"""Workflows that a pool process can import."""

import asyncio
import time
from pathlib import Path

from taskmesh import App, Step, current_task

app = App()


@app.workflow
def count() -> list[int]:
    numbers = [current_task().step("next", int, number) for number in range(2)]
    current_task().sleep("replay", 0)
    return numbers


def charge(file: Path) -> str:
    file.touch()
    while not file.read_text():
        assert not current_task().is_cancelled
        time.sleep(0.01)
    return "payment"


def refundable(file: Path) -> Step:
    return Step("charge", undo=lambda payment: file.write_text(f"refund of {payment}"))


@app.workflow
def pay(file: Path) -> None:
    current_task().step(refundable(file), charge, file)


@app.workflow
async def apay(file: Path) -> None:
    await current_task().astep(refundable(file), asyncio.to_thread, charge, file)
