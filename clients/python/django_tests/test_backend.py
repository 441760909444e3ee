"""The backend for django.tasks."""

import json
from datetime import UTC, datetime
from typing import Any

import pytest
from billing import tasks
from django import tasks as django_tasks
from django.db import transaction

from taskmesh.django import app
from taskmesh.testing import capture


def finished(result: Any) -> Any:
    app.handle(result.id).wait(60)
    result.refresh()
    return result


def test_tasks_run_in_a_worker(start_worker: Any) -> None:
    with start_worker("--pool", "process"):
        with transaction.atomic():
            result = tasks.describe.using(priority=30, queue_name="mail").enqueue(1, id=2**63 + 1)
            result.refresh()
            assert result.status == "READY"
        assert finished(result).status == "SUCCESSFUL"
        assert result.return_value == [1, 30, [1], {"id": 2**63 + 1}]
        assert result.enqueued_at <= result.finished_at
        stored = tasks.describe.get_result(result.id)
        assert (stored.args, stored.kwargs, stored.attempts) == ([1], {"id": 2**63 + 1}, 1)
        assert (stored.task.queue_name, stored.task.priority) == ("mail", 30)

        failed = finished(tasks.reject.enqueue("{"))
        assert (failed.status, failed.attempts) == ("FAILED", 1)
        assert [error.exception_class for error in failed.errors] == [json.JSONDecodeError]
        for index, raised in enumerate(tasks.ERRORS):
            (error,) = finished(tasks.raise_error.enqueue(index)).errors
            assert error.exception_class is type(raised)

        run_after = datetime(2030, 1, 31, tzinfo=UTC)
        later = tasks.describe.get_result(tasks.describe.using(run_after=run_after).enqueue().id)
        assert (later.status, later.task.run_after) == ("READY", run_after)
        for id in ("unknown", "01ARZ3NDEKTSV4RRFFQ69G5FAV", tasks.cleanup.submit().id):
            with pytest.raises(django_tasks.exceptions.TaskResultDoesNotExist):
                tasks.describe.get_result(id)


def test_a_rolled_back_task_has_no_result(transactional_db: None) -> None:
    with transaction.atomic():
        result = tasks.describe.enqueue()
        transaction.set_rollback(True)
    with pytest.raises(django_tasks.exceptions.TaskResultDoesNotExist):
        result.refresh()


def test_priorities_keep_their_order() -> None:
    with capture(app) as captured:
        for priority in (-100, -1, 0, 1, 100):
            tasks.describe.using(priority=priority).enqueue()
    assert [task.priority for task in captured.tasks] == [0, 4, 5, 6, 9]


def test_signals_report_each_stage() -> None:
    statuses = []

    def record(task_result: Any, **_: Any) -> None:
        statuses.append(task_result.status)

    for name in ("task_enqueued", "task_started", "task_finished"):
        getattr(django_tasks.signals, name).connect(record)
    with capture(app, propagate=False) as captured:
        tasks.describe.enqueue()
        tasks.reject.enqueue("{")
        captured.run_all()
    assert statuses == ["READY", "READY", "RUNNING", "SUCCESSFUL", "RUNNING", "FAILED"]
