"""Submitting, running and cancelling tasks, and their outcomes."""

import asyncio
import sys
from typing import assert_type

import pytest
from conftest import WorkerProcess, eventually, http
from handlers import (
    add,
    app,
    block,
    fail_as,
    greet,
    hold,
    report_progress,
    spin,
    switch_interval,
    unusable,
)

from taskmesh import (
    App,
    Backoff,
    Handle,
    RefusedError,
    Task,
    TaskFailedError,
    UnavailableError,
    current_task,
)

pytestmark = pytest.mark.usefixtures("worker")


def test_a_task_is_submitted_and_awaited() -> None:
    handle = greet.submit("Ada", greeting="Salut")

    assert_type(handle, Handle[str])
    assert handle.created
    assert handle.result(timeout=60) == "Salut Ada"
    assert handle.info().status == "completed"


def test_many_tasks_are_submitted_and_awaited_with_asyncio() -> None:
    async def sums() -> list[int]:
        handles = await asyncio.gather(*(add.asubmit(number) for number in range(200)))
        return await asyncio.gather(*(handle.aresult(timeout=60) for handle in handles))

    assert asyncio.run(sums()) == list(range(1, 201))


def test_a_task_is_still_a_function() -> None:
    assert add(1, b=2) == 3
    assert asyncio.run(greet("Ada")) == "Hello Ada"
    report_progress()
    assert current_task().id == ""


def test_arguments_are_checked_on_submission_and_in_the_worker() -> None:
    with pytest.raises(TypeError, match="missing a required argument: 'a'"):
        add.submit(b=1)  # type: ignore[call-arg]
    with pytest.raises(TaskFailedError, match=r"InvalidDataError.*does not fit add") as failure:
        app.submit("add", {"c": 1}, max_attempts=2, backoff=Backoff(delay=0.01)).result(timeout=60)
    assert failure.value.task.attempts == 2


def test_a_handler_can_request_or_prevent_a_retry() -> None:
    long_backoff = fail_as.with_options(backoff=Backoff(delay=3600))

    assert long_backoff.submit("later").result(timeout=60) == 2
    with pytest.raises(TaskFailedError, match="NonRetryableError: never"):
        long_backoff.submit("permanently").result(timeout=60)


def test_an_exit_or_an_unusable_result_fails_only_the_attempt() -> None:
    once = fail_as.with_options(max_attempts=1)

    with pytest.raises(TaskFailedError, match=r"called sys\.exit\(3\)"):
        once.submit("exit").result(timeout=60)
    with pytest.raises(TaskFailedError, match="UnusableResult"):
        unusable.submit().result(timeout=60)


@pytest.mark.parametrize("task", [hold, spin])
def test_cancelling_a_task_stops_its_handler(
    worker: WorkerProcess, task: Task[[float], object]
) -> None:
    handle = task.submit(3600)
    worker.wait_for_log(f"began {handle.id}")

    handle.cancel()

    worker.wait_for_log(f"stopped {handle.id}")
    with pytest.raises(TaskFailedError) as failure:
        handle.result(timeout=60)
    assert failure.value.code == "cancelled"


def test_a_timeout_fails_the_attempt_and_stops_its_handler(worker: WorkerProcess) -> None:
    handle = hold.with_options(timeout=0.1, max_attempts=1).submit(3600)

    with pytest.raises(TaskFailedError, match="did not finish within 100 ms"):
        handle.result(timeout=60)
    worker.wait_for_log(f"stopped {handle.id}")


def test_a_coroutine_that_blocks_its_loop_keeps_its_lease() -> None:
    handle = block.submit(5)

    assert handle.result(timeout=60) == "kept"
    assert handle.info().attempts == 1


def test_progress_and_log_lines_are_reported() -> None:
    handle = report_progress.submit()
    handle.result(timeout=60)

    assert eventually("progress is shown", lambda: handle.info().progress) == 40
    (line,) = eventually(
        "the log line is stored", lambda: http("GET", f"/tasks/{handle.id}/logs")["lines"]
    )
    assert (line["level"], line["message"], line["fields"]) == ("warn", "half way", {"rows": 20})


def test_a_rejected_submission_names_the_field() -> None:
    with pytest.raises(RefusedError, match="priority must be 0 to 9") as rejection:
        add.with_options(priority=10).submit(1)
    assert (rejection.value.code, rejection.value.field) == ("invalid_field", "priority")
    with pytest.raises(RefusedError, match="delay cannot be 'soon'"):
        app.submit("add", delay="soon")  # type: ignore[arg-type]
    with pytest.raises(RefusedError, match="data cannot be sent"):
        app.submit("add", {"a": object()})
    with pytest.raises(RefusedError) as rejection:
        app.submit("no such type")
    assert rejection.value.code == "unknown_type"


def test_an_idempotency_key_returns_the_same_task() -> None:
    once = add.with_options(idempotency_key=f"sum-{greet.submit('a new key').id}")

    first, second = once.submit(1), once.submit(1)

    assert (second.id, first.created, second.created) == (first.id, True, False)


def test_result_and_submit_time_out() -> None:
    handle = add.with_options(delay=3600).submit(1)

    with pytest.raises(TimeoutError, match="may still finish"):
        handle.result(timeout=0.1)
    with pytest.raises(UnavailableError, match="no node"):
        App("localhost:1", timeout=4).submit("add")


def test_a_worker_shortens_the_gil_switch_interval() -> None:
    assert switch_interval.submit().result(timeout=60) < sys.getswitchinterval()


def test_a_preview_binds_a_bulk_action() -> None:
    def submit() -> str:
        return app.submit("process", "later", queue="previewed", delay=3600).id

    counted, cancelled = submit(), submit()
    dependent = app.submit("process", "dependent", after=[counted]).id
    preview = app.preview_many("cancel", queue="previewed")
    assert preview.effects == {dependent: "dependent"}
    later = submit()
    app.handle(cancelled).cancel()

    result = app.apply_preview(preview)

    assert (result.ids, result.skipped) == ([counted], {cancelled: "ineligible"})
    assert app.handle(later).info().status == "scheduled"
    app.handle(later).cancel()
