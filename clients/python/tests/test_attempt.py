"""An attempt's report is unaffected by changes of the wall clock."""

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
    monkeypatch.setattr("taskmesh.attempt.now_ms", lambda: attempt._started_at_ms + 3_600_000)

    report = attempt.create_report(result="null")

    assert 0 <= report.finished_at_ms - report.started_at_ms < 3_600_000
