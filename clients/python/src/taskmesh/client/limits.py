"""The settings of single concurrency keys, and named limits that tasks share."""

from dataclasses import dataclass
from datetime import datetime
from types import EllipsisType
from typing import Any

from ..errors import converting, invalid
from ..gen import limit_pb2 as pb
from ..listing import Listing, Page
from ..steps.current_task import parent_engine
from ..task_info import Key, time_of
from ..times import MAX_DELAY_SECONDS, Delay, delay_seconds
from ..transport.connection import Connection
from .option_values import limited_ms
from .options import KEY, wire_text
from .queues import NO_CHANGE_RULE, PAGE_SIZE, Rate, rate_of, wire_change
from .variants import variants


@dataclass(frozen=True)
class KeySettings:
    paused: bool
    #: Maximum concurrent tasks, or None if it is not set.
    concurrency: int | None
    rate: Rate | None
    #: How many tasks the key starts in one turn, or None if it is not set.
    weight: int | None
    #: The number of running tasks.
    running: int


@dataclass(frozen=True)
class KeyInfo(KeySettings):
    """The settings for a key's tasks in all queues together."""

    key: str
    #: Its settings in single queues, which replace their `per_key`.
    queues: dict[str, KeySettings]

    @classmethod
    def of(cls, key: pb.Key) -> KeyInfo:
        queues = {one.queue: KeySettings(**_settings_of(one)) for one in key.queues}
        return cls(key=key.key, queues=queues, **_settings_of(key))


@dataclass(frozen=True)
class KeyRemoval:
    """How many tasks and schedules were deleted with a key."""

    tasks: int
    schedules: int


@dataclass(frozen=True)
class Limit:
    name: str
    #: Maximum concurrent tasks that use it, or None for no limit.
    concurrency: int | None
    #: It counts the amounts in `uses`.
    rate: Rate | None
    running: int
    #: The amount that tasks have taken in the last `rate.per`.
    used: int
    blocked_until: datetime | None

    @classmethod
    def of(cls, named: pb.NamedLimit) -> Limit:
        limit = named.limit
        return cls(
            name=named.name,
            concurrency=limit.concurrency or None,
            rate=rate_of(limit),
            running=named.running,
            used=named.used,
            blocked_until=time_of(limit.blocked_until_ms) if limit.blocked_until_ms else None,
        )


class Keys:
    """Each blocking method has an asyncio variant with the prefix `a`.

    Without `queue`, a call applies to every queue that the token may access.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def list(self, *, queue: str | EllipsisType = ...) -> Listing[KeyInfo]:
        """The keys that have settings, sorted by key. Supports `for` and `async for`."""

        async def page(after: str) -> Page[KeyInfo]:
            request = pb.ListKeysRequest(limit=PAGE_SIZE, after=after, queue=_wire_queue(queue))
            response = await self._connection.read(lambda node: node.queues.ListKeys, request)
            return map(KeyInfo.of, response.keys), response.next_after

        return Listing(self._connection, page)

    async def _get(self, key: Key) -> KeyInfo:
        """Any key can be read, whether or not it has settings."""
        request = pb.GetKeyRequest(key=_wire_name("key", key))
        response = await self._connection.read(lambda node: node.queues.GetKey, request)
        return KeyInfo.of(response.key)

    get, aget = variants(_get)

    async def _limit(
        self,
        key: Key,
        *,
        queue: str | EllipsisType = ...,
        concurrency: int | EllipsisType | None = ...,
        rate: Rate | EllipsisType | None = ...,
        weight: int | EllipsisType | None = ...,
    ) -> KeyInfo:
        """Changes the limits that you pass, also for the tasks that already wait, and keeps the
        others. None removes a limit.

        :param queue: the limits replace `per_key` of this queue. Without it, they apply to the
            key's tasks in all queues together
        :param weight: how many tasks the key starts in one turn
        """
        change = _wire_change(concurrency=concurrency, rate=rate, weight=weight)
        if not change["only"]:
            raise invalid("limits", NO_CHANGE_RULE)
        request = pb.LimitKeyRequest(key=_wire_name("key", key), queue=_wire_queue(queue), **change)
        response = await self._connection.change(lambda node: node.queues.LimitKey, request)
        return KeyInfo.of(response.key)

    limit, alimit = variants(_limit)

    async def _pause(self, key: Key, *, queue: str | EllipsisType = ...) -> KeyInfo:
        """No task of the key starts after it returns. Running tasks continue."""
        request = pb.PauseKeyRequest(key=_wire_name("key", key), queue=_wire_queue(queue))
        response = await self._connection.change(lambda node: node.queues.PauseKey, request)
        return KeyInfo.of(response.key)

    pause, apause = variants(_pause)

    async def _resume(self, key: Key, *, queue: str | EllipsisType = ...) -> KeyInfo:
        request = pb.ResumeKeyRequest(key=_wire_name("key", key), queue=_wire_queue(queue))
        response = await self._connection.change(lambda node: node.queues.ResumeKey, request)
        return KeyInfo.of(response.key)

    resume, aresume = variants(_resume)

    def remove(self, key: Key, *, queue: str | EllipsisType = ...) -> KeyRemoval:
        """Deletes the key's schedules, tasks and settings. Unfinished tasks are cancelled first.

        :raises RefusedError: "not_deletable" if tasks remain, for example to run their undos
        """
        return self._connection.background.run(self._remove(key, queue))

    async def aremove(self, key: Key, *, queue: str | EllipsisType = ...) -> KeyRemoval:
        return await self._connection.background.arun(self._remove(key, queue))

    async def _remove(self, key: Key, queue: str | EllipsisType) -> KeyRemoval:
        """The timeout applies to each part."""
        connection, tasks, schedules = self._connection, 0, 0
        request = pb.RemoveKeyRequest(key=_wire_name("key", key), queue=_wire_queue(queue))
        while True:
            part = await connection.timed(
                connection.change(lambda node: node.queues.RemoveKey, request)
            )
            tasks, schedules = tasks + part.tasks, schedules + part.schedules
            if not part.next_cursor:
                return KeyRemoval(tasks, schedules)
            request.cursor = part.next_cursor


class Limits:
    """Each blocking method has an asyncio variant with the prefix `a`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def list(self) -> Listing[Limit]:
        """Sorted by name. Supports `for` and `async for`."""

        async def page(_: str) -> Page[Limit]:
            request = pb.ListLimitsRequest()
            response = await self._connection.read(lambda node: node.queues.ListLimits, request)
            return map(Limit.of, response.limits), ""

        return Listing(self._connection, page)

    async def _get(self, name: str) -> Limit:
        """Raises `RefusedError` with the code "not_found" unless the limit exists."""
        request = pb.GetLimitRequest(name=_wire_name("name", name))
        response = await self._connection.read(lambda node: node.queues.GetLimit, request)
        return Limit.of(response.limit)

    get, aget = variants(_get)

    async def _set(
        self,
        name: str,
        *,
        concurrency: int | EllipsisType | None = ...,
        rate: Rate | EllipsisType | None = ...,
    ) -> Limit:
        """Creates the limit, or changes the settings that you pass. None removes a setting.

        :param rate: counts the amounts in the `uses` of the tasks that start
        """
        change = _wire_change(concurrency=concurrency, rate=rate)
        request = pb.SetLimitRequest(name=_wire_name("name", name), **change)
        response = await self._connection.change(lambda node: node.queues.SetLimit, request)
        return Limit.of(response.limit)

    set, aset = variants(_set)

    def block(self, name: str, duration: Delay) -> None:
        """Holds back every task that uses the limit, as after a provider's 429 response.

        A block that lasts longer stays. A workflow's replay does not block again.

        :param duration: up to a day; also the response's Retry-After header, or None if it has none
        """
        if request := self._block_request(name, duration):
            self._connection.run(self._block(request))

    async def ablock(self, name: str, duration: Delay) -> None:
        request, engine = self._block_request(name, duration), parent_engine(self._connection)

        async def send() -> None:
            if request:
                await self._connection.arun(self._block(request))

        # A workflow must see the same turns in every run.
        await (engine.in_order(send()) if engine else send())

    def _block_request(self, name: str, duration: Delay) -> pb.BlockLimitRequest | None:
        """For the mesh, 0 ends a block, which a provider's "Retry-After: 0" must not do."""
        with converting("duration", duration, "seconds, a timedelta or a Retry-After header"):
            seconds = delay_seconds(duration)
        for_ms = limited_ms("duration", seconds, MAX_DELAY_SECONDS)
        request = pb.BlockLimitRequest(name=_wire_name("name", name), for_ms=for_ms)
        engine = parent_engine(self._connection)
        return None if request.for_ms == 0 or (engine and engine.is_replaying) else request

    async def _block(self, request: pb.BlockLimitRequest) -> None:
        await self._connection.change(lambda node: node.queues.BlockLimit, request)

    async def _unblock(self, name: str) -> None:
        """Ends a block early."""
        await self._block(pb.BlockLimitRequest(name=_wire_name("name", name)))

    unblock, aunblock = variants(_unblock)

    async def _delete(self, name: str) -> None:
        """:raises RefusedError: "not_deletable" if a schedule or an unfinished task uses it"""
        request = pb.DeleteLimitRequest(name=_wire_name("name", name))
        await self._connection.change(lambda node: node.queues.DeleteLimit, request)

    delete, adelete = variants(_delete)


def _settings_of(key: pb.Key | pb.KeyInQueue) -> dict[str, Any]:
    return {
        "paused": key.limit.paused,
        "concurrency": key.limit.concurrency or None,
        "rate": rate_of(key.limit),
        "weight": key.limit.weight or None,
        "running": key.running,
    }


def _wire_name(field: str, name: Key) -> str:
    with converting(field, name, KEY):
        return wire_text(name)


def _wire_queue(queue: str | EllipsisType) -> str:
    """For the mesh, an empty name means every queue."""
    if queue is None or queue == "":
        raise invalid("queue", "must not be empty: name a queue, or omit it")
    return "" if queue is ... else _wire_name("queue", queue)


def _wire_change(**settings: Any) -> dict[str, Any]:
    limits, only = wire_change(**settings)
    limit = pb.Limit(**{field.name: value for field, value in limits.ListFields()})
    return {"limit": limit, "only": only}
