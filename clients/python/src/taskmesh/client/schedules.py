"""Schedules, which submit tasks by a cron expression or at an interval."""

import json
from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime, tzinfo
from functools import partial
from typing import Any, Literal, Unpack

from ..errors import RefusedError, converting, invalid
from ..gen import schedule_pb2, schedule_service_pb2
from ..gen.task_pb2 import TypeDefaults
from ..listing import Listing, Page
from ..round_trip import untyped_json
from ..task_info import Backoff, KeyScope, Retention, backoff_of, key_scope_of, time_of, uses_of
from ..times import AWARE_DATETIME, Duration, epoch_ms, milliseconds
from ..transport.connection import Connection
from .handle import Handle
from .options import Options, apply_declarations, child_key, submission_of
from .variants import variants

PAGE_SIZE = 100
#: Encodes the data for a task type.
Encode = Callable[[str, Any], str]


@dataclass(frozen=True)
class Schedule:
    name: str
    #: Empty if `every` is set.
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
    #: The interval in seconds.
    every: float | None = None
    start_at: datetime | None = None
    end_at: datetime | None = None
    limit: int | None = None
    #: Occurrences that `limit` still allows.
    remaining: int | None = None
    #: No occurrences are left, because of `limit` or `end_at`.
    finished: bool = False
    #: The application whose `sync` manages the schedule.
    owner: str | None = None
    key_scope: KeyScope | None = None
    retention: Retention | None = None
    uses: Mapping[str, int] = field(default_factory=dict, hash=False)
    on_dead: str | None = None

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
            every=schedule.every_ms / 1000 or None,
            start_at=time_of(schedule.start_at_ms) if schedule.HasField("start_at_ms") else None,
            end_at=time_of(schedule.end_at_ms) if schedule.HasField("end_at_ms") else None,
            limit=schedule.limit or None,
            remaining=max(0, schedule.limit - state.toward_limit) if schedule.limit else None,
            finished=state.finished,
            owner=schedule.owner or None,
            uses=uses_of(schedule.task),
            on_dead=schedule.task.on_dead or None,
            key_scope=key_scope_of(schedule.task),
            retention=Retention.of(schedule.task.retention)
            if schedule.task.HasField("retention")
            else None,
        )


@dataclass(frozen=True)
class ScheduleSpec:
    """A schedule to `sync`. The fields are the arguments of `put`."""

    cron: str | Duration
    type: str
    data: Any = None
    _: KW_ONLY
    timezone: str | tzinfo = "UTC"
    paused: bool | None = None
    misfire: Literal["once", "skip"] = "once"
    start_at: datetime | None = None
    end_at: datetime | None = None
    limit: int | None = None
    options: Options = field(default_factory=Options)


@dataclass(frozen=True)
class SyncResult:
    """The names of the schedules that a `sync` changed."""

    created: tuple[str, ...]
    updated: tuple[str, ...]
    deleted: tuple[str, ...]


class Schedules:
    """Each blocking method has an asyncio variant with the prefix `a`."""

    def __init__(
        self,
        connection: Connection,
        result_types: Callable[[str], Any] = lambda _: Any,
        defaults_of: Callable[[str], TypeDefaults | None] = lambda _: None,
        encode: Encode = lambda _, data: untyped_json(data),
    ) -> None:
        self._encode = encode
        self._defaults_of = defaults_of
        self._connection = connection
        self._result_types = result_types

    def list(self) -> Listing[Schedule]:
        """Sorted by name: `for schedule in app.schedules.list()`, or `async for`."""
        return Listing(self._connection, self._page)

    def put(
        self,
        name: str,
        cron: str | Duration,
        type: str,
        data: Any = None,
        *,
        timezone: str | tzinfo = "UTC",
        paused: bool | None = None,
        misfire: Literal["once", "skip"] = "once",
        start_at: datetime | None = None,
        end_at: datetime | None = None,
        limit: int | None = None,
        take_over: bool = False,
        **options: Unpack[Options],
    ) -> Schedule:
        """Creates or replaces a schedule.

        :param cron: five fields, six with seconds first, or `@hourly`, `@daily`, `@weekly` and so on;
            or an interval, in seconds or as a timedelta, which begins at `start_at` or else immediately
        :param type: the task type; a Python handler receives an object in `data` as keyword arguments
        :param timezone: IANA name such as Europe/Berlin
        :param paused: by default the schedule runs, unless `pause` has paused it
        :param misfire: whether runs missed without a leader produce one task or are skipped
        :param start_at: no occurrence is before this time; changing it restarts the count toward `limit`
        :param end_at: no occurrence is after this time
        :param limit: maximum number of occurrences, including skipped ones
        :param take_over: also replace a schedule of another queue or concurrency key, instead of failing
        """
        spec = ScheduleSpec(
            cron,
            type,
            data,
            timezone=timezone,
            paused=paused,
            misfire=misfire,
            start_at=start_at,
            end_at=end_at,
            limit=limit,
            options=options,
        )
        return Schedule.of(
            self._connection.run(self._put(_request(name, spec, self._encode), take_over)).schedule
        )

    async def aput(
        self,
        name: str,
        cron: str | Duration,
        type: str,
        data: Any = None,
        *,
        timezone: str | tzinfo = "UTC",
        paused: bool | None = None,
        misfire: Literal["once", "skip"] = "once",
        start_at: datetime | None = None,
        end_at: datetime | None = None,
        limit: int | None = None,
        take_over: bool = False,
        **options: Unpack[Options],
    ) -> Schedule:
        spec = ScheduleSpec(
            cron,
            type,
            data,
            timezone=timezone,
            paused=paused,
            misfire=misfire,
            start_at=start_at,
            end_at=end_at,
            limit=limit,
            options=options,
        )
        return Schedule.of(
            (
                await self._connection.arun(
                    self._put(_request(name, spec, self._encode), take_over)
                )
            ).schedule
        )

    def sync(
        self, owner: str, schedules: Mapping[str, ScheduleSpec], *, take_over: bool = False
    ) -> SyncResult:
        """Puts an application's schedules and deletes the other schedules of that owner, all or nothing.

        :param take_over: take over listed schedules that have another owner or none, instead of failing
        """
        request = _sync_request(owner, schedules, take_over, self._encode)
        return _sync_result(self._connection.run(self._sync(request)))

    async def async_(
        self, owner: str, schedules: Mapping[str, ScheduleSpec], *, take_over: bool = False
    ) -> SyncResult:
        """The asyncio variant of `sync`. `async` is a reserved word."""
        request = _sync_request(owner, schedules, take_over, self._encode)
        return _sync_result(await self._connection.arun(self._sync(request)))

    async def _run(self, name: str) -> Handle[Any]:
        """Submits the task now, even if the schedule is paused or finished. This is not an occurrence.

        If another task holds the `unique_key`, the handle refers to that task.
        """
        request = schedule_service_pb2.RunScheduleRequest(name=name)
        response = await self._connection.change(lambda node: node.schedules.RunSchedule, request)
        return Handle(
            self._connection, response.task.id, response.created, response.index, self._result_types
        )

    run, arun = variants(_run)

    async def _get(self, name: str) -> Schedule:
        request = schedule_service_pb2.GetScheduleRequest(name=name)
        response = await self._connection.read(lambda node: node.schedules.GetSchedule, request)
        return Schedule.of(response.schedule)

    get, aget = variants(_get)

    async def _pause(self, name: str) -> Schedule:
        """Pauses the schedule until `resume`, or a `put` with `paused=False`."""
        request = schedule_service_pb2.PauseScheduleRequest(name=name)
        response = await self._connection.change(lambda node: node.schedules.PauseSchedule, request)
        return Schedule.of(response.schedule)

    pause, apause = variants(_pause)

    async def _resume(self, name: str) -> Schedule:
        """Ends any pause. Occurrences that fell within it are not submitted."""
        request = schedule_service_pb2.ResumeScheduleRequest(name=name)
        response = await self._connection.change(
            lambda node: node.schedules.ResumeSchedule, request
        )
        return Schedule.of(response.schedule)

    resume, aresume = variants(_resume)

    async def _delete(self, name: str) -> None:
        """Deletes the schedule, but not the tasks that it submitted."""
        request = schedule_service_pb2.DeleteScheduleRequest(name=name)
        await self._connection.change(lambda node: node.schedules.DeleteSchedule, request)

    delete, adelete = variants(_delete)

    async def _page(self, after: str) -> Page[Schedule]:
        request = schedule_service_pb2.ListSchedulesRequest(limit=PAGE_SIZE, after=after)
        response = await self._connection.read(lambda node: node.schedules.ListSchedules, request)
        return [Schedule.of(schedule) for schedule in response.schedules], response.next_after

    async def _put(self, request: schedule_service_pb2.PutScheduleRequest, take_over: bool) -> Any:
        with converting("take_over", take_over, "True or False"):
            request.take_over = take_over
        apply_declarations(request.task, self._defaults_of)
        return await self._connection.change(lambda node: node.schedules.PutSchedule, request)

    async def _sync(self, request: schedule_service_pb2.SyncSchedulesRequest) -> Any:
        for put in request.schedules:
            apply_declarations(put.task, self._defaults_of)
        return await self._connection.change(lambda node: node.schedules.SyncSchedules, request)


def _request(
    name: str, spec: ScheduleSpec, encode: Encode
) -> schedule_service_pb2.PutScheduleRequest:
    options, timezone = spec.options, spec.timezone
    child_key(options, is_child=False)
    with converting("misfire", spec.misfire, '"once" or "skip"'):
        policy = schedule_pb2.Schedule(misfire=f"MISFIRE_POLICY_{spec.misfire.upper()}").misfire
    request = schedule_service_pb2.PutScheduleRequest(
        name=name,
        timezone=str(timezone) if isinstance(timezone, tzinfo) else timezone,
        task=submission_of(
            spec.type,
            spec.data,
            {**options, "traceparent": options.get("traceparent") or ""},
            partial(encode, spec.type),
        ),
        paused=False if spec.paused is None else spec.paused,
        resume=spec.paused is False,
        misfire=policy,
        start_at_ms=_wire_time("start_at", spec.start_at),
        end_at_ms=_wire_time("end_at", spec.end_at),
        clear=schedule_service_pb2.ClearedScheduleFields(start_at=True, end_at=True, limit=True),
    )
    with converting(
        "cron", spec.cron, "a cron expression, or an interval in seconds or as a timedelta"
    ):
        if not spec.cron:
            raise ValueError("empty")
        if isinstance(spec.cron, str):
            request.cron = spec.cron
        else:
            request.every_ms = milliseconds(spec.cron)
    if spec.limit is not None:
        with converting("limit", spec.limit, "a positive integer"):
            request.limit = spec.limit
    return request


def _wire_time(field: str, time: datetime | None) -> int | None:
    with converting(field, time, AWARE_DATETIME):
        return None if time is None else epoch_ms(time)


def _sync_request(
    owner: str, schedules: Mapping[str, ScheduleSpec], take_over: bool, encode: Encode
) -> schedule_service_pb2.SyncSchedulesRequest:
    if not isinstance(schedules, Mapping) or not all(
        isinstance(name, str) and isinstance(spec, ScheduleSpec) for name, spec in schedules.items()
    ):
        raise invalid("schedules", "must be a dict of ScheduleSpec by name")
    with converting("owner", owner, "the application's name"):
        request = schedule_service_pb2.SyncSchedulesRequest(owner=owner)
    with converting("take_over", take_over, "True or False"):
        request.take_over = take_over
    for name, spec in schedules.items():
        try:
            request.schedules.append(_request(name, spec, encode))
        except RefusedError as error:
            error.add_note(f"in the schedule {name}")
            raise
    return request


def _sync_result(response: schedule_service_pb2.SyncSchedulesResponse) -> SyncResult:
    return SyncResult(tuple(response.created), tuple(response.updated), tuple(response.deleted))
