"""Cron schedules, which submit tasks automatically."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, tzinfo
from typing import Any, Literal, Unpack

from .connection import Connection
from .errors import converting
from .gen import schedule_pb2, schedule_service_pb2
from .listing import Listing, Page
from .option_values import warn_caller
from .options import Options, child_key, submission_of
from .task_info import Backoff, backoff_of, time_of

PAGE = 100


@dataclass(frozen=True)
class Schedule:
    name: str
    cron: str
    timezone: str
    #: Type, data and queue of the task.
    type: str
    data: Any
    queue: str
    paused: bool
    #: None if the schedule is paused or will never fire again.
    next_at: datetime | None
    #: The last occurrence, even if it was skipped.
    last_fired_at: datetime | None
    #: The last task that an occurrence created.
    last_task_id: str | None
    #: Number of occurrences, including skipped ones.
    fired: int
    #: Whether `data` is redacted because the caller may not read it.
    payload_hidden: bool = False
    concurrency_key: str | None = None
    misfire: Literal["once", "skip"] = "once"
    created_at: datetime | None = None
    updated_at: datetime | None = None
    #: The remaining options of the task. Durations are seconds.
    priority: int = 5
    max_attempts: int = 3
    backoff: Backoff | None = None
    timeout: float | None = None
    deadline: float | None = None
    requires: tuple[str, ...] = ()
    unique_key: str | None = None
    metadata: Mapping[str, str] = field(default_factory=dict, hash=False)
    #: Paused by `pause`, so a `put` that omits `paused` does not resume it.
    paused_by_operator: bool = False
    #: The occurrence that created `last_task_id`.
    last_task_at: datetime | None = None
    #: Occurrences that created no task because the `unique_key` was held.
    skipped: int = 0
    last_skipped_at: datetime | None = None

    @classmethod
    def of(cls, state: schedule_pb2.ScheduleState) -> Schedule:
        schedule = state.schedule
        return cls(
            name=schedule.name,
            cron=schedule.cron,
            timezone=schedule.timezone,
            type=schedule.task.type,
            data=json.loads(schedule.task.data or "null"),
            queue=schedule.task.queue,
            paused=schedule.paused,
            next_at=time_of(state.next_at_ms) if state.HasField("next_at_ms") else None,
            last_fired_at=time_of(state.last_fired_at_ms)
            if state.HasField("last_fired_at_ms")
            else None,
            last_task_id=state.last_task_id or None,
            fired=state.fired,
            payload_hidden=schedule.task.payload_hidden,
            concurrency_key=schedule.task.concurrency_key or None,
            misfire="skip" if schedule.misfire == schedule_pb2.MISFIRE_POLICY_SKIP else "once",
            created_at=time_of(state.created_at_ms),
            updated_at=time_of(state.updated_at_ms),
            priority=schedule.task.priority,
            max_attempts=schedule.task.max_attempts,
            backoff=backoff_of(schedule.task.backoff),
            timeout=schedule.task.timeout_ms / 1000 or None,
            deadline=schedule.task.deadline_ms / 1000 or None,
            requires=tuple(schedule.task.requires),
            unique_key=schedule.task.unique_key or None,
            metadata=dict(schedule.task.metadata),
            paused_by_operator=state.paused_by_operator,
            last_task_at=time_of(state.last_task_at_ms) if state.last_task_at_ms else None,
            skipped=state.skipped,
            last_skipped_at=time_of(state.last_skipped_at_ms) if state.skipped else None,
        )


class Schedules:
    """Each blocking method has an asyncio variant with the prefix `a`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def list(self) -> Listing[Schedule]:
        """Sorted by name: `for schedule in app.schedules.list()`, or `async for`."""
        return Listing(self._connection, self._page)

    def put(
        self,
        name: str,
        cron: str,
        type: str,
        data: Any = None,
        *,
        timezone: str | tzinfo = "UTC",
        paused: bool | None = None,
        misfire: Literal["once", "skip"] = "once",
        **options: Unpack[Options],
    ) -> Schedule:
        """Creates or replaces a schedule.

        :param cron: five fields, six with seconds first, or `@hourly`, `@daily`, `@weekly` and so on
        :param type: the task type; a Python handler receives an object in `data` as keyword arguments
        :param timezone: IANA name such as Europe/Berlin
        :param paused: by default the schedule runs, unless `pause` has paused it
        :param misfire: whether runs missed without a leader produce one task or are skipped
        """
        request = _request(name, cron, type, data, timezone, paused, misfire, options)
        return _stored(self._connection.run(self._put(request)))

    async def aput(
        self,
        name: str,
        cron: str,
        type: str,
        data: Any = None,
        *,
        timezone: str | tzinfo = "UTC",
        paused: bool | None = None,
        misfire: Literal["once", "skip"] = "once",
        **options: Unpack[Options],
    ) -> Schedule:
        request = _request(name, cron, type, data, timezone, paused, misfire, options)
        return _stored(await self._connection.arun(self._put(request)))

    def get(self, name: str) -> Schedule:
        return self._connection.run(self._get(name))

    async def aget(self, name: str) -> Schedule:
        return await self._connection.arun(self._get(name))

    def pause(self, name: str) -> Schedule:
        """Pauses the schedule until `resume`, or a `put` with `paused=False`."""
        return self._connection.run(self._pause(name))

    async def apause(self, name: str) -> Schedule:
        return await self._connection.arun(self._pause(name))

    def resume(self, name: str) -> Schedule:
        """Ends any pause. Occurrences that fell within it are not submitted."""
        return self._connection.run(self._resume(name))

    async def aresume(self, name: str) -> Schedule:
        return await self._connection.arun(self._resume(name))

    def delete(self, name: str) -> None:
        """Deletes the schedule, but not the tasks that it submitted."""
        self._connection.run(self._delete(name))

    async def adelete(self, name: str) -> None:
        await self._connection.arun(self._delete(name))

    async def _page(self, after: str) -> Page[Schedule]:
        request = schedule_service_pb2.ListSchedulesRequest(limit=PAGE, after=after)
        answer = await self._connection.read(lambda node: node.schedules.ListSchedules, request)
        return [Schedule.of(schedule) for schedule in answer.schedules], answer.next_after

    async def _put(
        self, request: schedule_service_pb2.PutScheduleRequest
    ) -> schedule_service_pb2.PutScheduleResponse:
        if request.task.HasField("concurrency_key"):
            await self._connection.require_version("concurrency_key")
        response: schedule_service_pb2.PutScheduleResponse = await self._connection.change(
            lambda node: node.schedules.PutSchedule, request
        )
        return response

    async def _get(self, name: str) -> Schedule:
        request = schedule_service_pb2.GetScheduleRequest(name=name)
        answer = await self._connection.read(lambda node: node.schedules.GetSchedule, request)
        return Schedule.of(answer.schedule)

    async def _pause(self, name: str) -> Schedule:
        request = schedule_service_pb2.PauseScheduleRequest(name=name)
        response = await self._connection.change(lambda node: node.schedules.PauseSchedule, request)
        return Schedule.of(response.schedule)

    async def _resume(self, name: str) -> Schedule:
        request = schedule_service_pb2.ResumeScheduleRequest(name=name)
        response = await self._connection.change(
            lambda node: node.schedules.ResumeSchedule, request
        )
        return Schedule.of(response.schedule)

    async def _delete(self, name: str) -> None:
        request = schedule_service_pb2.DeleteScheduleRequest(name=name)
        await self._connection.change(lambda node: node.schedules.DeleteSchedule, request)


def _request(
    name: str,
    cron: str,
    type: str,
    data: Any,
    timezone: str | tzinfo,
    paused: bool | None,
    misfire: Literal["once", "skip"],
    options: Options,
) -> schedule_service_pb2.PutScheduleRequest:
    child_key(options, is_child=False)
    with converting("misfire", misfire, '"once" or "skip"'):
        policy = schedule_pb2.Schedule(misfire=f"MISFIRE_POLICY_{misfire.upper()}").misfire
    return schedule_service_pb2.PutScheduleRequest(
        name=name,
        cron=cron,
        timezone=str(timezone) if isinstance(timezone, tzinfo) else timezone,
        task=submission_of(
            type, data, {**options, "traceparent": options.get("traceparent") or ""}
        ),
        paused=False if paused is None else paused,
        resume=paused is False,
        misfire=policy,
    )


def _stored(response: schedule_service_pb2.PutScheduleResponse) -> Schedule:
    if response.warning:
        warn_caller(response.warning)
    return Schedule.of(response.schedule)
