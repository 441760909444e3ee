"""Runs `manage.py taskmesh_worker` in a separate process."""

import asyncio
import os
from pathlib import Path
from typing import Any

import pytest
from billing import tasks as billing
from conftest import eventually
from django.core.exceptions import ImproperlyConfigured
from django.db import connection
from shop import tasks

from taskmesh import ScheduleSpec
from taskmesh.django import app
from taskmesh.django.schedules import sync_schedules


def drop_connections() -> None:
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity "
            "WHERE datname = current_database() AND pid <> pg_backend_pid()"
        )
        assert cursor.rowcount > 0


@pytest.mark.parametrize("pool", ["thread", "process"])
def test_tasks_use_the_database_in_every_pool(start_worker: Any, pool: str) -> None:
    def sessions() -> set[int]:
        handles = app.submit_many(
            task.submission(alias)
            for task in (tasks.session, tasks.async_session)
            for alias in ["default", "pooled"] * 3
        )
        return {handle.result(60) for handle in handles}

    with start_worker("--pool", pool, "-c", "1") as worker:
        assert tasks.cleanup.submit().result(60) == "shop"
        assert billing.cleanup.submit().result(60) == "billing"
        assert tasks.has_started.submit().result(60)
        batch = app.submit_many(map(tasks.count_notes.submission, ["unused", "unknown"]))
        assert [handle.result(60) for handle in batch] == [0, 0]
        earlier = sessions()
        drop_connections()
        assert sessions().isdisjoint(earlier)
        for alias in ("default", "pooled"):
            before, child, after = tasks.sessions_around_fork.submit(alias).result(60)
            assert before == after != child
        worker.process.terminate()
        assert worker.process.wait(60) == 0


def test_a_crash_runs_a_task_again_without_a_retry(start_worker: Any, tmp_path: Path) -> None:
    with start_worker():
        result = tasks.hang_once.delay(str(tmp_path / "started"))
        eventually("the task reports its state", lambda: result.info == {"done": 1})
        eventually("the result has that state", lambda: result.state == "WORKING")
    with start_worker():
        assert result.get(60) == 0


def test_schedules_follow_the_settings(start_worker: Any, settings: Any) -> None:
    monthly = settings.FIRST_MONDAY
    schedules = {
        "echo often": {"task": "shop.tasks.echo", "schedule": 0.2, "args": [1], "kwargs": {"a": 2}},
        "monthly": {"task": "shop.tasks.cleanup", "schedule": monthly, "options": {"queue": "q"}},
    }
    with start_worker(config={"SCHEDULES": schedules}) as worker:
        worker.logs("synced 2 schedules")
        stored = app.schedules.get("monthly")
        assert (stored.queue, stored.timezone, stored.owner) == ("q", "Europe/Berlin", None)
        assert stored.next_at.weekday() == 0
        assert stored.next_at.day <= 7
        assert app.schedules.run("echo-often").result(60) == "((1,), {'a': 2})"
    schedules["monthly"]["schedule"] = "99 * * * *"
    schedules["misspelled"] = {"task": "shop.tasks.ecoh", "schedule": 60}
    schedules["renamed"] = schedules.pop("echo often")
    with start_worker(config={"SCHEDULES": schedules}) as worker:
        worker.logs("synced 1 schedules")
        worker.logs("skipped a schedule", 2)
        crons = {one.name: one.cron for one in app.schedules.list()}
        assert crons == {"monthly": stored.cron, "renamed": ""}
        assert tasks.cleanup.submit().result(60) == "shop"


@pytest.fixture
def sync(mesh: Any, settings: Any) -> Any:
    """Syncs schedules that are given as name=task, and returns the stored types by name."""

    def sync(owner: str | None = None, **declared: Any) -> dict[str, str]:
        entries = {key: {"task": one.name, "schedule": "@yearly"} for key, one in declared.items()}
        settings.TASKMESH = {**settings.TASKMESH, "SCHEDULES": entries, "SCHEDULE_OWNER": owner}
        asyncio.run(sync_schedules())
        return {one.name: one.type for one in app.schedules.list()}

    settings.ROOT_URLCONF = "config.urls"
    return sync


def test_projects_with_one_package_name_keep_their_schedules(sync: Any, settings: Any) -> None:
    first = sync(first=tasks.echo, nightly=tasks.cleanup)
    settings.SECRET_KEY = "another project"
    with pytest.raises(ImproperlyConfigured, match="nightly may belong to another application"):
        sync(rejected=tasks.echo, nightly=billing.cleanup)
    assert sync(second=tasks.echo) == first | {"second": tasks.echo.name}
    assert sync() == first


def test_a_worker_stops_if_another_application_has_its_schedule(start_worker: Any) -> None:
    app.schedules.put("nightly", "@yearly", billing.cleanup.name)
    schedules = {"nightly": {"task": "shop.tasks.cleanup", "schedule": "@daily"}}
    with start_worker(config={"SCHEDULES": schedules}) as worker:
        assert worker.process.wait(60) == 1
        assert "CommandError: the schedule nightly may belong" in worker.log.read_text()
    assert app.schedules.get("nightly").type == billing.cleanup.name


def test_only_its_own_project_deletes_the_schedule_of_a_removed_task(
    sync: Any, monkeypatch: Any
) -> None:
    stored = sync(nightly=tasks.cleanup)
    monkeypatch.delitem(app.tasks, tasks.cleanup.name)
    with monkeypatch.context() as patch:
        patch.setattr("settings.__file__", "/copy/settings.py")
        assert sync() == stored
    assert sync() == {}


@pytest.mark.parametrize("owner", [None, "shop"])
def test_schedules_of_an_older_release_are_adopted_if_listed(sync: Any, owner: str | None) -> None:
    spec = ScheduleSpec("@monthly", tasks.cleanup.name)
    app.schedules.sync("config", {"listed": spec, "foreign": spec})
    app.schedules.pause("listed")
    sync(owner, listed=tasks.cleanup)
    adopted = app.schedules.get("listed")
    assert (adopted.cron, adopted.paused, adopted.owner) == ("@yearly", True, owner or "config")
    assert list(sync(owner)) == ["foreign"]


def test_debug_reloads_changed_code_even_after_an_error(start_worker: Any, tmp_path: Path) -> None:
    module = tmp_path / "edited.py"
    source = "from taskmesh.django import task\n@task\ndef version(): return "
    module.write_text(source + "1")
    variables = {
        "TEST_DEBUG": "1",
        "PYTHONDONTWRITEBYTECODE": "1",
        "PYTHONPATH": os.pathsep.join([str(tmp_path), os.getenv("PYTHONPATH", "")]),
    }
    with start_worker(config={"IMPORTS": ["edited"]}, **variables) as worker:

        def edit(code: str) -> None:
            def is_reloading() -> bool:
                if worker.log.read_text().count("changed, reloading") > reloads:
                    return True
                # The reloader misses changes made before it first checks the file.
                module.touch()
                return False

            reloads = worker.log.read_text().count("changed, reloading")
            # Replaced atomically, so that a restarting worker never imports an empty file.
            draft = module.with_suffix(".draft")
            draft.write_text(source + code)
            draft.replace(module)
            eventually("the worker is reloading", is_reloading)

        assert app.submit("edited.version").result(60) == 1
        edit("(")
        worker.logs("SyntaxError")
        edit("2")
        worker.logs("takes tasks", 2)
        assert app.submit("edited.version").result(60) == 2
