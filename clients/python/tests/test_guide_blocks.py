"""The guides' Python blocks on schedules, keys, priorities and managing tasks run as printed."""

import re
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import pytest
from conftest import eventually

import taskmesh
from taskmesh import App, Debounce, current_task
from taskmesh.testing import TemporaryMesh

GUIDE = Path(__file__).parents[3] / "docs/guide"


@pytest.fixture
def app(taskmesh_mesh: TemporaryMesh) -> Iterator[App]:
    app = App()
    for name in ("remind", "reindex", "post", "invoice"):
        app.task(name=name)(lambda **_: current_task().concurrency_key)
    with taskmesh_mesh.run(app):
        yield app


def run_blocks(page: str, app: App, **names: object) -> None:
    scope = vars(taskmesh) | {"app": app} | names
    for block in re.findall(r"```python\n(.*?)```", (GUIDE / page).read_text(), re.DOTALL):
        exec(block, scope)  # noqa: S102


def test_schedules(app: App) -> None:
    run_blocks("schedules.md", app, datetime=datetime, UTC=UTC)

    assert app.schedules.get("nightly").unique_key == "nightly"
    assert app.schedules.get("trial:reminders").every == 86_400
    assert app.schedules.get("billing:rates").owner == "billing"


def test_task_keys(app: App) -> None:
    run_blocks("task-keys.md", app, document=SimpleNamespace(id="doc-7"), version=1)

    assert [task.status for task in app.list(unique_key="order-17")] == ["cancelled"]
    assert [task.debounce for task in app.list(debounce_key="doc-7")] == [Debounce("doc-7", 2, 30)]


def test_concurrency_keys(app: App) -> None:
    run_blocks("concurrency-keys.md", app)

    assert app.queues.get("ledger").per_key == taskmesh.PerKey(ordered=True)
    eventually(
        "the entries are posted", lambda: len([*app.list(type="post", status="completed")]) == 3
    )
    assert [task.result for task in app.list(type="post", order="oldest")] == ["ada", "ada", "bob"]


def test_limits(app: App) -> None:
    run_blocks("limits.md", app)

    eventually("the task has taken its amount", lambda: app.limits.get("llm").used == 900)


def test_batches(taskmesh_mesh: TemporaryMesh) -> None:
    async def embed(texts: list[str]) -> list[list[float]]:
        return [[len(text)] for text in texts]

    app = App(taskmesh_mesh.nodes)
    run_blocks("batches.md", app, model=SimpleNamespace(embed=embed))
    app.close()

    with taskmesh_mesh.run(app):
        task = eventually("it has run", lambda: app.find(type="embed", status="completed"))
    assert task.result == [5]


def test_priorities(app: App) -> None:
    run_blocks("priorities.md", app)

    assert eventually("the task is listed", lambda: app.find(text="password reset")).priority == 8
    assert app.queues.get("mail").weight == 3
    assert app.queues.get("reports").concurrency == 2


def test_managing_tasks(app: App, capsys: pytest.CaptureFixture[str]) -> None:
    edited = app.submit("remind", {"to": "old@example.com"}, delay=3_600)
    cancelled = app.submit("remind", {}, queue="mail", delay=3_600)
    app.submit("remind", {"to": "ada@example.com"}, delay=3_600)
    eventually("the last task is listed", lambda: app.find(text="ada@example.com"))

    run_blocks("managing-tasks.md", app, id=edited.id, data={})

    assert cancelled.id in capsys.readouterr().out
    task = edited.wait(timeout=60)
    assert (task.status, task.data, task.priority) == ("completed", {"to": "new@example.com"}, 8)
    assert cancelled.wait(timeout=60).status == "cancelled"
    assert app.find(text="ada@example.com") is None
    assert app.queues.get("mail").retention == taskmesh.QueueRetention(completed=60, dead_count=500)
    invoice = eventually("the invoice is listed", lambda: app.find(type="invoice"))
    assert invoice.retention == taskmesh.Retention(completed=30 * 86_400)
