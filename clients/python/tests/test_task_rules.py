"""Variadic arguments, retry_on, soft timeouts, process hooks, and the eager and capture modes."""

import asyncio
import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from typing import Any
from uuid import UUID, uuid4

import pytest

from taskmesh import (
    App,
    Backoff,
    CurrentTask,
    InvalidDataError,
    RefusedError,
    RetryAfterError,
    SoftTimeoutError,
    TaskFailedError,
    Worker,
    current_task,
)
from taskmesh.testing import FakeContext, TemporaryMesh, capture, eager

app = App("127.0.0.1:1")
started: list[int] = []
predictions: list[bool] = []
ERRORS = {
    "listed": ConnectionResetError(),
    "unlisted": KeyError(),
    "requested": RetryAfterError(0),
    "group": ExceptionGroup("both", [ConnectionError(), KeyError()]),
}


@app.on_process_start
def remember_process() -> None:
    started.append(os.getpid())


@app.worker_middleware
def predict(task: CurrentTask) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        predictions.append(task.will_retry(error))
        raise


@app.task
def variadic(first: int, /, second: int = 2, *ids: UUID, last: int = 0, **more: Decimal) -> str:
    return repr((first, second, ids, last, more))


@app.task(retry_on=ConnectionError, backoff=Backoff(0.001))
def fail(kind: str) -> None:
    if kind == "exit":
        os._exit(1)
    while kind == "hang" and not current_task().is_cancelled:
        time.sleep(0.01)
    raise ERRORS[kind]


@app.task(soft_timeout=0.05)
def clean_up(interval: float) -> str:
    try:
        while True:
            time.sleep(interval)
    except SoftTimeoutError:
        return "cleaned up"


@app.task(soft_timeout=0.05, max_attempts=1)
async def hang() -> None:
    await asyncio.Event().wait()


@app.task
def has_started() -> bool:
    return started == [os.getpid()]


@app.task
async def parent() -> str:
    child = await variadic.asubmit(1)
    return await child.aresult()


def test_variadic_arguments_arrive_with_their_types() -> None:
    id, price = uuid4(), Decimal("1.50")
    calls: list[Any] = [((1,), {}), ((1, 3, id, id), {"last": 4, "ids": price, "args": price})]
    for args, kwargs in calls:
        assert FakeContext().run(variadic, *args, **kwargs) == variadic(*args, **kwargs)
    assert variadic.submission(1, 3, id).data == {"first": 1, "second": 3, "*args": [id]}


@pytest.mark.parametrize("data", [{"first": 1, "*args": [str(uuid4())]}, {"first": 1, "*args": 5}])
def test_malformed_variadic_data_is_not_retried(data: Any) -> None:
    with pytest.raises(InvalidDataError, match="does not fit"):
        variadic.bind(data)


@pytest.mark.parametrize("options", [{"retry_on": ["OSError"]}, {"soft_timeout": 0}])
def test_an_invalid_rule_is_rejected_by_name(options: dict[str, Any]) -> None:
    with pytest.raises(RefusedError, match=next(iter(options))):
        App().task(**options)(len)


@pytest.mark.parametrize("pool", ["thread", "process"])
def test_a_worker_applies_the_rules(taskmesh_mesh: TemporaryMesh, pool: str) -> None:
    with taskmesh_mesh.run(app, pool=pool, concurrency=1):
        failures = {kind: fail.submit(kind) for kind in ERRORS}
        failures["hang"] = fail.with_options(timeout=0.1).submit("hang")
        if pool == "process":
            failures["exit"] = fail.submit("exit")
        attempts = {kind: one.wait(60).attempts for kind, one in failures.items()}
        assert attempts == dict.fromkeys(failures, 1) | {"listed": 3, "requested": 3}
        # Only a pool process can interrupt a blocking call.
        assert clean_up.submit(600 if pool == "process" else 0.01).result(60) == "cleaned up"
        with pytest.raises(TaskFailedError, match="SoftTimeoutError"):
            hang.submit().result(60)
        assert has_started.submit().result(60)


def test_eager_tasks_run_before_submit_returns() -> None:
    with eager(app):
        assert parent.submit().info().result == variadic(1)
        assert clean_up.submit(600).result() == "cleaned up"

        async def from_a_coroutine() -> list[str]:
            return [await (await parent.asubmit()).aresult(), parent.submit().result()]

        assert asyncio.run(from_a_coroutine()) == [variadic(1)] * 2


def test_each_caller_runs_its_own_eager_tasks() -> None:
    with eager(app), ThreadPoolExecutor(8) as threads:
        results = threads.map(lambda number: variadic.submit(number).result(), range(100))
        assert list(results) == [variadic(number) for number in range(100)]
    with eager(app) as local, pytest.raises(KeyError):
        app.submit_many([fail.submission("unlisted"), parent.submission()])
    assert [task.status for task in local.tasks] == ["dead", "completed", "completed"]


def test_eager_tasks_are_retried_and_raise_their_last_error() -> None:
    predictions.clear()
    with eager(app), pytest.raises(ConnectionResetError):
        fail.submit("listed")
    assert predictions == [True, True, False]
    with eager(app, propagate=False):
        dead = fail.submit("unlisted")
        assert (dead.info().status, dead.info().attempts) == ("dead", 1)
        assert variadic.with_options(after=dead).submit(1).info().status == "cancelled"


def test_captured_tasks_wait_for_run_all() -> None:
    with capture(app) as captured:
        handle = variadic.with_options(queue="mail", delay=60).submit(1)
        app.submit_many([parent.submission()])
        first, second = captured.tasks
        assert (first.type, first.data, first.queue) == ("variadic", {"first": 1}, "mail")
        assert first.run_at is not None
        assert (first.run_at - first.created_at).total_seconds() == 60
        assert second.status == "pending"
        with pytest.raises(RefusedError, match="was captured"):
            handle.result()
    with capture(app) as captured:
        handle = variadic.submit(1)
        captured.run_all()
        assert handle.result() == variadic(1)


def test_a_local_mode_never_reaches_a_mesh() -> None:
    with capture(app):
        with pytest.raises(RuntimeError, match="needs a mesh"):
            app.queues.pause("mail")
        with pytest.raises(RefusedError, match="no workers"):
            Worker(app)
