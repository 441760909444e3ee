"""Batch handlers for each runner. A task's text tells the handler what to do."""

import asyncio
import logging
import os
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

from taskmesh import (
    App,
    BatchItem,
    CurrentTask,
    NonRetryableError,
    RetryAfterError,
    current_task,
)
from taskmesh.worker import prefetch

prefetch.START_SECONDS = 600

app = App()
logger = logging.getLogger(__name__)


@dataclass
class Page:
    text: str
    price: Decimal = Decimal(0)
    #: The handler continues once this file exists.
    gate: str = ""


@dataclass
class Receipt:
    price: Decimal
    #: The texts of all tasks in the call.
    batch: list[str]


@app.worker_middleware
def report_failures(task: CurrentTask) -> Iterator[None]:
    if task.metadata.get("blocked"):
        raise NonRetryableError("blocked by middleware")
    try:
        yield
    except Exception as error:
        print(f"middleware {task.id} {type(error).__name__} {task.will_retry(error)}", flush=True)
        raise


def is_waiting(items: Sequence[BatchItem[Page]]) -> bool:
    return any(item.data.gate and not Path(item.data.gate).exists() for item in items)


def outcomes_for(items: Sequence[BatchItem[Page]]) -> list[Receipt | Exception]:
    texts = [item.data.text for item in items]
    if "poison" in texts:
        raise NonRetryableError("poison")
    if "flaky" in texts:
        raise ConnectionError("flaky")
    if "crash" in texts:
        os._exit(7)
    if "limited" in texts:
        raise RetryAfterError(30)
    if "snooze" in texts:
        current_task().snooze(5)
    if "short" in texts:
        return []
    for item in items:
        item.task.progress(len(item.data.text))
        with item.as_current():
            logger.warning("embedding %s", item.data.text)
    error = ValueError("bad page")
    return [error if one.data.text == "bad" else Receipt(one.data.price, texts) for one in items]


@app.batch(size=4, wait=60)
def embed(items: Sequence[BatchItem[Page]]) -> list[Receipt | Exception]:
    print("began", *(item.task.id for item in items), flush=True)
    while is_waiting(items) and not current_task().is_cancelled:
        time.sleep(0.01)
    return outcomes_for(items)


@app.batch(size=4, wait=60)
async def aembed(items: Sequence[BatchItem[Page]]) -> list[Receipt | Exception]:
    print("began", *(item.task.id for item in items), flush=True)
    while is_waiting(items):  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    return outcomes_for(items)


@app.batch(size=4, wait=0.05)
def index(items: Sequence[BatchItem[Page]]) -> list[Receipt | Exception]:
    return outcomes_for(items)
