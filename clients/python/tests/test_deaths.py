"""What follows a task's death: its alert, and the cancellation of its children."""

from collections.abc import Iterator
from dataclasses import asdict
from typing import Any

import pytest
from conftest import eventually

from taskmesh import App, NonRetryableError, PerKey, RefusedError, current_task
from taskmesh.testing import FakeContext, TemporaryMesh, capture, eager

app = App()
#: Whether `page` fails for the text "bad".
is_broken = True


@app.task(queue="alerts", max_attempts=7)
def alert(**dead: Any) -> dict[str, Any]:
    return dead


@app.task(on_dead=alert)
def charge() -> None:
    raise NonRetryableError("declined")


@app.task(on_parent_failure="cancel")
def page(text: str) -> str:
    if text == "bad" and is_broken:
        raise NonRetryableError("unreadable")
    return text


@app.workflow
def document(raises: bool) -> dict[str, Any]:
    page.submit("bad")
    page.with_options(queue="held").submit("held")
    children = current_task().wait_for_children(fail_fast=True)
    if children.dead and raises:
        raise NonRetryableError("a page has failed")
    return asdict(children) | {"statuses": [one.status for one in children.results()]}


@pytest.fixture
def mesh(taskmesh_mesh: TemporaryMesh) -> Iterator[TemporaryMesh]:
    with taskmesh_mesh.run(app):
        app.queues.pause("held")
        yield taskmesh_mesh


def assert_reports(task: Any, id: str) -> None:
    error = {"name": "NonRetryableError", "message": "declined"}
    dead = {"id": id, "type": "charge", "queue": "default", "concurrencyKey": "7", "error": error}
    assert (task.result, task.queue, task.max_attempts) == (dead, "alerts", 7)


def test_a_dead_task_submits_its_alert(mesh: TemporaryMesh) -> None:
    dead = charge.with_options(concurrency_key=7).submit().wait(timeout=60)

    assert (dead.status, dead.on_dead) == ("dead", "alert")
    reported = eventually("the alert has run", lambda: app.find(type="alert", status="completed"))
    assert_reports(reported, dead.id)
    assert app.schedules.put("billing", "@daily", "charge").on_dead == "alert"
    assert app.schedules.put("pages", "@daily", "page", {"text": "a"}).on_dead is None


def test_a_client_declares_an_alert_that_no_worker_has(taskmesh_mesh: TemporaryMesh) -> None:
    client = App(taskmesh_mesh.nodes)
    first, second = (client.task(name=name)(print) for name in ("first", "second"))
    try:
        assert first.with_options(on_dead=second).submit().info().on_dead == "second"
        for invalid in ("unknown", "", print):
            with pytest.raises(RefusedError):
                first.with_options(on_dead=invalid).submit()
    finally:
        client.close()


def test_a_dead_task_holds_its_ordered_key_until_a_reset(mesh: TemporaryMesh) -> None:
    app.queues.limit("ledger", per_key=PerKey(ordered=True))
    entry = page.with_options(queue="ledger", concurrency_key="ada")
    assert entry.submit("bad").wait(timeout=60).status == "dead"

    mesh.reset()

    assert entry.submit("good").result(timeout=60) == "good"


def test_the_eager_mode_runs_the_alert() -> None:
    with eager(app) as local:
        with pytest.raises(NonRetryableError):
            charge.with_options(concurrency_key=7).submit()
        dead, reported = local.tasks
        assert_reports(reported, dead.id)


EARLY = {"total": 2, "completed": 0, "dead": 1, "cancelled": 0, "statuses": ["dead"]}


def test_fail_fast_returns_at_the_first_failure(mesh: TemporaryMesh) -> None:
    assert document.submit(raises=False).result(timeout=60) == EARLY


def test_a_retry_continues_the_children_that_a_failure_has_cancelled(
    mesh: TemporaryMesh, monkeypatch: pytest.MonkeyPatch
) -> None:
    parent = document.submit(raises=True)
    assert parent.wait(timeout=60).status == "dead"
    held = app.handle(app.find(parent=parent.id, queue="held").id).wait(timeout=60)
    assert (held.status, held.on_parent_failure) == ("cancelled", "cancel")

    monkeypatch.setitem(globals(), "is_broken", False)
    app.queues.resume("held")
    parent.retry(failed=True)

    assert parent.result(timeout=60)["statuses"] == ["completed", "completed"]


def test_the_capture_mode_fails_fast_and_cancels_children() -> None:
    with capture(app, propagate=False) as local:
        early = document.submit(raises=False)
        local.run_all()
        assert early.result() == EARLY
        document.submit(raises=True)
        local.run_all()
        assert [one.status for one in local.tasks[3:]] == ["dead", "dead", "cancelled"]


def test_fail_fast_excludes_descendants() -> None:
    @App().workflow
    def crawl() -> None:
        current_task().wait_for_children(descendants=True, fail_fast=True)

    with pytest.raises(NonRetryableError, match="fail_fast cannot be combined"):
        FakeContext().run(crawl)
