"""Submissions inside atomic()."""

import subprocess
from collections.abc import Iterator
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from conftest import environment
from django.db import connection, transaction
from shop.models import Order
from shop.tasks import cleanup, echo, note_of, submit_in_transaction

from taskmesh import RefusedError, UnavailableError
from taskmesh.django import app, submission_failed
from taskmesh.testing import LocalMesh, capture

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")


@pytest.fixture
def captured() -> Iterator[LocalMesh]:
    with capture(app) as captured:
        yield captured


def test_a_task_waits_for_the_commit_and_keeps_its_id_and_data(captured: LocalMesh) -> None:
    items = [1]
    with transaction.atomic():
        result = echo.delay(items)
        items.append(2)
        (many,) = app.submit_many([cleanup.submission()])
        from_coroutine = async_to_sync(cleanup.asubmit)()
        ids = [result.id, many.id, from_coroutine.id]
        assert (captured.tasks, result.state) == ([], "PENDING")
        with pytest.raises(RefusedError, match="still open"):
            result.get()
    assert [task.id for task in captured.tasks] == ids
    captured.run_all()
    assert result.get() == "(([1],), {})"


def test_a_rollback_drops_only_its_own_tasks(captured: LocalMesh) -> None:
    with transaction.atomic():
        kept = cleanup.submit()
        with transaction.atomic():
            dropped = cleanup.submit()
            immediate = cleanup.with_options(on_commit=False).submit()
            transaction.set_rollback(True)
    assert [task.id for task in captured.tasks] == [immediate.id, kept.id]
    with pytest.raises(RefusedError, match="rolled back"):
        dropped.info()


@pytest.mark.parametrize("rolled_back", [None, "default", "pooled"])
def test_a_task_waits_for_every_database(captured: LocalMesh, rolled_back: str | None) -> None:
    with transaction.atomic("default"):
        with transaction.atomic("pooled"):
            both = cleanup.submit()
            one = cleanup.with_options(on_commit="pooled").submit()
            transaction.set_rollback(rolled_back == "pooled", "pooled")
        transaction.set_rollback(rolled_back == "default", "default")
    expected = {None: [one.id, both.id], "default": [one.id], "pooled": []}
    assert [task.id for task in captured.tasks] == expected[rolled_back]


def test_invalid_submissions_fail_inside_the_transaction(captured: LocalMesh) -> None:
    with transaction.atomic():
        with pytest.raises(RefusedError, match="unsupported type Order"):
            echo.delay(Order())
        with pytest.raises(RefusedError, match="on_commit"):
            cleanup.with_options(on_commit="missing").submit()
    assert captured.tasks == []


def test_a_failure_after_the_commit_is_reported(mesh: Any, caplog: Any) -> None:
    failures = []

    def record(submission: Any, error: Any, **_: Any) -> None:
        failures.append((submission.type, error.code))

    submission_failed.connect(record)
    with mesh.run(app):
        with transaction.atomic():
            rejected = app.submit("undeclared")
            later = note_of.submit(Order.objects.create(note="committed").id)
        assert later.result(60) == "committed"
    assert failures == [("undeclared", "unknown_type")]
    assert f"submitting undeclared {rejected.id} failed" in caplog.text
    with pytest.raises(RefusedError, match="undeclared"):
        rejected.result()


def test_a_handler_submits_a_committed_child_once(mesh: Any) -> None:
    with mesh.run(app):
        assert submit_in_transaction.submit().result(60) == ["shop"]


def test_the_outbox_receives_tasks_if_configured(
    start_worker: Any, settings: Any, pytestconfig: pytest.Config
) -> None:
    settings.TASKMESH = {**settings.TASKMESH, "OUTBOX": "default"}
    connection.ensure_connection()
    server = connection.connection.info
    url = f"postgresql://{server.user}@{server.host}:{server.port}/{server.dbname}"
    command = [*pytestconfig.getini("taskmesh_command"), "outbox"]
    variables = environment(DATABASE_URL=url)
    subprocess.run([*command, "init"], check=True, env=variables)
    with transaction.atomic():
        cleanup.submit()
        transaction.set_rollback(True)
    with transaction.atomic():
        result = echo.apply_async([1], expires=600)
    with connection.cursor() as cursor:
        cursor.execute("SELECT id FROM taskmesh_outbox")
        assert cursor.fetchall() == [(result.id,)]
    with pytest.raises(UnavailableError, match="relay"):
        result.handle.info()
    relay = [*command, "relay", "--nodes", settings.TASKMESH["NODES"][0]]
    with start_worker(), subprocess.Popen(relay, env=variables) as process:
        try:
            assert result.get(60) == "((1,), {})"
        finally:
            process.terminate()
