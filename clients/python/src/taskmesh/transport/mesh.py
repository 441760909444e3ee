"""Routes calls to a mesh: discovers its nodes, follows the leader and resends calls."""

import asyncio
import math
import random
import uuid
import weakref
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from contextvars import Context
from functools import partial
from http import HTTPStatus
from typing import Any

from grpclib.const import Status

from ..errors import RefusedError, TaskmeshError, UnavailableError
from ..gen.cluster_service_pb2 import GetClusterRequest, GetClusterResponse
from ..gen.operation_pb2 import Operation
from .call_line import CallLine
from .channel import Channel, Channels, RpcError
from .clocks import LogClock, monotonic
from .delivery import current_delivery
from .dial import seeds_of
from .known_members import known_members, remember_members
from .node import CONNECT_SECONDS, Method, Node, Reachability
from .outage_clock import OutageClock
from .outcomes import (
    CallOutcome,
    classify_failure,
    no_node,
    not_accepted,
    outcome_unknown,
    problem_of,
)
from .transfer_clock import TransferClock
from .versions import MINIMUM_VERSION, version_error
from .watchdog import Watchdog
from .writer import until_available

TRY_TIMEOUT_SECONDS = 2.0
MAX_TRY_TIMEOUT_SECONDS = 10.0
DISCOVERY_TIMEOUT_SECONDS = 0.5
#: Rediscover the leader this often even if calls succeed: a former leader forwards them.
LEADER_REFRESH_SECONDS = 2.0
#: An idle client asks one node for the members this often, so that it outlives those it knows.
MEMBER_REFRESH_SECONDS = 5.0
#: The leader discovery interval while a streamed call has no response.
SLOW_CALL_SECONDS = 0.75
#: How long the commit and the response of a streamed call may take after its latest start.
RESPONSE_GRACE_SECONDS = 10.0
#: A stream is abandoned after this long without a heartbeat. It doubles for each resend.
HEARTBEAT_TIMEOUT_SECONDS = 3.0
#: How long reads avoid a node that did not respond.
AVOID_SECONDS = 2.0
#: How long a proxy's timeout is remembered, and the shortest plausible one.
PROXY_TIMEOUT_TTL_SECONDS, MIN_PROXY_TIMEOUT_SECONDS = 600.0, 0.9
FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS = 0.025, 0.1
#: How long an operation stays valid, which is far longer than it is retried.
OPERATION_LIFETIME_MS = 120_000
CLUSTER_QUERY = GetClusterRequest(without_counts=True)


class HeartbeatTimeout(Exception):
    """A stream has missed its heartbeats. A proxy answers HTTP/2 pings for a frozen node."""


class Mesh:
    def __init__(
        self, seeds: Sequence[str], channels: Channels, clock: TransferClock, outage: OutageClock
    ) -> None:
        self._seeds = seeds_of(seeds)
        self._channels = channels
        self._clock, self.outage = clock, outage
        self._nodes = {address: Node(address, channels, self._clock) for address in self._seeds}
        self._leader: str | None = None
        self._term = 0
        self._version = 0
        #: Batches in flight, with a function that abandons each and the address of its node.
        self._batches: dict[asyncio.Future[Any], tuple[Callable[[], object], str]] = {}
        self._resending = asyncio.Lock()
        self._lines: defaultdict[str, CallLine] = defaultdict(CallLine)
        self._proxy_timeout, self._proxy_timeout_until = math.inf, 0.0
        self._discovered_at = 0.0
        self._discovery: asyncio.Task[None] | None = None
        self._member_timer: asyncio.TimerHandle | None = None
        self._member_query: asyncio.Task[None] | None = None
        self.log_clock = LogClock()

    @property
    def max_wait_seconds(self) -> float:
        """For a read that waits. A proxy that times out may also mark the node as failed."""
        return self._proxy_timeout / 2 if monotonic() < self._proxy_timeout_until else math.inf

    @property
    def connected_leader(self) -> str | None:
        """The address of the last known leader, if a connection to it is open."""
        leader = self._nodes.get(self._leader or "")
        return leader.address if leader and leader.channel.is_open else None

    def now(self) -> float:
        """The clock of a call's deadline. Single tries and heartbeats ignore Redis outages."""
        return self._clock.now() - self.outage.stopped_seconds()

    async def call(
        self,
        method: Method,
        request: Callable[[bool], Any],
        *,
        retry_for: float,
        is_write: bool = False,
        needs_leader: bool = False,
        first_try_seconds: float = TRY_TIMEOUT_SECONDS,
        stream: Method | None = None,
        on_delivery: Callable[[int], None] | None = None,
        checks_leader: bool = True,
        waits_out_rate_limit: bool = False,
        waits_out_unavailability: bool = False,
    ) -> Any:
        """Calls a node and returns its response. This is the only loop that resends a call.

        :param request: builds the request, given whether it may already have reached a node
        :param retry_for: how long new tries may start
        :param is_write: whether the call is a write. A write goes to the leader first, and a lost
            response leaves its outcome unknown
        :param needs_leader: whether a read goes to the leader first, because others forward it
        :param stream: the stream that carries `method`
        :param on_delivery: replaces `Delivery.count` of the current call
        :param checks_leader: if not, a known leader is checked only with the members
        :param waits_out_rate_limit: whether it tries again after "rate_limited"
        :param waits_out_unavailability: the same after an UnavailableError, as while Redis is rebuilt
        """
        if on_delivery is None and is_write and (delivery := current_delivery.get()):
            on_delivery = delivery.count
        deadline, lost_responses = self.now() + retry_for, 0
        heartbeat_timeout, try_timeout = HEARTBEAT_TIMEOUT_SECONDS, first_try_seconds
        backoff = FIRST_BACKOFF_SECONDS
        was_sent = may_be_applied = False
        error: TaskmeshError = no_node(f"cannot connect to {', '.join(self._nodes)}")
        while True:
            if checks_leader or self._leader is None:
                # Concurrent calls share the discovery, which keeps their order.
                await self._refresh_leader()
            pause = backoff
            for node in self._nodes_by_preference(is_write or needs_leader):
                if not await self._is_reachable(node):
                    continue
                if self._version < MINIMUM_VERSION and (problem := await self._check_version(node)):
                    error = problem
                    continue
                sent_at, message = monotonic(), request(was_sent)
                if on_delivery is not None:
                    on_delivery(1)
                try:
                    if stream is None:
                        return await node.call(method, message, try_timeout)
                    if lost_responses == 0:
                        return await self._call_on_stream(
                            node, stream, message, deadline, heartbeat_timeout
                        )
                    if lost_responses == 1:
                        return await self._resend(node, method, message, deadline)
                    # A proxy may be closing the connection for its total size.
                    async with self._resending:
                        return await self._resend(node, method, message, deadline)
                except HeartbeatTimeout:
                    # The next stream may lead to another node. A unary call has no heartbeats.
                    was_sent, may_be_applied = True, is_write
                    heartbeat_timeout *= 2
                    self._leader = None
                    break
                except RpcError as failure:
                    self._record_proxy_timeout(failure, monotonic() - sent_at)
                    outcome, error = classify_failure(failure)
                    if outcome is CallOutcome.REJECTED:
                        is_limited = error.code == "rate_limited"
                        is_unavailable = isinstance(error, UnavailableError)
                        pause = error.retry_after or MAX_BACKOFF_SECONDS
                        if self.now() + pause < deadline and (
                            (is_limited and waits_out_rate_limit)
                            or (is_unavailable and waits_out_unavailability)
                        ):
                            break
                        # A temporary rejection does not reveal the outcome of an earlier try.
                        if may_be_applied and (is_unavailable or is_limited):
                            error = outcome_unknown()
                        raise self._with_hint(error) from failure
                    was_sent = True
                    if outcome is CallOutcome.NOT_APPLIED and on_delivery is not None:
                        on_delivery(-1)
                    if node.address == self._leader:
                        self._leader = None
                    if outcome is CallOutcome.LOST:
                        may_be_applied, lost_responses = is_write, lost_responses + 1
                        node.avoided_until = monotonic() + AVOID_SECONDS
                        break
            if self.now() + pause >= deadline:
                if may_be_applied:
                    raise outcome_unknown()
                reason = self._channels.handshakes.problem_of(self._nodes)
                if reason is not None and error.code == "no_node":
                    error = no_node(reason)
                error = self._with_hint(error)
                raise not_accepted(error) if is_write else error
            await asyncio.sleep(pause + random.uniform(0, backoff))
            backoff = min(2 * backoff, MAX_BACKOFF_SECONDS)
            try_timeout = max(first_try_seconds, min(2 * try_timeout, MAX_TRY_TIMEOUT_SECONDS))

    async def in_turn[T](self, method: Method, call: Callable[[], Awaitable[T]]) -> T:
        """Each operation has a line of its own, so that one that waits for Redis delays no other."""
        return await self._lines[method(self._nodes[self._seeds[0]]).name].run(call)

    async def change(self, method: Method, request: Any, *, retry_for: float) -> Any:
        """Applies a write once, even if it is resent. `request` must have an `operation` field."""
        operation = Operation(id=str(uuid.uuid4()))

        async def send(expires_at_ms: int) -> Any:
            operation.expires_at_ms = expires_at_ms
            request.operation.CopyFrom(operation)
            return await self.call(method, lambda _: request, retry_for=retry_for, is_write=True)

        return await until_available(
            partial(self.in_turn, method, partial(self.with_log_time_expiry, send))
        )

    async def read_cluster(self, retry_for: float) -> GetClusterResponse:
        cluster: GetClusterResponse = await self.call(
            lambda node: node.cluster.GetCluster, lambda _: CLUSTER_QUERY, retry_for=retry_for
        )
        return cluster

    async def _check_version(self, node: Node) -> TaskmeshError | None:
        """Returns why no call may be sent yet. A mesh that is starting has a low version too."""
        try:
            cluster = await node.call(
                lambda node: node.cluster.GetCluster, CLUSTER_QUERY, TRY_TIMEOUT_SECONDS
            )
        except RpcError as failure:
            outcome, error = classify_failure(failure)
            if outcome is CallOutcome.REJECTED:
                raise self._with_hint(error) from failure
            return error
        self._version = cluster.version
        return version_error(cluster) if cluster.version < MINIMUM_VERSION else None

    async def with_log_time_expiry[T](self, send: Callable[[int], Awaitable[T]]) -> T:
        """Sends a request with an expiry, and resends it once if it is rejected for clock skew."""
        try:
            return await send(self.log_clock.now_ms() + OPERATION_LIFETIME_MS)
        except TaskmeshError as error:
            problem = problem_of(error.__cause__)
            if problem is None or problem.log_time_ms == 0:
                raise
            # The rejected call may have waited for a leader, so the time belongs to its end.
            self.log_clock.observe(problem.log_time_ms, monotonic())
            return await send(self.log_clock.now_ms() + OPERATION_LIFETIME_MS)

    async def read_log_clock(self) -> LogClock:
        """Waits for the first discovery of the leader, which reads the time."""
        await self._refresh_leader()
        return self.log_clock

    def close(self) -> None:
        if self._member_timer is not None:
            self._member_timer.cancel()
        for node in self._nodes.values():
            node.channel.abort()

    async def is_refused(self) -> bool:
        """Whether every node refuses a new connection."""
        channels = [node.channel for node in self._nodes.values()]
        if any(channel.is_open for channel in channels):
            return False

        async def refuses(channel: Channel) -> bool:
            await channel.is_ready(CONNECT_SECONDS)
            return channel.was_refused and not channel.connecting_seconds

        for result in asyncio.as_completed([refuses(channel) for channel in channels]):
            if not await result:
                return False
        self._add_known_members()
        return len(self._nodes) <= len(channels) or await self.is_refused()

    async def require_listener(self) -> None:
        if await self.is_refused():
            error = no_node(f"connection refused by {', '.join(self._nodes)}")
            raise not_accepted(self._with_hint(error))

    async def reachable_node(self) -> Node | None:
        await self._refresh_leader()
        for node in self._nodes_by_preference(prefers_leader=False):
            if await self._is_reachable(node):
                return node
        return None

    def _with_hint(self, error: TaskmeshError) -> TaskmeshError:
        """These errors can mean that the program has called the wrong mesh, or without its token."""
        if error.code in ("no_node", "unauthenticated"):
            self._channels.add_hint(error)
        return error

    async def _is_reachable(self, node: Node) -> bool:
        """Callers do not wait for an address that has never connected once another has."""
        if node.channel.is_open:
            return True
        is_unverified = node.reachability is Reachability.NEVER and any(
            other.channel.has_connected for other in self._nodes.values()
        )
        return await node.channel.is_ready(0 if is_unverified else CONNECT_SECONDS)

    def _record_proxy_timeout(self, failure: RpcError, seconds: float) -> None:
        if (
            failure.http_status == HTTPStatus.GATEWAY_TIMEOUT
            and seconds >= MIN_PROXY_TIMEOUT_SECONDS
        ):
            self._proxy_timeout = seconds
            self._proxy_timeout_until = monotonic() + PROXY_TIMEOUT_TTL_SECONDS

    async def _call_on_stream(
        self, node: Node, method: Method, request: Any, deadline: float, heartbeat_timeout: float
    ) -> Any:
        size_bytes, start_within = request.ByteSize(), max(0.0, deadline - self.now())
        stream = node.stream_for(method, size_bytes)
        response = stream.send(request, size_bytes, start_within)
        abandon = partial(stream.abandon, response)
        received, received_at = stream.received, self._clock.now()

        def is_silent() -> bool:
            nonlocal received, received_at
            if stream.received != received:
                received, received_at = stream.received, self._clock.now()
            return self._clock.now() - received_at > heartbeat_timeout

        return await self._await_batch(
            node, response, abandon, start_within + RESPONSE_GRACE_SECONDS, is_silent
        )

    async def _resend(self, node: Node, method: Method, request: Any, deadline: float) -> Any:
        """Uses a unary call, because a proxy may have ended the stream for its total size."""
        seconds = max(TRY_TIMEOUT_SECONDS, deadline - self.now())
        response = asyncio.create_task(node.call(method, request, seconds))
        return await self._await_batch(node, response, response.cancel, seconds)

    async def _await_batch(
        self,
        node: Node,
        response: asyncio.Future[Any],
        abandon: Callable[[], object],
        seconds: float,
        is_silent: Callable[[], bool] = lambda: False,
    ) -> Any:
        """Waits until the connection or the leader changes: a resend would slow a slow leader.

        :raises RpcError: as a unary call does
        """
        deadline = self.now() + seconds

        async def watch() -> Exception:
            # After a stall of this process, a response that has arrived still counts.
            while response.done() or self.now() < deadline:
                if is_silent():
                    return HeartbeatTimeout()
                is_stale = monotonic() - self._discovered_at >= SLOW_CALL_SECONDS / 2
                if self._discovery is None and is_stale:
                    self._discovery = asyncio.create_task(self._discover_leader(waits_for_all=True))
                await asyncio.sleep(SLOW_CALL_SECONDS)
            return RpcError(Status.DEADLINE_EXCEEDED, "no response in time")

        self._batches[response] = abandon, node.address
        try:
            with Watchdog(SLOW_CALL_SECONDS, watch):
                return await response
        except asyncio.CancelledError:
            # Either this task was cancelled, or `abandon` has cancelled only the response.
            if (task := asyncio.current_task()) and task.cancelling():
                raise
            raise RpcError(Status.CANCELLED, "the leader changed") from None
        finally:
            del self._batches[response]
            if response.cancelled():
                abandon()

    def _nodes_by_preference(self, prefers_leader: bool) -> Iterator[Node]:
        """Addresses that have worked come first, since any node forwards to the leader.

        Among them, a call prefers either the leader or the others.
        """
        nodes = list(self._nodes.values())
        leader = self._nodes.get(self._leader or "")
        if prefers_leader and leader and leader.reachability is Reachability.REACHABLE:
            yield leader
            nodes.remove(leader)
        now = monotonic()

        def rank(node: Node) -> tuple[Reachability, bool, bool]:
            is_avoided = not prefers_leader and node.avoided_until > now
            return node.reachability, is_avoided, (node.address == self._leader) != prefers_leader

        random.shuffle(nodes)
        yield from sorted(nodes, key=rank)

    async def _refresh_leader(self) -> None:
        is_stale = monotonic() - self._discovered_at > LEADER_REFRESH_SECONDS
        if self._discovery is None and (self._leader is None or is_stale):
            self._discovery = asyncio.create_task(self._discover_leader())
        if self._discovery is not None and self._leader is None:
            await asyncio.shield(self._discovery)

    async def _discover_leader(self, waits_for_all: bool = False) -> None:
        """Queries all nodes in parallel, until one of them names a leader. While the leader is
        known and every node is connected, the response of one follower is enough.

        :param waits_for_all: a deposed leader may respond first, and still name itself
        """
        self._discovered_at = monotonic()
        self._schedule_member_refresh()
        is_settled = self._leader and all(node.channel.is_open for node in self._nodes.values())
        queries: list[asyncio.Task[bool]] = []
        try:
            if is_settled and not waits_for_all:
                follower = next(self._nodes_by_preference(prefers_leader=False))
                if await self._query_leader(follower):
                    return
            queries = [asyncio.create_task(self._query_leader(one)) for one in self._nodes.values()]
            for found_leader in asyncio.as_completed(queries):
                if await found_leader and not waits_for_all:
                    return
            if not any(query.result() for query in queries):
                self._add_known_members()
        finally:
            for task in queries:
                task.cancel()
            self._discovery = None

    def _schedule_member_refresh(self) -> None:
        if self._member_timer is not None:
            self._member_timer.cancel()
        # The timer must keep neither an unused client nor the caller's context alive.
        refresh = weakref.WeakMethod(self._refresh_members)
        self._member_timer = asyncio.get_running_loop().call_later(
            MEMBER_REFRESH_SECONDS, lambda: (method := refresh()) and method(), context=Context()
        )

    def _refresh_members(self) -> None:
        async def query_one_node() -> None:
            for node in self._nodes_by_preference(prefers_leader=False):
                if await self._is_reachable(node):
                    if not await self._query_leader(node, MAX_TRY_TIMEOUT_SECONDS):
                        # A partitioned or removed node would keep reporting outdated members.
                        node.avoided_until = monotonic() + 3 * MEMBER_REFRESH_SECONDS
                    return

        self._schedule_member_refresh()
        if self._member_query is None or self._member_query.done():
            self._member_query = asyncio.create_task(query_one_node())

    def _add_known_members(self) -> None:
        """Only after the seeds have failed, because they may be proxies for firewalled members."""
        if added := set(known_members(self._seeds)) - self._nodes.keys():
            self._update_members([*self._nodes, *added])

    def _update_members(self, addresses: Sequence[str]) -> None:
        known = {*self._seeds, *addresses}
        self._nodes = {address: node for address, node in self._nodes.items() if address in known}
        for address in known:
            if address not in self._nodes:
                # The token may be allowed only for a local proxy, and not for the nodes behind it.
                with suppress(RefusedError):
                    self._nodes[address] = Node(address, self._channels, self._clock)
                    self._nodes[address].channel.connect()
            elif address in addresses and self._nodes[address].channel.was_refused:
                # A new node is a member before it listens.
                self._nodes[address].channel.connect()

    async def _query_leader(self, node: Node, timeout: float = DISCOVERY_TIMEOUT_SECONDS) -> bool:
        if not await self._is_reachable(node):
            return False
        sent_at = monotonic()
        try:
            cluster = await node.call(lambda node: node.cluster.GetCluster, CLUSTER_QUERY, timeout)
        except RpcError:
            return False
        self._update_members([member.address for member in cluster.members])
        self.outage.announce(cluster.redis_wait_ms / 1000)
        if cluster.leader_address == "" or (self._leader and cluster.term < self._term):
            return False
        remember_members(self._seeds, (member.address for member in cluster.members))
        self._version = cluster.version
        self.log_clock.observe(cluster.now_ms, sent_at)
        if 0 < self._term < cluster.term:
            for response, (abandon, address) in self._batches.items():
                if address != cluster.leader_address and not response.done():
                    abandon()
        self._leader, self._term = cluster.leader_address, cluster.term
        return True
