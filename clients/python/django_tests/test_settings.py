"""Settings, task names and the isolation of tests."""

import subprocess
import sys
from typing import Any
from unittest.mock import Mock

import pytest
from conftest import HERE, environment
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from shop.models import Order
from shop.tasks import cleanup, count_orders, note_of

from taskmesh import current_task
from taskmesh.django import app, task

at_import = cleanup.submit().info()


def schedule(**entry: Any) -> dict[str, Any]:
    return {"SCHEDULES": {"nightly": {"task": "shop.tasks.cleanup", "schedule": 60, **entry}}}


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ([], "TASKMESH must be a dict"),
        ({"NODE": "a:1"}, "TASKMESH['NODE'] is not a valid key; did you mean 'NODES'?"),
        ({"NODES": 5}, "TASKMESH['NODES'] must be an address"),
        ({"MODE": "sync"}, "TASKMESH['MODE'] must be"),
        ({"OUTBOX": "missing"}, "TASKMESH['OUTBOX'] must be the alias"),
        (schedule(task="cleanup"), "['nightly']['task'] is 'cleanup', which is not declared"),
        (schedule(schedule=None), "['nightly']['schedule'] is required"),
        (schedule(timezone="Mars"), "['nightly']['timezone'] must be"),
        (schedule(args=[1]), "['nightly'] is not valid: too many positional arguments"),
        (schedule(options={"link": 1}), "apply_async(link=...)"),
    ],
)
def test_a_check_names_the_invalid_key(settings: Any, value: Any, message: str) -> None:
    settings.TASKMESH = value
    (error,) = checks.run_checks(tags=["taskmesh"])
    assert error.is_serious()
    assert message in error.msg


def test_an_invalid_setting_also_fails_a_submission(settings: Any) -> None:
    settings.TASKMESH = {"TIMEOUT": -1}
    with pytest.raises(ImproperlyConfigured, match="TIMEOUT"):
        cleanup.submit()


def test_celery_settings_are_rejected_unless_celery_reads_them(
    settings: Any, monkeypatch: Any
) -> None:
    settings.CELERY_TASK_ALWAYS_EAGER = True
    (error,) = checks.run_checks(tags=["taskmesh"])
    assert error.is_serious() and "CELERY_TASK_ALWAYS_EAGER" in error.msg
    monkeypatch.setitem(sys.modules, "celery._state", Mock(_get_active_apps=lambda: ["shop"]))
    assert checks.run_checks(tags=["taskmesh"]) == []


def test_long_names_stay_distinct_and_fit_the_mesh(mesh: Any, transactional_db: None) -> None:
    names = [f"{package}.{'module.' * 20}cleanup" for package in ("first", "second")]
    declared = [task(name=name)(lambda name=name: name) for name in names]
    assert [(len(one.name), one.name[-8:]) for one in declared] == [(128, ".cleanup")] * 2
    with mesh.run(app):
        assert [app.submit(name).result(60) for name in names] == names


def test_two_functions_cannot_share_a_name() -> None:
    with pytest.raises(ValueError, match=r"already declared by shop\.tasks\.cleanup"):
        task(name=cleanup.name)(lambda: None)


def test_pytest_captures_tasks_by_default() -> None:
    assert at_import.status == cleanup.submit().info().status == "pending"


def test_djangos_runner_captures_tasks_by_default() -> None:
    command = [sys.executable, "manage.py", "test", "shop.runner_tests"]
    variables = environment(TEST_DATABASE="runner")
    run = subprocess.run(command, cwd=HERE, env=variables, capture_output=True, check=False)
    assert b"Ran 1 test" in run.stderr
    assert run.returncode == 0, run.stderr


def test_eager_tasks_share_the_transaction_of_the_test(
    db: None, settings: Any, django_capture_on_commit_callbacks: Any
) -> None:
    settings.TASKMESH = {"TEST_MODE": "eager"}
    order = Order.objects.create(note="uncommitted")
    assert note_of.submit(order.id).result() == "uncommitted"
    with django_capture_on_commit_callbacks(execute=True), transaction.atomic():
        count = count_orders.submit()
        Order.objects.create()
    assert count.result() == 2


def test_a_workflow_is_named_like_a_task_and_retries_its_steps(settings: Any) -> None:
    settings.TASKMESH = {"TEST_MODE": "eager"}
    charge = Mock(side_effect=[OSError, "paid"])

    @app.workflow(on_commit=False)
    def checkout() -> Any:
        return [current_task().step("charge", charge), current_task().attempt]

    assert app.tasks[f"{__name__}.checkout"].submit().result() == ["paid", 1]


def test_the_setting_is_optional(settings: Any, taskmesh_mesh: Any, monkeypatch: Any) -> None:
    del settings.TASKMESH
    app._reload_settings()
    monkeypatch.setattr("taskmesh.django.registry.is_testing", lambda: False)
    monkeypatch.delenv("TASKMESH_NODES", raising=False)
    assert app.config.target().nodes == ("localhost:50051",)

    monkeypatch.setenv("TASKMESH_CONNECTION_STRING", f"taskmesh://{taskmesh_mesh.nodes[0]}")
    assert checks.run_checks(tags=["taskmesh"]) == []
    assert cleanup.submit().id in [one.id for one in app.list()]
    app._reload_settings()
