"""The conformance driver of the Python SDK. See driver.ts for the protocol."""

import asyncio
import dataclasses
import json
import os
import re
import sys
import threading
from collections.abc import Coroutine, Iterator
from typing import Any

from taskmesh import (
    App,
    CurrentTask,
    Debounce,
    NonRetryableError,
    QueueRetention,
    Retention,
    RetryAfterError,
    ScheduleSpec,
    Submission,
    TaskmeshError,
    Worker,
    current_task,
    new_event_loop,
)

STYLE, NODES, TYPE = sys.argv[1:]
IS_ASYNC = STYLE == "async"
app = App(NODES)
traces: dict[str, list[str]] = {}
#: How each run ended, as worker middleware saw it.
runs: dict[str, list[str]] = {}
held: list[threading.Event] = []
workers: list[Worker] = []


class Declined(Exception):
    def __init__(self, code: int) -> None:
        super().__init__("declined")
        self.code = code


@app.worker_middleware
def note_run(task: CurrentTask) -> Iterator[None]:
    notes = runs.setdefault(task.id, [])
    try:
        yield
        notes.append("returned")
    except asyncio.CancelledError:
        notes.append("suspended")
    except Exception as error:
        notes.append(f"{error}{' finally' if task.is_last_attempt else ''}")


@app.client_middleware
def add_metadata(task: Submission) -> Iterator[None]:
    task.options.setdefault("metadata", {"by": "middleware"})
    yield


async def invoke(target: Any, method: str, *args: Any, **kwargs: Any) -> Any:
    """Calls the asyncio or the blocking variant of a method."""
    if IS_ASYNC:
        return await getattr(target, f"a{method}")(*args, **kwargs)
    return getattr(target, method)(*args, **kwargs)


async def collect(items: Any) -> list[Any]:
    return [item async for item in items] if IS_ASYNC else list(items)


def blocking(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Runs a coroutine that only makes blocking calls, without an event loop."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("the coroutine yielded")


def to_json(value: Any) -> Any:
    def convert(item: Any) -> Any:
        if not dataclasses.is_dataclass(item):
            return item.isoformat()
        names = [field.name for field in dataclasses.fields(item)]
        return {re.sub("_(.)", lambda m: m[1].upper(), name): getattr(item, name) for name in names}

    return json.loads(json.dumps(value, default=convert))


def keywords(options: dict[str, Any]) -> dict[str, Any]:
    """Converts the names, durations and nested options of the HTTP API."""

    def convert(name: str, value: Any) -> Any:
        if name == "debounce":
            return Debounce(**keywords(value))
        if name == "retention":
            return (QueueRetention if "deadCount" in value else Retention)(**keywords(value))
        return value / 1000 if name.endswith("Ms") else value

    return {
        re.sub("([A-Z])", r"_\1", name.removesuffix("Ms")).lower(): convert(name, value)
        for name, value in options.items()
    }


async def run(op: list[Any], is_first_run: bool) -> Any:
    ctx = current_task()
    match op:
        case ["value", value]:
            return value
        case ["trace", text]:
            traces[ctx.id].append(text)
            return text
        case ["step", name, body] if IS_ASYNC:
            return await ctx.astep(name, run, body, is_first_run)
        case ["step", name, body]:
            return ctx.step(name, lambda: blocking(run(body, is_first_run)))
        case ["sleep", name, ms]:
            return await invoke(ctx, "sleep", name, ms / 1000)
        case ["event", name, *ms]:
            timeout = ms[0] / 1000 if ms else None
            return await invoke(ctx, "wait_for_event", name, timeout=timeout, default="timed out")
        case ["snooze", ms]:
            return ctx.snooze(ms / 1000)
        case ["submit", script, *key]:
            options = {"key": key[0]} if key else {}
            return (await invoke(app, "submit", TYPE, {"script": script}, **options)).id
        case ["children"]:
            children = await invoke(ctx, "wait_for_children")
            names = ("total", "completed", "dead", "cancelled")
            counts = {name: getattr(children, name) for name in names}
            return counts | {"results": to_json(await collect(children.results()))}
        case ["results"]:
            return to_json(await invoke(ctx, "results"))
        case ["context"]:
            return {
                "attempt": ctx.attempt,
                "maxAttempts": ctx.max_attempts,
                "isLastAttempt": ctx.is_last_attempt,
                "metadata": dict(ctx.metadata),
                "concurrencyKey": ctx.concurrency_key,
            }
        case ["progress", value]:
            return ctx.progress(value)
        case ["createdAt"]:
            return ctx.created_at.isoformat()
        case ["hold"]:
            held.append(released := threading.Event())
            return await asyncio.to_thread(released.wait) if IS_ASYNC else released.wait()
        case ["fail"]:
            raise RetryAfterError(0.001, "failed on purpose")
        case ["die"]:
            raise NonRetryableError("died on purpose")
        case ["once", body]:
            return await run(body, is_first_run) if is_first_run else None
        case ["catch", body]:
            try:
                return await run(body, is_first_run)
            except BaseException:
                return "caught"
        case ["parallel", script] if IS_ASYNC:
            return await asyncio.gather(*(run(one, is_first_run) for one in script))
        case ["decline"]:
            raise Declined(402)
        case ["recover", body, cleanup]:
            try:
                return await run(body, is_first_run)
            except Declined as error:
                await run(cleanup, is_first_run)
                return error.code
        case ["race", script]:
            tasks = [asyncio.create_task(run(one, is_first_run)) for one in script]
            (winner,), _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            return winner.result()
        case ["parallel", script]:
            return [await run(one, is_first_run) for one in script]
    raise ValueError(f"unknown instruction {op}")


async def interpret(script: list[Any]) -> list[Any]:
    is_first_run = current_task().id not in traces
    traces.setdefault(current_task().id, [])
    return [await run(op, is_first_run) for op in script]


async def call(request: list[Any]) -> Any:
    match request:
        case ["submit", script, options]:
            return (await invoke(app, "submit", TYPE, {"script": script}, **keywords(options))).id
        case ["submitAtomic", items]:
            batch = [Submission(TYPE, {"script": one}, keywords(options)) for one, options in items]
            handles = await invoke(app, "submit_many", batch, atomic=True)
            return [{"id": handle.id, "created": handle.created} for handle in handles]
        case ["result", id]:
            return await invoke(app.handle(id), "result", timeout=30)
        case ["get", id]:
            return await invoke(app.handle(id), "info")
        case ["cancel" | "retry" as method, id, options]:
            return await invoke(app.handle(id), method, **options)
        case ["differs", script, options]:
            handle = await invoke(app, "submit", TYPE, {"script": script}, **keywords(options))
            return handle.differs
        case ["find", filters]:
            return await invoke(app, "find", **keywords(filters))
        case ["edit", id, script, changes]:
            return await invoke(
                app.handle(id), "edit", data={"script": script}, **keywords(changes)
            )
        case ["delete", id]:
            return await invoke(app.handle(id), "delete")
        case ["bulk", action, filters]:
            return await invoke(app, f"{action}_many", **keywords(filters))
        case ["list", filters]:
            return await collect(app.list(**keywords(filters)))
        case ["sendEvent", id, name, value]:
            return await invoke(app.handle(id), "send_event", name, value)
        case ["steps", id]:
            return await collect(app.handle(id).steps())
        case ["watch", id, last_event_id]:
            watch = app.watch(ids=[id], last_event_id=last_event_id)
            stream: Any = aiter(watch) if IS_ASYNC else iter(watch)
            changes: list[Any] = []
            while not changes or changes[-1].status != "completed":
                changes.append(await anext(stream) if IS_ASYNC else next(stream))
            return changes
        case ["queue", method, name]:
            return await invoke(app.queues, method, name)
        case ["limit", name, limits]:
            return await invoke(app.queues, "limit", name, **keywords(limits))
        case ["schedule", method, name]:
            return await invoke(app.schedules, method, name)
        case ["putSchedule", name, cron, script]:
            return await invoke(app.schedules, "put", name, cron, TYPE, {"script": script})
        case ["pause"]:
            return await invoke(workers[0], "pause")
        case ["resume"]:
            return workers[0].resume()
        case ["setConcurrency", count]:
            return workers[0].set_concurrency(count)
        case ["held"]:
            return len(held)
        case ["release"]:
            while held:
                held.pop().set()
            return None
        case ["startFallback", queue]:
            other = App(NODES)
            other.task(name="*")(lambda **data: [current_task().name, data])
            run_worker = Worker(other, queues=[queue]).run
            return threading.Thread(target=lambda: asyncio.run(run_worker()), daemon=True).start()
        case ["runSchedule", name]:
            return (await invoke(app.schedules, "run", name)).id
        case ["syncSchedules", owner, names, script]:
            specs = dict.fromkeys(names, ScheduleSpec(0.1, TYPE, {"script": script}, limit=1))
            if IS_ASYNC:
                return await app.schedules.async_(owner, specs)
            return app.schedules.sync(owner, specs)
        case ["runs", id]:
            return runs.get(id, [])
        case ["trace", id]:
            return traces.get(id, [])
    raise ValueError(f"unknown call {request}")


async def serve() -> None:
    while line := await asyncio.to_thread(sys.stdin.readline):
        try:
            pending = call(json.loads(line))
            value = await (pending if IS_ASYNC else asyncio.to_thread(blocking, pending))
            response = {"value": to_json(value)}
        except TaskmeshError as error:
            details = {"code": error.code, "field": error.field, "message": str(error)}
            response = {"error": {"name": type(error).__name__, **details}}
        print(json.dumps(response), flush=True)
    os._exit(0)


async def main() -> None:
    app.task(name=TYPE)(interpret if IS_ASYNC else lambda script: blocking(interpret(script)))
    workers.append(Worker(app, concurrency=1))
    await asyncio.gather(workers[0].run(), serve())


with asyncio.Runner(loop_factory=new_event_loop) as runner:
    runner.run(main())
