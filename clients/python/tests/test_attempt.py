"""What an attempt reports and logs."""

import time

import pytest

from taskmesh.gen.external_worker_service_pb2 import TaskToRun
from taskmesh.worker.attempt import Attempt
from taskmesh.worker.lease import Lease


def test_the_reported_duration_ignores_a_wall_clock_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    attempt = Attempt(TaskToRun(task_id="t1", fence=7), Lease(), print, print)
    attempt._started_at_ms = time.time_ns() // 1_000_000
    attempt._started_at = time.monotonic()
    monkeypatch.setattr(
        "taskmesh.worker.attempt.now_ms", lambda: attempt._started_at_ms + 3_600_000
    )

    report = attempt.create_report(result="null")

    assert 0 <= report.finished_at_ms - report.started_at_ms < 3_600_000


def test_an_attempt_that_fails_twice_logs_one_error(caplog: pytest.LogCaptureFixture) -> None:
    attempt = Attempt(TaskToRun(attempt=1, max_attempts=1), Lease(), print, print)

    attempt.failed_outside_handler("ValueError", ValueError())
    attempt.failed_outside_handler("timeout", TimeoutError())

    assert [record.levelname for record in caplog.records] == ["ERROR", "WARNING"]
