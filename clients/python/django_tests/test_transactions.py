"""Submissions inside atomic()."""

import json
import socket
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from billing import tasks as billing
from conftest import HERE, environment, eventually
from django.db import connection, transaction
from shop.models import Order
from shop.tasks import cleanup, echo, note_of, submit_in_transaction

from taskmesh import Backoff, Debounce, RefusedError, Retention, UnavailableError
from taskmesh.django import AsyncResult, app, submission_failed, task
from taskmesh.gen.cluster_service_pb2 import GetClusterResponse
from taskmesh.testing import LocalMesh, capture
from taskmesh.transport.connection import Connection
from taskmesh.transport.mesh import Mesh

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


def test_the_commit_raises_a_rejection_after_its_other_work(mesh: Any, caplog: Any) -> None:
    failures = []

    def record(submission: Any, error: Any, **_: Any) -> None:
        failures.append((submission.type, error.code))

    submission_failed.connect(record)
    with mesh.run(app):
        with pytest.raises(RefusedError, match="has committed"), transaction.atomic():
            rejected = app.submit("undeclared")
            transaction.on_commit(lambda: failures.append("callback"))
            later = note_of.submit(Order.objects.create(note="committed").id)
        assert later.result(60) == "committed"
    assert failures == [("undeclared", "unknown_type"), "callback"]
    assert f"submitting undeclared {rejected.id} failed" in caplog.text
    with pytest.raises(RefusedError, match="undeclared"):
        rejected.result()


def nested(depth: int) -> Any:
    return json.loads("[" * depth + "]" * depth)


DAY = 86_400
AHEAD = 3_660 * DAY
#: An option, a value at its limit, and values beyond it.
LIMITS = [
    ("data", "é" * (2**19 - 1), "é" * 2**19, {1: 0, "1": 0}),
    ("data", nested(100), nested(101)),
    ("queue", "q" * 63, "q" * 64, "build:large", "q\n"),
    ("priority", 9, 10),
    ("max_attempts", 1_000, 1_001, 0),
    ("timeout", DAY, DAY + 1),
    ("delay", AHEAD, AHEAD + 1, -1),
    ("deadline", AHEAD, AHEAD + 1, 0),
    ("run_at", *(datetime(year, 1, 1, tzinfo=UTC) for year in (1970, 1969, 2999))),
    ("backoff", Backoff(DAY, jitter=1), Backoff(DAY + 1), Backoff(1, jitter=2)),
    ("unique_key", "😀" * 128, "😀" * 129, "a\0"),
    ("idempotency_key", "k", "", "\x85"),
    ("concurrency_key", "k", ""),
    ("requires", ["l" * 128] * 16, ["l"] * 17, ["l" * 129], [""]),
    ("metadata", {"a": "v" * 256}, {"a": ""}, {"a b": 1}, {str(n): n for n in range(17)}),
    ("after", [], ["first"]),
    ("on_dependency_failure", None, "run"),
    ("on_dead", cleanup, "", "a" * 129),
    ("uses", {}, {"a b": 1}, {"llm": 0}, {f"l{n}": 1 for n in range(9)}),
    ("debounce", Debounce("k", 1, 1), Debounce("k", 2, 1), Debounce("", 1)),
    ("retention", Retention(dead=AHEAD), Retention(dead=AHEAD + 1)),
]
CONFLICTS = [
    {"delay": 5, "deadline": 5},
    {"delay": 0, "run_at": datetime.now(UTC)},
    {"delay": 0, "debounce": Debounce("k", 1)},
]


def test_what_the_mesh_rejects_raises_before_the_commit(mesh: Any) -> None:
    with transaction.atomic():
        accepted = [app.submit(cleanup.name, **{name: valid}) for name, valid, *_ in LIMITS]
        for options in [{name: one} for name, _, *values in LIMITS for one in values] + CONFLICTS:
            for on_commit in (True, False):
                with pytest.raises(RefusedError) as rejection:
                    app.submit(cleanup.name, on_commit=on_commit, **options)
                assert rejection.value.code == "invalid_field"
    assert {handle.info().type for handle in accepted} == {cleanup.name}


@pytest.mark.parametrize("limit", [2_048, 2**21])
def test_the_size_limit_is_that_of_the_mesh(mesh: Any, monkeypatch: Any, limit: int) -> None:
    async def get_cluster(*_: Any, **__: Any) -> GetClusterResponse:
        return GetClusterResponse(max_data_bytes=limit)

    with monkeypatch.context() as patch, transaction.atomic():
        patch.setattr(Mesh, "call", get_cluster)
        app.submit(cleanup.name, "x" * (limit - 2))
        with pytest.raises(RefusedError, match=f"at most {limit} bytes"):
            app.submit(cleanup.name, "x" * (limit - 1))
        transaction.set_rollback(True)


def test_a_declared_task_waits_for_its_first_worker(mesh: Any) -> None:
    undeployed = task(name="undeployed")(lambda: "deployed")
    with transaction.atomic():
        handle = undeployed.submit()
    assert handle.info().status == "pending"
    assert app.schedules.put("undeployed", "@yearly", undeployed.name).type == undeployed.name
    with mesh.run(app):
        assert handle.result(60) == "deployed"


def test_a_failing_callback_drops_only_other_callbacks(captured: LocalMesh) -> None:
    counts = []
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        ids = [cleanup.submit().id]
        transaction.on_commit(lambda: counts.append(len(captured.tasks)))
        transaction.on_commit(lambda: 1 / 0)
        ids += [cleanup.submit().id, echo.delay().id]
        transaction.on_commit(counts.clear)
        with transaction.atomic():
            cleanup.submit()
            transaction.set_rollback(True)
    assert ([task.id for task in captured.tasks], counts) == (ids, [1])


@pytest.mark.parametrize("code", ["overloaded", "outcome_unknown"])
def test_a_temporary_failure_is_retried_in_order(mesh: Any, monkeypatch: Any, code: str) -> None:
    submit, tries = Connection.submit, []

    async def unreliable(self: Connection, request: Any) -> Any:
        tries.append(request.id)
        if len(tries) > 2 or code == "outcome_unknown":
            response = await submit(self, request)
        if len(tries) <= 2:
            raise UnavailableError(code, "injected")
        return response

    monkeypatch.setattr(Connection, "submit", unreliable)
    monkeypatch.setattr("taskmesh.django.deferred.RETRY_INTERVAL_SECONDS", 0.01)
    with transaction.atomic():
        first, second = (echo.apply_async([number], concurrency_key=code) for number in (1, 2))
    assert tries == [first.id] * 3 + [second.id]
    assert app.cancel_many(concurrency_key=code) == 2


@pytest.fixture
def outage(settings: Any) -> Iterator[dict[str, Any]]:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        config = {"NODES": f"127.0.0.1:{closed.getsockname()[1]}", "TIMEOUT": 0.1}
        settings.TASKMESH = {**config, "TEST_MODE": "mesh"}
        yield config


def test_an_outage_fails_the_view_and_signals_each_task(outage: Any) -> None:
    failures = []

    def record(error: Any, **_: Any) -> None:
        failures.append(error.code)

    def view(_: Any) -> None:
        Order.objects.create(note="committed")
        billing.describe.enqueue(7)
        cleanup.submit()

    submission_failed.connect(record)
    with pytest.raises(UnavailableError, match="submitting 2 of its tasks failed"):
        transaction.atomic(view)(None)
    assert Order.objects.count() == 1
    # The second task does not wait for the timeout again.
    assert failures[1:] == ["not_submitted"]


COMMAND = """
from django.db import transaction
from shop.tasks import echo
with transaction.atomic():
    echo.delay()
"""


def test_an_outage_fails_a_command(outage: Any) -> None:
    variables = environment(
        TEST_DATABASE=connection.settings_dict["NAME"], TEST_TASKMESH=json.dumps(outage)
    )
    command = [sys.executable, "manage.py", "shell", "-v0", "-c", COMMAND]
    process = subprocess.run(
        command, cwd=HERE, env=variables, timeout=60, capture_output=True, check=False
    )
    assert (process.returncode, b"has committed" in process.stderr) == (1, True)


def test_a_failed_submission_fails_the_task(mesh: Any) -> None:
    @task(name="submits_undeclared", max_attempts=1)
    def parent() -> None:
        with transaction.atomic():
            app.submit("undeclared")

    with mesh.run(app):
        assert "undeclared" in (parent.submit().wait(60).error or "")


def test_a_handler_submits_a_committed_child_once(mesh: Any) -> None:
    with mesh.run(app):
        assert submit_in_transaction.submit().result(60) == ["shop"]


def outbox_ids() -> list[str]:
    with connection.cursor() as cursor:
        cursor.execute("SELECT id FROM taskmesh_outbox")
        return [id for (id,) in cursor.fetchall()]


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
        revoked = echo.delay(2)
        revoked.revoke()
    assert revoked.state == "REVOKED"
    assert outbox_ids() == [result.id]
    with pytest.raises(UnavailableError, match="relay"):
        result.handle.info()
    with transaction.atomic():
        transaction.on_commit(lambda: in_callback.revoke())
        in_callback, in_savepoint, by_id, resent = (
            echo.apply_async([number], concurrency_key="k") for number in range(4)
        )
        with transaction.atomic():
            in_savepoint.revoke()
            transaction.set_rollback(True)
    AsyncResult(by_id.id).revoke()
    assert (by_id.state, by_id.id in outbox_ids()) == ("REVOKED", False)
    # The row remains, so the relay sends it as if it had already read it.
    with transaction.atomic():
        resent.revoke()
        transaction.set_rollback(True)
    assert resent.id in outbox_ids()
    with transaction.atomic():
        enqueued = billing.describe.enqueue(7)
    enqueued.refresh()
    assert (enqueued.status, billing.describe.get_result(enqueued.id).args) == ("READY", [7])
    relay = [*command, "relay", "--nodes", settings.TASKMESH["NODES"][0]]
    with start_worker(), subprocess.Popen(relay, env=variables) as process:
        try:
            assert result.get(60) == "((1,), {})"
            eventually("the outbox is empty", lambda: not outbox_ids())
            for one in (in_callback, in_savepoint, by_id, resent):
                assert (AsyncResult(one.id).state, one.handle.info().attempts) == ("REVOKED", 0)
            by_id.handle.retry()
            assert by_id.get(60) == "((2,), {})"
        finally:
            process.terminate()
