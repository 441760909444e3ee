"""A project that sets up OpenTelemetry and Sentry in its settings."""

from typing import Any

import pytest
from billing import tasks as billing
from collector import Collector, request
from django.db import transaction
from shop import tasks

from taskmesh.django import app


@pytest.mark.parametrize("pool", ["thread", "process"])
def test_a_deferred_task_has_the_trace_of_its_call_and_its_own_user(
    start_worker: Any, pool: str
) -> None:
    with (
        Collector() as collector,
        start_worker("-P", pool, "-c", "1", TEST_TELEMETRY="1", **collector.variables) as worker,
    ):
        with transaction.atomic(), request() as (_, span_id):
            users = {tasks.fail_for.submit("ada").id: "ada", tasks.fail.delay().id: None}
            users[billing.raise_error.enqueue(2).id] = None
            users[billing.reject.enqueue("{").id] = None
        for id in users:
            app.handle(id).wait(60)
        worker.process.terminate()
        assert worker.process.wait(60) == 0

    assert collector.tree(span_id) == ["process default"] * len(users)
    # Django's own log record about a django.tasks failure comes first, and has no task ID.
    assert [user for _, user in collector.users() if user] == ["ada"]
    assert len(collector.events) == len(users)


def test_tasks_share_the_cache_client_of_their_thread(start_worker: Any) -> None:
    with start_worker("-c", "1"):
        # The worker has two threads.
        assert max(tasks.count_cache_uses.submit().result(60) for _ in range(3)) > 1
