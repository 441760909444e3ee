"""Tasks that the tests have workers run."""

import asyncio
import logging
import sys
import time

from taskmesh import App, NonRetryableError, RetryAfterError, current_task

app = App()
logger = logging.getLogger(__name__)


@app.task(max_attempts=1)
async def greet(name: str, *, greeting: str = "Hello") -> str:
    return f"{greeting} {name}"


@app.task
def add(a: int, b: int = 1) -> int:
    return a + b


@app.task
async def hold(seconds: float) -> int:
    """Says when it begins, and when it is told to stop."""
    task = current_task()
    print("began", task.id, flush=True)
    try:
        await asyncio.sleep(seconds)
    except asyncio.CancelledError:
        print("stopped", task.id, flush=True)
        raise
    return task.fence


@app.task
def spin(seconds: float) -> bool:
    """Keeps a thread busy until it is told to stop."""
    task, ends_at = current_task(), time.monotonic() + seconds
    print("began", task.id, flush=True)
    while time.monotonic() < ends_at:
        if task.is_cancelled:
            print("stopped", task.id, flush=True)
            return False
        time.sleep(0.01)
    return True


@app.task
async def block(seconds: float) -> str:
    """Lets nothing else run in the loop that coroutines share."""
    time.sleep(seconds)  # noqa: ASYNC251
    return "kept"


@app.task
def turn() -> float:
    """How long it may keep the interpreter from others."""
    return sys.getswitchinterval()


@app.task
def ignore(seconds: float) -> None:
    """Cannot be told to stop."""
    print("began", current_task().id, flush=True)
    time.sleep(seconds)


@app.task
def tell() -> None:
    current_task().progress(40)
    logger.warning("half way", extra={"rows": 20})


@app.task(max_attempts=3)
def stumble(how: str) -> int:
    task = current_task()
    if how == "for good":
        raise NonRetryableError("never")
    if how == "later" and task.attempt == 1:
        raise RetryAfterError(0.01)
    if how == "by exit":
        raise SystemExit(3)
    return task.attempt


@app.task
def unusable() -> object:
    return object()


@app.task
def trace_state() -> str:
    return current_task().tracestate
