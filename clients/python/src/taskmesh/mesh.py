"""Gets a call answered by a mesh: finds its nodes from one, follows the leader, and tries again what may
be tried again. A call that surely was not done is told from one whose answer was lost."""

from __future__ import annotations

import asyncio
import enum
import random
import time
import uuid
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar

from grpclib.const import Status

from .call_stream import CallStream
from .channel import Channels, RpcError, Service
from .dial import seeds_of
from .errors import RefusedError, TaskmeshError, UnavailableError
from .gen import cluster_service_pb2, queue_service_pb2, schedule_service_pb2, task_service_pb2
from .gen.cluster_service_pb2 import GetClusterRequest
from .gen.operation_pb2 import Operation
from .gen.task_service_pb2 import Problem

T = TypeVar("T")

#: The mesh version that introduced concurrency keys, steps and calls on related tasks.
REQUIRED_VERSION = 3
#: The mesh version that introduced streams of submissions and steps.
STREAMS_VERSION = 4

#: All times are in seconds.
CONNECT = 0.5
TRY = 2.0
LONGEST_TRY = 10.0
LOOK = 0.5
#: How often the leader is looked for although calls succeed: a node that has handed over passes on.
LEADER_IS_FRESH = 2.0
#: While a streamed call has no response, the leader is looked for this often.
SLOW_CALL = 0.75
#: How long the commit and the response of a streamed call may take after its latest start.
RESPONSE_GRACE = 10.0
OUT_OF_REACH = 10.0
FIRST_PAUSE, LONGEST_PAUSE = 0.025, 0.1
#: How long a change may be on its way: far longer than it is sent again.
OPERATION_LIFETIME = 120.0


class Fate(enum.Enum):
    """What became of a call that has failed."""

    REFUSED = enum.auto()
    #: By a node that does not lead and has found nobody who does.
    NOT_DONE = enum.auto()
    #: Done or not: the answer did not come.
    LOST = enum.auto()


#: What gRPC itself says, or a proxy, where the answer of a node did not come.
LOST = {
    Status.UNAVAILABLE,
    Status.DEADLINE_EXCEEDED,
    Status.CANCELLED,
    Status.ABORTED,
    Status.UNKNOWN,
    Status.INTERNAL,
    Status.DATA_LOSS,
}


class Node:
    def __init__(self, address: str, channels: Channels) -> None:
        self.address = address
        self._opened_with = channels.state
        self.channel = channels.open(address)
        self.tasks = Service(task_service_pb2)
        self.cluster = Service(cluster_service_pb2)
        self.queues = Service(queue_service_pb2)
        self.schedules = Service(schedule_service_pb2)
        #: Others come first until then, by the monotonic clock.
        self.away_until = 0.0
        self._streams: dict[str, CallStream] = {}

    def shows(self, channels: Channels) -> bool:
        """Whether it was opened with what the files hold now; those that cannot be read change nothing."""
        return channels.state in ((), self._opened_with)

    async def is_in_reach(self) -> bool:
        """Whether a call can be sent to it: one that was not is surely not done."""
        if not await self.channel.is_ready(CONNECT):
            self.away_until = time.monotonic() + OUT_OF_REACH
            return False
        self.away_until = 0.0
        return True

    async def ask(self, method: Method, request: Any, timeout: float) -> Any:
        """:raises RpcError: as the call does"""
        return await self.channel.unary(method(self), request, timeout)

    def stream_for(self, method: Method, size_bytes: int) -> CallStream:
        """A stream that has room for a request of this size."""
        descriptor = method(self)
        stream = self._streams.get(descriptor.name)
        if stream is None or not stream.accepts(size_bytes):
            if stream is not None:
                stream.retire()
            stream = self._streams[descriptor.name] = CallStream(self.channel, descriptor)
        return stream


Method = Callable[[Node], Any]


class Mesh:
    def __init__(self, seeds: Sequence[str], channels: Channels) -> None:
        self.seeds = tuple(seeds)
        self._channels = channels
        self._nodes = {address: Node(address, channels) for address in seeds_of(seeds)}
        self._leader: str | None = None
        self._term = 0
        self._version = 0
        #: Streamed calls in flight, with their stream and the address of its node.
        self._streamed: dict[asyncio.Future[Any], tuple[CallStream, str]] = {}
        self._looked_at = 0.0
        self._look: asyncio.Task[None] | None = None
        #: How far log time is ahead of this machine's clock, where a refusal has told.
        self._log_time_ahead_ms = 0

    async def call(
        self,
        method: Method,
        request: Callable[[bool], Any],
        *,
        retry_for: float,
        changes: bool = False,
        first_try: float = TRY,
        stream: Method | None = None,
    ) -> Any:
        """The answer of a node.

        :param request: makes the request; told whether it may have reached a node before
        :param retry_for: how long new tries are begun
        :param changes: whether it changes something: the leader then has it first, and a lost answer
            leaves open whether it was done
        :param stream: the stream that carries `method`, used if the mesh supports it
        """
        ends_at = time.monotonic() + retry_for
        pause, within, sent, may_be_done = FIRST_PAUSE, first_try, False, False
        error: TaskmeshError = no_node(f"cannot connect to {', '.join(self._nodes)}")
        while True:
            await self._know_leader()
            for node in self._in_order(changes):
                if not await node.is_in_reach():
                    continue
                try:
                    if stream is not None and self._version >= STREAMS_VERSION:
                        return await self._ask_on_stream(node, stream, request(sent), ends_at)
                    return await node.ask(method, request(sent), within)
                except RpcError as failure:
                    fate, error = judged(failure)
                    if fate is Fate.REFUSED:
                        # One that tells of this moment tells nothing of an earlier try.
                        is_temporary = isinstance(error, UnavailableError)
                        if may_be_done and (is_temporary or error.code == "rate_limited"):
                            error = outcome_unknown()
                        raise error from failure
                    sent = True
                    if node.address == self._leader:
                        self._leader = None
                    if fate is Fate.LOST:
                        may_be_done = changes
                        break
            if time.monotonic() + pause >= ends_at:
                raise outcome_unknown() if may_be_done else error
            await asyncio.sleep(pause * random.uniform(1, 2))
            pause = min(2 * pause, LONGEST_PAUSE)
            within = max(first_try, min(2 * within, LONGEST_TRY))

    async def change(self, method: Method, request: Any, *, retry_for: float) -> Any:
        """A call that is done once, however often it is sent: `request` has a field `operation`."""
        operation = Operation(id=str(uuid.uuid4()))

        async def send(expires_at_ms: int) -> Any:
            operation.expires_at_ms = expires_at_ms
            request.operation.CopyFrom(operation)
            return await self.call(method, lambda _: request, retry_for=retry_for, changes=True)

        return await self.in_log_time(send)

    async def is_upgraded(self, retry_for: float) -> bool:
        """Older nodes would silently ignore the fields that REQUIRED_VERSION introduced."""
        if self._version < REQUIRED_VERSION:
            request = GetClusterRequest(without_counts=True)
            cluster = await self.call(
                lambda node: node.cluster.GetCluster, lambda _: request, retry_for=retry_for
            )
            self._version = cluster.version
        return self._version >= REQUIRED_VERSION

    async def in_log_time(self, send: Callable[[int], Awaitable[T]]) -> T:
        """Sends what has an expiry; once more where that is refused, as log time is another one."""
        ends_at_ms = round((time.time() + OPERATION_LIFETIME) * 1000)
        try:
            return await send(ends_at_ms + self._log_time_ahead_ms)
        except TaskmeshError as error:
            problem = problem_of(error.__cause__) if error.code == "expired" else None
            if problem is None or problem.log_time_ms == 0:
                raise
            self._log_time_ahead_ms = problem.log_time_ms - round(time.time() * 1000)
            return await send(ends_at_ms + self._log_time_ahead_ms)

    def close(self) -> None:
        for node in self._nodes.values():
            node.channel.abort()

    async def reachable_node(self) -> Node | None:
        await self._know_leader()
        for node in self._in_order(changes=False):
            if await node.is_in_reach():
                return node
        return None

    async def _ask_on_stream(self, node: Node, method: Method, request: Any, ends_at: float) -> Any:
        """Waits until the connection or the leader changes: a resend would slow a slow leader.

        :raises RpcError: as a unary call does
        """
        size_bytes, start_within = request.ByteSize(), max(0.0, ends_at - time.monotonic())
        gives_up_at = time.monotonic() + start_within + RESPONSE_GRACE
        stream = node.stream_for(method, size_bytes)
        response = stream.send(request, size_bytes, start_within)
        self._streamed[response] = stream, node.address
        try:
            while True:
                await asyncio.wait({response}, timeout=SLOW_CALL)
                if response.cancelled():
                    raise RpcError(Status.CANCELLED, "the leader changed")
                if response.done():
                    return response.result()
                if time.monotonic() >= gives_up_at:
                    raise RpcError(Status.DEADLINE_EXCEEDED, "no response in time")
                if self._look is None and time.monotonic() - self._looked_at >= SLOW_CALL / 2:
                    self._look = asyncio.create_task(self._ask_for_leader(waits_for_all=True))
        finally:
            del self._streamed[response]
            if not response.done():
                stream.abandon(response)
            elif not response.cancelled():
                # If this task was cancelled, asyncio would log the error as never retrieved.
                response.exception()

    def _in_order(self, changes: bool) -> list[Node]:
        """Those in reach first; the leader before others for changes, and after them for reads."""
        now = time.monotonic()
        nodes = random.sample(list(self._nodes.values()), len(self._nodes))
        return sorted(
            nodes,
            key=lambda node: (node.away_until > now, (node.address == self._leader) != changes),
        )

    async def _know_leader(self) -> None:
        is_old = time.monotonic() - self._looked_at > LEADER_IS_FRESH
        if self._look is None and (self._leader is None or is_old):
            self._look = asyncio.create_task(self._ask_for_leader())
        if self._look is not None and self._leader is None:
            await asyncio.shield(self._look)

    async def _ask_for_leader(self, waits_for_all: bool = False) -> None:
        """Asks all nodes at once, until one of them names a leader.

        :param waits_for_all: a deposed leader may respond first, and still name itself
        """
        self._looked_at = time.monotonic()
        asked = [asyncio.create_task(self._ask(node)) for node in self._nodes.values()]
        try:
            for told in asyncio.as_completed(asked):
                if await told and not waits_for_all:
                    return
        finally:
            for task in asked:
                task.cancel()
            self._look = None

    def _node(self, address: str) -> Node:
        node = self._nodes.get(address)
        if node is None or not node.shows(self._channels):
            return Node(address, self._channels)
        return node

    async def _ask(self, node: Node) -> bool:
        if not await node.is_in_reach():
            return False
        request = GetClusterRequest(without_counts=True)
        try:
            cluster = await node.ask(lambda node: node.cluster.GetCluster, request, LOOK)
        except RpcError:
            return False
        known = {*self.seeds, *(member.address for member in cluster.members)}
        self._nodes = {address: self._node(address) for address in known}
        if cluster.leader_address == "" or (self._leader and cluster.term < self._term):
            return False
        self._version = cluster.version
        if 0 < self._term < cluster.term:
            for response, (stream, address) in self._streamed.items():
                if address != cluster.leader_address and not response.done():
                    stream.abandon(response)
        self._leader, self._term = cluster.leader_address, cluster.term
        return True


def judged(failure: RpcError) -> tuple[Fate, TaskmeshError]:
    problem = problem_of(failure)
    if problem is None:
        error = no_node(f"{failure.status.name}: {failure}")
        return (Fate.LOST if failure.status in LOST else Fate.REFUSED), error
    if problem.code in ("not_leader", "no_leader", "wrong_node"):
        return Fate.NOT_DONE, error_of(problem)
    if problem.code == "outcome_unknown":
        return Fate.LOST, error_of(problem)
    return Fate.REFUSED, error_of(problem)


def problem_of(failure: object) -> Problem | None:
    """What the node itself has said; None where it has not answered."""
    return failure.problem if isinstance(failure, RpcError) else None


def error_of(problem: Problem) -> TaskmeshError:
    kind = RefusedError if problem.http_status < 500 else UnavailableError
    return kind(
        problem.code,
        problem.message,
        field=problem.field or None,
        retry_after=problem.retry_after_ms / 1000 or None,
    )


def not_upgraded(field: str) -> UnavailableError:
    remedy = "upgrade and start every node, or omit it"
    message = f"{field} requires mesh version {REQUIRED_VERSION}: {remedy}"
    return UnavailableError("not_upgraded", message, field=field, retry_after=1.0)


def no_node(why: str) -> UnavailableError:
    return UnavailableError("no_node", f"no node responded: {why}")


def outcome_unknown() -> UnavailableError:
    message = "the response was lost: the operation may or may not have been applied"
    return UnavailableError("outcome_unknown", message)
