"""The settings of keys, named limits, and the removal of a tenant."""

import asyncio
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from typing import Any

import pytest

from taskmesh import App, KeyRemoval, KeySettings, Rate, RefusedError, RetryAfterError, current_task
from taskmesh.client.limits import Limits
from taskmesh.testing import FakeContext, TemporaryMesh, eager

app = App()


@app.task
def plain() -> None:
    pass


@app.task(uses={"llm": 900})
def summarize() -> None:
    pass


@app.workflow
def outline() -> None:
    summarize.with_options(uses={"llm": 5}).invoke()


@app.workflow
def back_off() -> None:
    app.limits.block("llm", 30)
    current_task().sleep("rest", 0.01)
    current_task().step("last", print)


@app.workflow
async def aback_off() -> None:
    ctx = current_task()
    for _ in range(2):
        await app.limits.ablock("llm", timedelta(seconds=30))
        await ctx.asleep("rest", 0.01)


@pytest.fixture
def mesh(taskmesh_mesh: TemporaryMesh) -> Iterator[TemporaryMesh]:
    with taskmesh_mesh.run(app):
        app.limits.set("llm", rate=Rate(1_200_000, per=60), concurrency=200)
        yield taskmesh_mesh
        taskmesh_mesh.reset()
        app.limits.delete("llm")


def test_a_change_keeps_what_it_omits(mesh: TemporaryMesh) -> None:
    app.keys.limit(42, queue="pages", concurrency=30, rate=Rate(5, per=2), weight=4)
    app.keys.limit(42, queue="pages", rate=None)
    key = asyncio.run(app.keys.alimit(42, concurrency=50))

    assert (key.key, key.concurrency, key.weight) == ("42", 50, None)
    assert key.queues == {"pages": KeySettings(False, 30, None, 4, running=0)}
    assert app.keys.get("42") == key and key in app.keys.list(queue="pages")

    limit = app.limits.set("llm", concurrency=None)
    assert (limit.concurrency, limit.rate.count, limit.rate.per) == (None, 1_200_000, 60)
    assert app.limits.get("llm") == limit and limit in app.limits.list()


def test_a_paused_key_holds_back_only_its_own_tasks(mesh: TemporaryMesh) -> None:
    assert app.keys.pause("acme").paused
    held = plain.with_options(concurrency_key="acme").submit()
    plain.with_options(concurrency_key="other").submit().result(timeout=60)
    assert (held.info().status, held.info().attempts) == ("pending", 0)

    assert not app.keys.resume("acme").paused
    held.result(timeout=60)


def test_uses_applies_in_a_definition_a_submission_a_child_and_a_schedule(
    mesh: TemporaryMesh,
) -> None:
    assert summarize.submit().wait(timeout=60).uses == {"llm": 900}
    assert app.submit("plain", uses={"llm": 20}).wait(timeout=60).uses == {"llm": 20}
    assert app.submit("summarize", uses={}).wait(timeout=60).uses == {}
    outline.submit().result(timeout=60)

    assert app.limits.get("llm").used == 925
    assert app.schedules.put("digest", "@daily", "summarize").uses == {"llm": 900}


@pytest.mark.parametrize("workflow", [back_off, aback_off])
def test_a_handler_blocks_every_user_of_a_limit(mesh: TemporaryMesh, workflow: Any) -> None:
    workflow.submit().result(timeout=60)
    app.limits.block("llm", 0)
    assert app.limits.get("llm").blocked_until > datetime.now(UTC)
    held = summarize.submit()
    plain.submit().result(timeout=60)
    assert held.info().attempts == 0

    app.limits.unblock("llm")
    held.result(timeout=60)
    app.limits.block("llm", 600)
    mesh.reset()
    assert app.limits.get("llm").blocked_until is None


@pytest.mark.parametrize(("workflow", "blocks"), [(back_off, 1), (aback_off, 2)])
def test_a_replay_does_not_block_again(
    monkeypatch: pytest.MonkeyPatch, workflow: Any, blocks: int
) -> None:
    sent, send = [], Limits._block
    monkeypatch.setattr(Limits, "_block", lambda *args: sent.append(args) or send(*args))

    (ctx := FakeContext()).run(workflow)

    assert (ctx.blocked, len(sent)) == ({"llm": 30}, blocks)
    with eager(app) as local:
        workflow.submit()
        assert summarize.submit().info().uses == {"llm": 900} and local.blocked == {"llm": 30}


@pytest.mark.parametrize(
    ("header", "seconds"), [("120", 120), (timedelta(minutes=10), 600), ("9999999", 86_400)]
)
def test_a_retry_after_header_is_taken_as_it_is(
    mesh: TemporaryMesh, header: str | timedelta, seconds: int
) -> None:
    now = datetime.now(UTC)
    text = header if isinstance(header, str) else format_datetime(now + header, usegmt=True)

    app.limits.block("llm", text)

    blocked = app.limits.get("llm").blocked_until - now
    assert [blocked.total_seconds(), RetryAfterError(text).seconds] == pytest.approx(
        [seconds, seconds], abs=60
    )
    assert RetryAfterError(None).seconds == RetryAfterError("soon").seconds == 1


def test_a_limit_in_use_cannot_be_deleted(mesh: TemporaryMesh) -> None:
    app.schedules.put("digest", "@daily", "summarize")

    with pytest.raises(RefusedError, match="a schedule uses") as rejection:
        app.limits.delete("llm")

    assert rejection.value.code == "not_deletable"


def test_a_tenant_is_removed_with_its_queue(mesh: TemporaryMesh) -> None:
    options: Any = {"concurrency_key": "gone", "queue": "own"}
    app.keys.pause("gone")
    app.submit_many(plain.with_options(**options).submission() for _ in range(1_200))
    app.schedules.put("report", "@daily", "plain", **options)
    with pytest.raises(RefusedError):
        app.queues.remove("own")

    assert app.keys.remove("gone") == KeyRemoval(tasks=1_200, schedules=1)
    app.queues.remove("own")

    assert not app.keys.get("gone").paused and app.find(concurrency_key="gone") is None
    assert "own" not in [queue.name for queue in app.queues.list()]


def test_bad_input_names_its_field(mesh: TemporaryMesh) -> None:
    calls: list[tuple[str, Callable[[], object]]] = [
        ("limits", lambda: app.keys.limit("acme")),
        ("concurrency", lambda: app.keys.limit("acme", concurrency=0)),
        ("rate", lambda: app.keys.limit("acme", rate=10)),
        ("key", lambda: app.keys.pause(None)),
        ("key", lambda: app.keys.remove("")),
        ("queue", lambda: app.keys.remove("acme", queue="")),
        ("queue", lambda: app.keys.remove("acme", queue=None)),
        ("queue", lambda: list(app.keys.list(queue=None))),
        ("duration", lambda: app.limits.block("llm", -1)),
        ("duration", lambda: app.limits.block("llm", ["30"])),
        ("uses", lambda: app.submit("plain", uses=["llm"])),
        ("uses", lambda: app.submit("plain", uses={"llm": 1.5})),
        ("uses.llm", lambda: app.submit("plain", uses={"llm": 0})),
        ("uses.llm", lambda: app.submit("plain", uses={"llm": 1_200_001})),
        ("uses.unknown", lambda: app.submit("plain", uses={"unknown": 1})),
    ]
    for field, call in calls:
        with pytest.raises(RefusedError) as rejection:
            call()
        assert rejection.value.field == field
