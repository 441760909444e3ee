"""Queue state and limits. Queues are created on first use."""

from dataclasses import dataclass, fields
from types import EllipsisType
from typing import Any, Self

from ..errors import converting, invalid
from ..gen import limit_pb2, queue_pb2, queue_service_pb2
from ..listing import Listing, Page
from ..task_info import optional_seconds
from ..times import Duration, milliseconds
from ..transport.connection import Connection
from .option_values import optional_ms
from .variants import variants

PAGE_SIZE = 100
NO_CHANGE_RULE = "must set a limit, or remove one with None: omitted ones stay"
STATES = ("scheduled", "pending", "running", "completed", "dead", "cancelled")
#: The names by which the mesh knows the limits, if they differ from those of the arguments.
WIRE_NAMES = {
    "per_key": "perKey",
    "worker_wait": "workerWaitMs",
    "completed": "completedMs",
    "dead": "deadMs",
    "completed_count": "completedCount",
    "dead_count": "deadCount",
}


@dataclass(frozen=True)
class Rate:
    """At most `count` tasks start in each interval `per`, evenly spaced."""

    count: int
    per: Duration = 1.0
    #: Tasks that may start together after an idle period; 0 uses the mesh's default.
    burst: int = 0


class _Limits:
    """Remembers which fields its constructor was given, because a change keeps the others."""

    _given: frozenset[str]

    def __new__(cls, *args: object, **kwargs: object) -> Self:
        limits = super().__new__(cls)
        positional = [one.name for one in fields(cls)][: len(args)]  # type: ignore[arg-type]
        object.__setattr__(limits, "_given", frozenset([*positional, *kwargs]))
        return limits


@dataclass(frozen=True)
class PerKey(_Limits):
    """Limits that apply separately to each `concurrency_key` in a queue."""

    #: Maximum concurrent tasks per key, or None for no limit.
    concurrency: int | None = None
    rate: Rate | None = None
    #: Run each key's tasks one at a time, in submission order.
    ordered: bool = False


@dataclass(frozen=True)
class QueueRetention(_Limits):
    """How long, and how many, finished tasks a queue keeps. `dead` also covers cancelled tasks."""

    completed: Duration | None = None
    dead: Duration | None = None
    completed_count: int | None = None
    dead_count: int | None = None

    @classmethod
    def of(cls, rule: queue_pb2.QueueRetention) -> QueueRetention:
        return cls(
            optional_seconds(rule, "completed_ms"),
            optional_seconds(rule, "dead_ms"),
            rule.completed_count if rule.HasField("completed_count") else None,
            rule.dead_count if rule.HasField("dead_count") else None,
        )


@dataclass(frozen=True)
class Queue:
    name: str
    #: If true, no new tasks start; running tasks continue.
    paused: bool
    #: Maximum concurrent tasks across the mesh, or None for no limit.
    concurrency: int | None
    rate: Rate | None
    #: Share of task starts, relative to a queue with weight 1.
    weight: int
    #: Task counts by status, or None while Redis is unavailable.
    counts: dict[str, int] | None
    per_key: PerKey | None = None
    retention: QueueRetention | None = None
    #: Seconds for which due tasks may have no worker before that is reported. None means 60.
    worker_wait: float | None = None

    @classmethod
    def of(cls, queue: queue_service_pb2.Queue) -> Queue:
        controls, limits = queue.controls, queue.controls.limits
        rule = limits.per_key
        per_key = PerKey(rule.concurrency or None, rate_of(rule), rule.ordered)
        return cls(
            name=controls.name,
            paused=controls.paused,
            concurrency=limits.concurrency or None,
            rate=rate_of(limits),
            weight=limits.weight,
            counts={state: getattr(queue.counts, state) for state in STATES}
            if queue.HasField("counts")
            else None,
            per_key=per_key if limits.HasField("per_key") else None,
            retention=QueueRetention.of(limits.retention) if limits.HasField("retention") else None,
            worker_wait=limits.worker_wait_ms / 1000 or None,
        )


class Queues:
    """Each blocking method has an asyncio variant with the prefix `a`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def __iter__(self) -> Any:
        return iter(self.list())

    def list(self) -> Listing[Queue]:
        """Sorted by name: `for queue in app.queues.list()`, or `async for`."""
        return Listing(self._connection, self._page)

    async def _get(self, name: str) -> Queue:
        request = queue_service_pb2.GetQueueRequest(name=name)
        response = await self._connection.read(lambda node: node.queues.GetQueue, request)
        return Queue.of(response.queue)

    get, aget = variants(_get)

    async def _limit(
        self,
        name: str,
        *,
        concurrency: int | EllipsisType | None = ...,
        rate: Rate | EllipsisType | None = ...,
        weight: int | EllipsisType | None = ...,
        per_key: PerKey | EllipsisType | None = ...,
        retention: QueueRetention | EllipsisType | None = ...,
        worker_wait: Duration | EllipsisType | None = ...,
    ) -> Queue:
        """Changes the limits that you pass, also within `per_key` and `retention`, and keeps the
        others. None removes a limit.

        :param retention: applies to tasks that are submitted from now on
        :param worker_wait: how long due tasks may have no worker before that is reported
        """
        limits, only = wire_change(
            concurrency=concurrency,
            rate=rate,
            weight=weight,
            per_key=per_key,
            retention=retention,
            worker_wait=worker_wait,
        )
        if not only:
            raise invalid("limits", NO_CHANGE_RULE)
        request = queue_service_pb2.LimitQueueRequest(name=name, limits=limits, only=only)
        response = await self._connection.change(lambda node: node.queues.LimitQueue, request)
        return Queue.of(response.queue)

    limit, alimit = variants(_limit)

    async def _pause(self, name: str) -> Queue:
        """Stops the queue from starting tasks. Running tasks continue."""
        request = queue_service_pb2.PauseQueueRequest(name=name)
        response = await self._connection.change(lambda node: node.queues.PauseQueue, request)
        return Queue.of(response.queue)

    pause, apause = variants(_pause)

    async def _resume(self, name: str) -> Queue:
        request = queue_service_pb2.ResumeQueueRequest(name=name)
        response = await self._connection.change(lambda node: node.queues.ResumeQueue, request)
        return Queue.of(response.queue)

    resume, aresume = variants(_resume)

    async def _remove(self, name: str) -> None:
        """Removes the settings and the name of a queue that has no tasks and no schedules."""
        request = queue_service_pb2.RemoveQueueRequest(name=name)
        await self._connection.change(lambda node: node.queues.RemoveQueue, request)

    remove, aremove = variants(_remove)

    async def _page(self, after: str) -> Page[Queue]:
        request = queue_service_pb2.ListQueuesRequest(limit=PAGE_SIZE, after=after)
        response = await self._connection.read(lambda node: node.queues.ListQueues, request)
        return [Queue.of(queue) for queue in response.queues], response.next_after


def wire_change(**settings: Any) -> tuple[queue_pb2.QueueLimits, str]:
    """The settings that are not `...`, and their paths for `only`."""
    given = {name: value for name, value in settings.items() if value is not ...}
    paths = []
    for key, value in given.items():
        path, parts = WIRE_NAMES.get(key, key), value._given if isinstance(value, _Limits) else ()
        # A group without any field, such as `PerKey()`, removes all of its limits.
        paths += [f"{path}.{WIRE_NAMES.get(part, part)}" for part in sorted(parts)] or [path]
    return _wire_limits(**given), ",".join(paths)


def _wire_limits(
    concurrency: int | None = None,
    rate: Rate | None = None,
    weight: int | None = None,
    per_key: PerKey | None = None,
    retention: QueueRetention | None = None,
    worker_wait: Duration | None = None,
) -> queue_pb2.QueueLimits:
    for field, value in (("concurrency", concurrency), ("weight", weight)):
        if value == 0:
            raise invalid(
                field, "must be at least 1, or None for no limit; to start nothing, pause"
            )
    limits = queue_pb2.QueueLimits(per_key=_wire_per_key(per_key))
    with converting("concurrency", concurrency, "a positive integer, or None for no limit"):
        limits.MergeFrom(queue_pb2.QueueLimits(concurrency=concurrency))
    with converting("rate", rate, "a Rate with a count below 2**32, such as Rate(10, per=1)"):
        limits.MergeFrom(queue_pb2.QueueLimits(rate=_wire_rate(rate)))
    with converting("weight", weight, "a positive integer"):
        limits.MergeFrom(queue_pb2.QueueLimits(weight=weight))
    if retention is not None:
        with converting("retention", retention, "a QueueRetention without negative values"):
            rule = queue_pb2.QueueRetention(
                completed_ms=optional_ms(retention.completed),
                dead_ms=optional_ms(retention.dead),
                completed_count=retention.completed_count,
                dead_count=retention.dead_count,
            )
            limits.MergeFrom(queue_pb2.QueueLimits(retention=rule))
    if worker_wait is not None:
        with converting("worker_wait", worker_wait, "a duration of at most 30 days"):
            limits.worker_wait_ms = milliseconds(worker_wait)
    return limits


def rate_of(
    limits: queue_pb2.QueueLimits | queue_pb2.PerKeyLimits | limit_pb2.Limit,
) -> Rate | None:
    rate = limits.rate
    return Rate(rate.count, rate.per_ms / 1000, rate.burst) if limits.HasField("rate") else None


def _wire_rate(rate: Rate | None) -> queue_pb2.RateLimit | None:
    if rate is None:
        return None
    return queue_pb2.RateLimit(count=rate.count, per_ms=milliseconds(rate.per), burst=rate.burst)


def _wire_per_key(rule: PerKey | None) -> queue_pb2.PerKeyLimits | None:
    if rule is None:
        return None
    try:
        if rule.concurrency == 0:
            raise ValueError("concurrency must be at least 1, or None for no limit")
        return queue_pb2.PerKeyLimits(
            concurrency=rule.concurrency, rate=_wire_rate(rule.rate), ordered=rule.ordered
        )
    except (AttributeError, TypeError, ValueError) as error:
        raise invalid("per_key", f"must be a PerKey with positive limits, not {rule!r}") from error
