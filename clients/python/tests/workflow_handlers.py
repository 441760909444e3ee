"""Multi-step tasks. They record their effects in a file, which also works from a pool process."""

import asyncio
import os
import time
from collections.abc import Iterator
from contextlib import suppress
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

from conftest import eventually

from taskmesh import (
    App,
    CurrentTask,
    NonRetryableError,
    RetryAfterError,
    Step,
    Submission,
    current_task,
)

app = App()
#: Its JSON has 16 MiB.
LARGEST_LENGTH = 2**24 - 2


def record_effect(file: Path, word: str) -> UUID:
    with file.open("a") as output:
        output.write(f"{word}\n")
    return uuid4()


@app.worker_middleware
def report(task: CurrentTask) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if file := task.metadata.get("errors"):
            is_final = task.is_last_attempt or isinstance(error, NonRetryableError)
            record_effect(Path(file), f"{type(error).__name__}:{is_final}")


@app.client_middleware
def tag(task: Submission) -> Iterator[None]:
    task.metadata["by"] = current_task().name or "test"
    yield


@app.task
def double(amount: Decimal) -> Decimal:
    return 2 * amount


@app.task(max_attempts=1)
def read(file: Path) -> str:
    return file.read_text()


@app.task(max_attempts=1)
def order(file: Path) -> tuple[UUID, Decimal]:
    ctx = current_task()
    if not file.exists():
        record_effect(file, "snooze")
        ctx.snooze(0.001)
    reservation = ctx.step("reserve", record_effect, file, "reserve")
    assert isinstance(reservation, UUID)
    ctx.sleep("pause", 0.001)
    assert ctx.wait_for_event("never", 0.001, "late") == "late"
    double.submit(ctx.wait_for_event("price", type=Decimal) + 1)
    (child,) = ctx.wait_for_children().results()
    ctx.step("ship", record_effect, file, "ship")
    return reservation, child.result + 1


@app.task(max_attempts=1)
async def async_order(file: Path) -> tuple[UUID, Decimal]:
    ctx = current_task()
    if not await asyncio.to_thread(file.exists):
        record_effect(file, "snooze")
        await ctx.asnooze(0.001)
    reservation = await ctx.astep("reserve", record_effect, file, "reserve")
    assert isinstance(reservation, UUID)
    await ctx.asleep("pause", 0.001)
    assert await ctx.await_for_event("never", 0.001, "late") == "late"
    await double.asubmit(await ctx.await_for_event("price", type=Decimal) + 1)
    (child,) = [one async for one in (await ctx.await_for_children()).results()]
    await ctx.astep("ship", record_effect, file, "ship")
    return reservation, child.result + 1


@app.task(max_attempts=1)
async def branches(file: Path) -> None:
    ctx = current_task()

    async def slow(word: str) -> None:
        record_effect(file, word)
        await asyncio.sleep(0.05)

    async with asyncio.TaskGroup() as group:
        group.create_task(ctx.await_for_event("a"))
        group.create_task(ctx.await_for_event("b"))
        await asyncio.gather(ctx.astep("first", slow, "first"))
        await ctx.astep("second", slow, "second")


@app.task(max_attempts=1)
def swallow(file: Path) -> Any:
    with suppress(BaseException):
        return current_task().wait_for_event("go")
    with suppress(BaseException):
        current_task().step("wrong", record_effect, file, "wrong")
    return "swallowed"


@app.task
def flaky_parent() -> list[str]:
    ctx = current_task()
    ids = [
        ctx.step("inner", lambda: double.submit(1).id),
        double.submit(2).id,
        double.with_options(key="k").submit(3).id,
    ]
    double.with_options(idempotency_key=f"{ctx.id}-{ctx.attempt}").submit(4)
    double.with_options(child=False).submit(5)
    if ctx.attempt == 1:
        raise RetryAfterError(0.001)
    return ids


@app.task(max_attempts=1)
def phases(file: Path) -> list[Any]:
    ctx = current_task()
    read.submit(file)
    first = ctx.wait_for_children()
    if first.dead:
        raise NonRetryableError("a child died")
    app.submit_many(double.submission(1) for _ in first.results())
    second = ctx.wait_for_children()
    return [first.completed, second]


@app.task(max_attempts=1)
def page(number: int, file: Path) -> int:
    if number < 3:
        page.submit(number + 1, file)
    elif not file.exists():
        raise OSError("the last page is missing")
    return number


@app.task(max_attempts=1)
def all_pages(file: Path) -> list[int]:
    ctx = current_task()
    page.submit(1, file)
    pages = ctx.wait_for_children(descendants=True)
    if pages.dead:
        raise NonRetryableError(f"{pages.dead} of {pages.total} pages failed")
    page.submit(2, file)
    ctx.wait_for_children()
    return [one.result for one in pages.results()]


@app.task
def collect() -> list[Any]:
    return [one.result for one in current_task().results()]


@app.task
def text_of(length: int) -> str:
    return "x" * length


@app.workflow
def largest_parent() -> list[int]:
    own = current_task().step("own", lambda: "x" * LARGEST_LENGTH)
    return [len(own), len(text_of.invoke(LARGEST_LENGTH))]


@app.task
def misuse(how: str) -> None:
    ctx = current_task()
    {
        "inside step": lambda: ctx.step("outer", ctx.sleep, "inner", 1),
        "astep": lambda: ctx.step("async", asyncio.sleep, 0),
        "16 MiB": lambda: ctx.step("large", lambda: "x" * 2**24),
        "duration must": lambda: ctx.sleep("long", float("inf")),
    }[how]()


@app.task
def growing_parent() -> int:
    ctx = current_task()
    for amount in [1, 2, 2] if ctx.attempt == 1 else [2, 1, 2, 3, 2]:
        double.submit(amount)
    total = ctx.wait_for_children().total
    if ctx.attempt == 1:
        raise RetryAfterError(0.001)
    return total


@app.task
def random_parent() -> None:
    double.submit(str(uuid4().int))
    current_task().wait_for_children()


@app.task
async def race() -> list[str]:
    ctx = current_task()
    waits = [asyncio.create_task(ctx.await_for_event(name)) for name in "ab"]
    done, _ = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    await ctx.await_for_event("end")
    return [wait.result() for wait in done]


@app.task(max_attempts=1, timeout=0.2)
def overrun() -> None:
    while not current_task().is_cancelled:
        time.sleep(0.01)


@app.task(max_attempts=1, timeout=0.2)
async def async_overrun() -> None:
    await asyncio.Future()


@app.task(max_attempts=1)
def crash() -> None:
    os._exit(1)


@app.task
def unserializable() -> object:
    return object()


@app.task
async def grouped() -> None:
    async def decline() -> None:
        raise NonRetryableError("declined")

    async with asyncio.TaskGroup() as group:
        group.create_task(current_task().astep("charge", decline))


def first_step(folder: Path) -> None:
    (folder / "first").touch()
    eventually("the test lets the step finish", (folder / "continue").exists)


@app.task
def two_steps(folder: Path) -> None:
    current_task().step("first", first_step, folder)
    current_task().step("second", (folder / "second").touch)


@app.task
async def async_two_steps(folder: Path) -> None:
    await current_task().astep("first", asyncio.to_thread, first_step, folder)
    await current_task().astep("second", (folder / "second").touch)


def charge(file: Path) -> str:
    file.touch()
    eventually("the test lets the step finish", file.read_text)
    return "payment"


@app.workflow
def pay(file: Path) -> None:
    step = Step("charge", undo=lambda payment: file.write_text(f"refund of {payment}"))
    current_task().step(step, charge, file)
