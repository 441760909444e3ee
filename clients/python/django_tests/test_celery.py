"""The Celery-compatible API keeps Celery's semantics."""

import errno
import functools
import threading
import time
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any
from unittest import mock
from uuid import uuid4

import pytest
from conftest import eventually
from django.db import transaction
from shop.tasks import autoretry, echo, fail, identity, retry_until, spin

from taskmesh import TaskFailedError
from taskmesh.django import (
    AsyncResult,
    Retry,
    UnsupportedFeatureError,
    app,
    celery_app,
    crontab,
    shared_task,
)
from taskmesh.testing import FakeContext, capture, eager


@pytest.fixture(params=["mesh", "eager"])
def running(request: pytest.FixtureRequest, transactional_db: None) -> Any:
    if request.param == "eager":
        scope = eager(app, propagate=False)
    else:
        scope = request.getfixturevalue("taskmesh_mesh").run(app)
    with scope:
        yield


def test_a_task_is_retried_only_if_it_asks(running: None) -> None:
    def outcome(result: AsyncResult) -> tuple[str, int]:
        task = result.handle.wait(60)
        return task.error.partition(":")[0], task.attempts

    assert outcome(fail.delay()) == ("KeyError", 1)
    assert outcome(retry_until.delay(2)) == ("MaxRetriesExceededError", 2)
    assert outcome(autoretry.delay(errno.ECONNRESET)) == ("ConnectionResetError", 3)
    assert outcome(autoretry.delay(errno.EACCES)) == ("PermissionError", 1)
    result = retry_until.delay(5, max_retries=5)
    assert result.get(60) == [result.id, 5]


@shared_task(max_retries=2)
def unbound(**options: Any) -> None:
    unbound.retry(countdown=0, **options)


def test_a_task_without_bind_can_retry(running: None) -> None:
    results = unbound.delay(), unbound.delay(max_retries=4)
    assert [one.handle.wait(60).attempts for one in results] == [3, 5]


@pytest.mark.parametrize(
    ("ending", "state"), [("return", "SUCCESS"), ("retry", "REVOKED"), ("raise", "REVOKED")]
)
def test_a_revoked_task_finishes_its_run_but_is_not_retried(
    mesh: Any, transactional_db: None, ending: str, state: str
) -> None:
    revoked, runs = threading.Event(), []

    @shared_task(bind=True)
    def revocable(self: Any) -> None:
        runs.append(self.request.retries)
        revoked.wait(60)
        if ending != "return" and len(runs) == 1:
            raise self.retry(countdown=0) if ending == "retry" else Retry()

    with mesh.run(app):
        result = revocable.delay()
        eventually("the task starts", lambda: runs)
        result.revoke()
        revoked.set()
        result.handle.wait(60)
        result.revoke(terminate=True)
        assert (result.state, runs) == (state, [0])


def test_a_task_revoked_before_its_commit_is_never_sent(transactional_db: None) -> None:
    with capture(app) as captured:
        with transaction.atomic():
            revoked, by_id, kept = (echo.delay(number) for number in range(3))
            revoked.revoke()
            revoked.revoke()
            AsyncResult(by_id.id).revoke()
        assert [task.id for task in captured.tasks] == [kept.id]
        assert (revoked.state, by_id.state) == ("REVOKED", "REVOKED")
        with pytest.raises(TaskFailedError):
            revoked.get()


def test_an_unknown_id_is_pending_and_can_be_revoked(mesh: Any) -> None:
    for result in map(AsyncResult, (str(uuid4()), "01ARZ3NDEKTSV4RRFFQ69G5FAV")):
        result.revoke()
        result.revoke(terminate=True)
        assert result.state == "PENDING"


def test_queued_positional_arguments_survive_a_rename() -> None:
    before = shared_task(name="renamed")(lambda a, b, *more, c=0: None)
    with capture(app) as captured:
        before.delay(1, 2, c=3)
        before.with_options(metadata={"order": 7}).submit(1, 2, 3)
        app.submit_many([before.submission(1, 2)])
        # A task that was submitted by name has no record of the positions.
        app.submit("renamed", {"x": 2, "b": 1, "*args": [3]})
        assert captured.tasks[0].data == {"a": 1, "b": 2, "c": 3}
        shared_task(name="renamed")(lambda b, x, *more, c=0: [b, x, *more, c])
        captured.run_all()
    results = [task.result for task in captured.tasks]
    assert results == [[1, 2, 3], [1, 2, 3, 0], [1, 2, 0], [1, 2, 3, 0]]


@pytest.mark.parametrize(
    ("fields", "expression"),
    [
        ({"hour": "22-6"}, "* 22-23,0-6 * * *"),
        ({"hour": "12,21-6/4"}, "* 12,21,1,5 * * *"),
        ({"day_of_week": "Friday-mon"}, "* * * * 5-6,0-1"),
        ({"day_of_month": "28-3", "month_of_year": "nov-feb"}, "* * 28-31,1-3 11-12,1-2 *"),
        ({"minute": "*/90", "day_of_week": "sun-sun"}, "0 * * * 0"),
        ({"minute": "*/5", "day_of_week": "mon-fri"}, "*/5 * * * mon-fri"),
    ],
)
def test_crontab_reads_ranges_as_celery_does(fields: dict[str, str], expression: str) -> None:
    assert crontab(**fields) == expression


def test_arguments_results_and_limits(running: None) -> None:
    args = (uuid4(), Decimal("1.10"), datetime.now(UTC), date.today(), b"\xff", 2**63 + 1)
    kwargs = {"args": [{"$type": "uuid", "$value": 1}], "self": None}
    result = echo.delay(*args, **kwargs)
    assert result.get(60) == repr((args, kwargs))
    assert identity.delay({"values": args}).get(60) == {"values": list(args)}
    assert (result.state, result.ready(), result.successful()) == ("SUCCESS", True, True)
    assert celery_app.send_task("shop.tasks.echo", [1], ignore_result=True).get(60) is None
    assert spin.apply_async(soft_time_limit=0.05).get(60) == "cleaned up"
    expired = echo.apply_async(expires=datetime.now(UTC) - timedelta(seconds=1))
    assert isinstance(expired.get(60, propagate=False), TaskFailedError)
    assert expired.state == "REVOKED"


def test_apply_async_options_reach_the_task() -> None:
    eta = datetime(2030, 1, 31, 12)
    with capture(app) as captured:
        echo.apply_async(eta=eta, queue="mail", priority=9, time_limit=30)
        echo.apply_async(countdown=90)
        assert echo.delay_on_commit(1) is None
    first, second, third = captured.tasks
    assert first.run_at == eta.replace(tzinfo=UTC)
    assert (first.queue, first.priority, first.timeout, first.max_attempts) == ("mail", 9, 30, 1000)
    assert second.run_at - second.created_at == timedelta(seconds=90)
    assert third.data == {"*args": [1]}


@pytest.mark.parametrize(
    ("options", "delays"),
    [
        ({}, [180, 180, 180]),
        ({"retry_kwargs": {"countdown": 7}}, [7, 7, 7]),
        ({"retry_backoff": True, "retry_jitter": False}, [1, 2, 4]),
        ({"retry_backoff": 5, "retry_backoff_max": 12, "retry_jitter": False}, [5, 10, 12]),
    ],
)
def test_retry_delays(options: dict[str, Any], delays: list[int]) -> None:
    @shared_task(autoretry_for=(Exception,), **options)
    def divide() -> float:
        return 1 / 0

    for attempt, delay in enumerate(delays, 1):
        with pytest.raises(Retry) as raised:
            FakeContext(attempt=attempt, max_attempts=4).run(divide)
        assert raised.value.seconds == delay
    assert divide.apply().handle.info().attempts == 4
    with pytest.raises(ZeroDivisionError):
        divide()


def test_retry_takes_the_arguments_of_celery() -> None:
    error = KeyError()
    assert Retry().seconds == 0
    retry = Retry("later", exc=error, when=5)
    assert (str(retry), retry.exc, retry.seconds) == ("later", error, 5)


def test_a_decorator_receives_the_arguments_as_they_were_passed() -> None:
    def with_prefix(function: Any) -> Any:
        return functools.wraps(function)(lambda *args: function("dear", *args))

    @shared_task
    @with_prefix
    def greet(prefix: str, name: str) -> str:
        return f"{prefix} {name}"

    assert greet.apply(["Ada"]).get() == "dear Ada"
    with mock.patch.object(greet, "delay") as delay:
        greet.delay("Ada")
    delay.assert_called_once_with("Ada")


@pytest.mark.parametrize(
    ("feature", "use"),
    [
        ("rate_limit", lambda: shared_task(rate_limit="1/s")(len)),
        ("serializer", lambda: shared_task(serializer="pickle")(len)),
        ("acks_late=False", lambda: shared_task(acks_late=False)(len)),
        ("base", lambda: shared_task(base=object)(len)),
        ("link", lambda: echo.apply_async(link=echo)),
        ("task_id", lambda: echo.apply_async(task_id="mine")),
        ("Task.s;", lambda: echo.s(1)),
        ("request.chain", lambda: echo.request.chain),
        ("kwargs", lambda: echo.retry(kwargs={"a": 1})),
        ("app.control", lambda: celery_app.control),
        ("AsyncResult.parent", lambda: echo.delay().parent),
    ],
)
def test_an_unsupported_feature_is_named(feature: str, use: Any) -> None:
    with pytest.raises(UnsupportedFeatureError, match=feature):
        use()


@pytest.mark.parametrize(("hours", "expires", "state"), [(1, 600, "SUCCESS"), (-1, 0, "REVOKED")])
def test_an_expiry_ignores_the_offset_of_the_clock(
    mesh: Any, transactional_db: None, monkeypatch: Any, hours: int, expires: int, state: str
) -> None:
    time_ns = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: time_ns() + hours * 3_600 * 10**9)
    with mesh.run(app):
        # The delay exceeds the error of the worker's estimate of the mesh's time.
        result = echo.apply_async(countdown=1, expires=expires)
        result.handle.wait(60)
        assert result.state == state
