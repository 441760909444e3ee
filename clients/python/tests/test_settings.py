"""Configuring queues and schedules, and listing and searching tasks."""

import asyncio
import uuid
from datetime import datetime
from typing import assert_type

import pytest
from conftest import eventually
from handlers import app

from taskmesh import App, PerKey, Queue, Rate, RefusedError, TaskInfo, Worker
from taskmesh.testing import TemporaryMesh

pytestmark = pytest.mark.usefixtures("worker")


def new_name() -> str:
    return f"python-{uuid.uuid4().hex[:8]}"


def test_a_queue_is_limited_paused_and_resumed() -> None:
    name = new_name()

    assert app.queues.limit(name, concurrency=3, rate=Rate(10, per=2), weight=2) == Queue(
        name=name,
        paused=False,
        concurrency=3,
        rate=Rate(10, per=2.0, burst=1),
        weight=2,
        counts=dict.fromkeys(
            ("scheduled", "pending", "running", "completed", "dead", "cancelled"), 0
        ),
    )
    assert app.queues.pause(name).paused
    handle = app.submit("add", {"a": 1}, queue=name)
    eventually(
        "the task is counted as pending",
        lambda: (app.queues.get(name).counts or {})["pending"] == 1,
    )
    assert not asyncio.run(app.queues.aresume(name)).paused
    assert handle.result(timeout=60) == 2
    assert name in [queue.name for queue in app.queues.list()]
    kept = app.queues.limit(name, weight=3)
    assert (kept.concurrency, kept.rate) == (3, Rate(10, per=2.0, burst=1))
    assert app.queues.limit(name, concurrency=None).concurrency is None
    with pytest.raises(RefusedError, match="remove one with None"):
        app.queues.limit(name)
    with pytest.raises(RefusedError, match="weight") as rejection:
        app.queues.limit(name, weight=1_001)
    assert rejection.value.field == "weight"


def test_a_schedule_submits_tasks_until_it_is_deleted() -> None:
    name = new_name()

    schedule = app.schedules.put(name, "* * * * * *", "add", {"a": 1}, queue=name)

    assert (schedule.type, schedule.data, schedule.queue) == ("add", {"a": 1}, name)
    assert isinstance(schedule.next_at, datetime)
    eventually("the schedule has fired", lambda: app.schedules.get(name).fired > 0)
    task_id = app.schedules.get(name).last_task_id or ""
    assert app.handle(task_id).result(timeout=60) == 2
    assert name in [one.name for one in app.schedules.list()]
    asyncio.run(app.schedules.adelete(name))
    with pytest.raises(RefusedError) as rejection:
        app.schedules.get(name)
    assert rejection.value.code == "not_found"


def test_a_paused_schedule_stays_paused_when_it_is_put_again() -> None:
    name = new_name()
    app.schedules.put(name, "@yearly", "add", paused=True)
    assert not app.schedules.put(name, "@yearly", "add").paused

    assert app.schedules.pause(name).paused_by_operator
    assert app.schedules.put(name, "@yearly", "add").paused
    assert not asyncio.run(app.schedules.aresume(name)).paused
    assert asyncio.run(app.schedules.apause(name)).paused
    assert not app.schedules.put(name, "@yearly", "add", paused=False).paused
    app.schedules.delete(name)


def test_a_schedule_reports_skips_and_its_last_real_task() -> None:
    name = new_name()
    app.queues.pause(name)
    app.schedules.put(name, "* * * * * *", "add", queue=name, unique_key=name)

    eventually(
        "the schedule has skipped an occurrence", lambda: app.schedules.get(name).skipped > 0
    )

    schedule = app.schedules.get(name)
    app.schedules.delete(name)
    assert schedule.fired - schedule.skipped == 1
    assert schedule.last_skipped_at == schedule.last_fired_at
    task = app.handle(schedule.last_task_id or "")
    assert task.info().run_at == schedule.last_task_at
    task.cancel()


def test_a_listing_iterates_over_all_pages() -> None:
    name = new_name()

    async def submit_many() -> None:
        numbers = range(250)
        await asyncio.gather(*(app.asubmit("add", {"a": n}, queue=name) for n in numbers))

    asyncio.run(submit_many())
    # Redis can lag behind the log.
    eventually("all tasks are listed", lambda: len(list(app.list(queue=name))) == 250)

    first = next(iter(app.list(queue=name)))
    assert_type(first, TaskInfo)
    assert first.queue == name

    async def ids() -> list[str]:
        return [task.id async for task in app.list(queue=[name], type="add")]

    found = asyncio.run(ids())
    assert found == sorted(set(found), reverse=True)
    assert len(found) == 250


def test_a_task_is_found_by_its_metadata() -> None:
    name = new_name()

    handle = app.submit("add", {"a": 1}, metadata={"customer": name})
    handle.result(timeout=60)

    eventually(
        "the search finds the task",
        lambda: [task.id for task in app.list(text=name)] == [handle.id],
    )
    assert not list(app.list(text=name, status="dead"))


def test_per_key_limits_stay_until_they_are_removed() -> None:
    name = new_name()
    rule = PerKey(concurrency=1, rate=Rate(10, per=2, burst=3), ordered=True)

    assert app.queues.limit(name, per_key=rule).per_key == rule
    assert app.queues.limit(name, concurrency=3).per_key == rule
    assert app.queues.limit(name, per_key=PerKey(rate=None)).per_key == PerKey(1, None, True)
    assert asyncio.run(app.queues.alimit(name, per_key=PerKey())).per_key is None
    for bad, field in [
        (PerKey(concurrency=2, ordered=True), "perKey.concurrency"),
        (PerKey(concurrency=0), "per_key"),
        (PerKey(concurrency=-1), "per_key"),
    ]:
        with pytest.raises(RefusedError) as rejection:
            app.queues.limit(name, per_key=bad)
        assert rejection.value.field == field


def test_the_wait_for_a_worker_is_kept_until_it_is_reset() -> None:
    name = new_name()

    assert app.queues.limit(name, worker_wait=600).worker_wait == 600
    assert app.queues.limit(name, concurrency=3).worker_wait == 600
    assert app.queues.limit(name, worker_wait=0).worker_wait is None


def test_an_empty_list_selects_nothing() -> None:
    handle = app.submit("add", {"a": 1}, delay=3_600)

    assert list(app.watch(ids=[]).ready()) == list(app.list(queue=[])) == []
    assert app.cancel_many(status="scheduled", type=[]) == app.cancel_many(ids=set()) == 0
    assert app.cancel_many(all=True, dry_run=True) > 0
    for call in (app.list, app.watch, app.cancel_many):
        with pytest.raises(RefusedError, match="queue is empty"):
            call(queue="")
    with pytest.raises(RefusedError, match="queues is empty"):
        Worker(app, queues=[])
    assert handle.cancel().status == "cancelled"


def test_two_applications_declare_and_run_their_own_task(taskmesh_mesh: TemporaryMesh) -> None:
    name, queues = new_name(), ("shop", "blog")
    shop, blog = apps = [App() for _ in queues]
    for one, queue in zip(apps, queues, strict=True):
        one.task(name=name, queue=queue, max_attempts=1)(lambda queue=queue: queue)
    with pytest.raises(RefusedError, match="did you mean max_attempts"):
        shop.task(attempts=1)

    with taskmesh_mesh.run(shop), taskmesh_mesh.run(blog):
        other = App(taskmesh_mesh.nodes)
        handles = [other.submit(name, queue=queue) for queue in queues * 10]
        assert [handle.result(timeout=60) for handle in handles] == [*queues] * 10
        assert handles[0].info().max_attempts == 1
        assert blog.submit(name).result(timeout=60) == "blog"
        assert shop.schedules.put(name, "0 0 1 1 *", name).queue == "shop"


def test_a_key_reaches_handlers_lists_and_schedules() -> None:
    key = new_name()

    handle = app.submit("own_key", {}, concurrency_key=key)

    assert handle.result(timeout=60) == key
    assert app.submit("own_key", {}).result(timeout=60) is None
    eventually(
        "the task is listed", lambda: [t.id for t in app.list(concurrency_key=key)] == [handle.id]
    )
    assert app.schedules.put(key, "@yearly", "own_key", concurrency_key=key).concurrency_key == key
    app.schedules.delete(key)
