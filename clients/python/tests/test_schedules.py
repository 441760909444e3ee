"""Intervals, limits, `run` and `sync`."""

import asyncio
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import uuid4

import pytest
from conftest import eventually
from handlers import app

from taskmesh import RefusedError, Retention, ScheduleSpec, SyncResult


def test_an_interval_finishes_at_its_limit_and_can_still_be_run() -> None:
    name = f"app:{uuid4().hex}"
    app.schedules.put(name, timedelta(milliseconds=100), "process", "x", limit=2)

    eventually("the schedule has finished", lambda: app.schedules.get(name).finished)

    assert app.schedules.run(name).result(timeout=60) == {"output": "Processed: x"}
    schedule = app.schedules.put(name, 0.1, "process", "x", limit=2)
    assert (schedule.cron, schedule.every, schedule.fired, schedule.remaining) == ("", 0.1, 2, 0)
    app.schedules.delete(name)


def test_sync_deletes_the_schedules_that_are_no_longer_declared() -> None:
    owner = uuid4().hex
    kept, stale = f"{owner}:kept", f"{owner}:stale"
    start, end = datetime(2090, 1, 1, tzinfo=UTC), datetime(2091, 1, 1, tzinfo=UTC)
    spec = ScheduleSpec(
        60, "process", start_at=start, end_at=end, options={"retention": Retention(60)}
    )

    assert app.schedules.sync(owner, {kept: spec, stale: spec}).created == (kept, stale)
    assert asyncio.run(app.schedules.async_(owner, {kept: spec})) == SyncResult((), (), (stale,))

    schedule = app.schedules.get(kept)
    assert (schedule.owner, schedule.next_at, schedule.end_at) == (owner, start, end)
    assert schedule.retention == Retention(60)
    assert app.schedules.put(kept, "@yearly", "process").start_at is None
    app.schedules.sync(owner, {})


@pytest.mark.parametrize(
    ("arguments", "field"),
    [
        ({"cron": ""}, "cron"),
        ({"cron": [1]}, "cron"),
        ({"cron": 60, "limit": -1}, "limit"),
        ({"cron": 60, "start_at": datetime.fromisoformat("2090-01-01")}, "start_at"),
    ],
)
def test_invalid_timing_names_the_field(arguments: dict[str, Any], field: str) -> None:
    with pytest.raises(RefusedError) as rejection:
        app.schedules.put("invalid", type="process", **arguments)
    assert rejection.value.field == field
