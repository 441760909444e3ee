"""The worker's stream to one node at a time. If it breaks or falls silent, the worker reconnects
well within its lease. See "Proxies" and "Unresponsive nodes" in docs/reference/worker-protocol.md.
"""

import asyncio
import logging
import random
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Any, NoReturn

from grpclib.const import Status

from ..errors import RefusedError
from ..gen import cluster_service_pb2, external_worker_service_pb2
from ..gen.external_worker_service_pb2 import (
    ExternalWorkerHello,
    WorkerWelcome,
    WorkRequest,
    WorkResponse,
)
from ..gen.worker_service_pb2 import LeaseGrant
from ..transport.channel import Channel, Channels, RpcError, Service
from ..transport.dial import host_and_port
from ..transport.host_addresses import resolve_in_advance
from ..transport.http2 import PING_TIMEOUT_MESSAGE
from ..transport.known_members import known_members, remember_members
from ..transport.outcomes import error_of, problem_of
from ..transport.transfer_clock import SLOW_LINK_BYTES_PER_SECOND, TransferClock
from ..transport.versions import MINIMUM_VERSION, version_error
from .lease import Lease
from .rotation import Rotation
from .standby import StandbyChannels

logger = logging.getLogger("taskmesh")

#: How long a node may take to respond while the length of a lease is unknown.
FIRST_TIMEOUT_SECONDS = 1.0
#: Under a long lease there is time to wait out a busy leader, which delays every node alike.
LONG_LEASE_SHARE = 0.1
#: Switching nodes takes this many round trips, so switching sooner would lose the lease.
ROUND_TRIPS_TO_SWITCH = 4
#: The timeout doubles with each silent node: without a leader or under load, all are silent.
MAX_TIMEOUT_SECONDS = 5.0
#: The timeout is counted in this many intervals.
TIMEOUT_INTERVALS = 2
#: An interval that overran by this factor was a stall of this process, and does not count.
STALL_FACTOR = 1.5
#: A stream that has lasted this long resets the timeout.
STABLE_STREAM_SECONDS = 30.0
#: A stream that has lasted this long counts as progress, even if it carried no task.
PROGRESS_AFTER_SECONDS = 1.0
#: Streams that may be reset without progress before another address is tried.
MAX_RESETS_AT_ADDRESS = 6
#: The backoff once every address has failed.
FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS = 0.05, 1.0
#: Detects a frozen node while the timeout allows for a large message.
PING_AFTER_SECONDS = 3.0
#: Limits the assignments that a lease can wait behind.
RECEIVE_WINDOW_BYTES = 262_144
KEEPALIVES_PER_LEASE = 4
#: The leader assigns nothing to a worker that has been silent for a second.
MAX_KEEPALIVE_SECONDS = 0.2
GET_CLUSTER = Service(cluster_service_pb2).GetCluster
WORK = Service(external_worker_service_pb2).Work
#: Every node would reject the worker.
FATAL_STATUSES = {Status.INVALID_ARGUMENT, Status.PERMISSION_DENIED}


@dataclass
class StreamState:
    """The state of one stream to a node."""

    address: str
    opened_at: float = field(default_factory=time.monotonic)
    outbox: asyncio.Queue[WorkRequest] = field(default_factory=asyncio.Queue)
    clock: TransferClock = field(default_factory=TransferClock)
    sent_bytes: int = 0
    #: Unanswered keepalives: the sequence of each, and `sent_bytes` at that time.
    keepalives: deque[tuple[int, int]] = field(default_factory=deque)
    #: The bytes that were sent before the latest acknowledged keepalive.
    delivered_bytes: int = 0
    #: The size of the message that the node is sending, if it announced one.
    incoming_bytes: int = 0
    has_progressed: bool = False
    #: It failed after the welcome, without an explanation from the node.
    was_reset: bool = False
    timed_out: bool = False
    #: The time between keepalives, if the latest lease has slowed them.
    idle_seconds: float | None = None
    #: Clear while no lease is due, because the worker has slowed down and has not asked for one.
    expects_lease: asyncio.Event = field(default_factory=asyncio.Event)
    #: Set when `idle_seconds` changes.
    pace_changed: asyncio.Event = field(default_factory=asyncio.Event)

    def __post_init__(self) -> None:
        self.expects_lease.set()

    def set_pace(self, idle_seconds: float | None) -> None:
        if idle_seconds != self.idle_seconds:
            self.idle_seconds = idle_seconds
            self.pace_changed.set()
        if idle_seconds is not None and not self.keepalives:
            self.expects_lease.clear()
        else:
            self.expects_lease.set()

    def send(self, request: WorkRequest) -> None:
        if request.HasField("keepalive"):
            self.keepalives.append((request.keepalive.sequence, self.sent_bytes))
            self.expects_lease.set()
        self.sent_bytes += request.ByteSize()
        self.outbox.put_nowait(request)

    def record_response(self, sequence: int) -> None:
        while self.keepalives and self.keepalives[0][0] <= sequence:
            _, self.delivered_bytes = self.keepalives.popleft()


class NodeStream:
    """
    :param lease: measures the round trips
    :param hello: describes the worker, given the number of the stream
    :param receive: handles every message, including the welcome
    :param send_keepalive: called several times per lease
    :param on_reset: called with the address if a stream is reset, perhaps by a proxy
    """

    def __init__(
        self,
        seeds: Sequence[str],
        channels: Channels,
        lease: Lease,
        hello: Callable[[int], ExternalWorkerHello],
        receive: Callable[[WorkResponse], None],
        send_keepalive: Callable[[], object],
        on_reset: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._seeds, self._channels, self._lease = seeds, channels, lease
        # Workers that are started together spread over the nodes.
        self.nodes = random.sample(seeds, len(seeds))
        self._hello, self._receive, self._send_keepalive, self._on_reset = (
            hello,
            receive,
            send_keepalive,
            on_reset,
        )
        self._rotation = Rotation()
        self._standbys = StandbyChannels(lambda: self._abandon_if_connecting())
        #: Ends the current stream, unless its channel has connected.
        self._abandon_if_connecting: Callable[[], None] = lambda: None
        self._stream_count = 0
        #: Set between the welcome and the end of a stream.
        self._open_stream: StreamState | None = None
        #: Streams that have failed since one last made progress.
        self._failures = 0
        #: By node, since a stream last worked.
        self._logged_reasons: dict[str, str] = {}
        #: Nodes abandoned as unresponsive since the last stable stream.
        self._timeouts = 0
        #: From the latest welcome.
        self._short_lease_seconds: float | None = None
        self._min_timeout_seconds = 0.0
        #: The length of the latest lease.
        self._lease_seconds = 0.0
        self._is_hello_stale = False
        #: How long a worker without tasks can do without a node, in a large fleet.
        self._patience_seconds = 0.0
        self._must_hurry = asyncio.Event()

    @property
    def is_open(self) -> bool:
        return self._open_stream is not None

    @property
    def is_reconnecting(self) -> bool:
        """Whether a stream has ended, and some node has yet to be tried."""
        was_open = self._short_lease_seconds is not None
        return was_open and not self.is_open and self._failures < len(self.nodes)

    async def run(self) -> NoReturn:
        """:raises TaskmeshError: if the mesh rejects the worker"""
        with closing(self._standbys):
            await self._serve_nodes()

    async def _serve_nodes(self) -> NoReturn:
        address = self._rotation.next(self.nodes)
        while True:
            address = self._standbys.connected_address or address
            stream = StreamState(address)
            reason = await self._serve(stream)
            if stream.was_reset:
                self._on_reset(address)
                if stream.has_progressed:
                    logger.debug("the stream to %s was reset: %s", address, reason)
                    continue
            reason = self._channels.handshakes.problem_of([address]) or reason
            if self._short_lease_seconds is None:
                reason = self._channels.with_hint(reason)
            if self._logged_reasons.get(address) != reason:
                self._logged_reasons[address] = reason
                logger.warning("disconnected from node %s, trying the next: %s", address, reason)
            self._failures += 1
            if self._failures >= len(self.nodes):
                self.nodes = list(dict.fromkeys([*self.nodes, *known_members(self._seeds)]))
            # A reset shows that the address is reachable, which the others may not be.
            if not stream.was_reset or self._failures > MAX_RESETS_AT_ADDRESS:
                address = self._rotation.next(self.nodes)
            await self._wait_for_turn(stream)
            rounds = self._failures // len(self.nodes)
            if rounds and self._standbys.connected_address is None:
                wait = exponential_backoff(FIRST_BACKOFF_SECONDS, rounds, MAX_BACKOFF_SECONDS)
                await asyncio.sleep(wait * random.uniform(0.5, 1))

    async def _wait_for_turn(self, stream: StreamState) -> None:
        """When a node fails, the workers with tasks reconnect first, and the others spread out
        their handshakes. After a timeout, they have had their wait."""
        seconds, self._patience_seconds = self._patience_seconds, 0.0
        if seconds > 0 and not stream.timed_out:
            self._must_hurry.clear()
            await wait_at_most(self._must_hurry, random.uniform(0, seconds))

    def slow_down(self, grant: LeaseGrant) -> None:
        """Follows the pace of a lease that has `idle_ms`."""
        self._patience_seconds = grant.reconnect_ms / 1000
        if self._open_stream is not None:
            self._open_stream.set_pace(grant.idle_ms / 1000)

    def speed_up(self) -> None:
        """Returns to the full pace."""
        self._patience_seconds = 0.0
        self._must_hurry.set()
        if self._open_stream is not None:
            self._open_stream.set_pace(None)

    def send(self, **kind: Any) -> None:
        """Drops the message before the welcome, after which the worker resends its state."""
        if self._open_stream is not None:
            self._open_stream.send(WorkRequest(**kind))

    def hello_changed(self) -> None:
        self._is_hello_stale = not self.is_open
        self.send(hello=self._hello(self._stream_count))

    async def _serve(self, stream: StreamState) -> str:
        """Returns why the stream ended."""
        self._stream_count += 1
        try:
            channel = self._standbys.take(stream.address) or self._open(stream.address)
        except RefusedError as error:
            if self._short_lease_seconds is None and stream.address in self._seeds:
                raise
            # Its certificate is being renewed, or the token is allowed only for the seeds.
            return str(error)
        # An attempt in the background outlasts the timeout of this stream.
        channel.connect()
        stream.clock = channel.clock
        stream.send(WorkRequest(hello=self._hello(self._stream_count)))
        keepalive_task: asyncio.Task[None] | None = None
        timeout_task: asyncio.Task[None] | None = None

        def receive(message: WorkResponse) -> None:
            nonlocal keepalive_task, timeout_task
            if timeout.expired():
                return
            if message.HasField("welcome"):
                self._on_welcome(stream, message.welcome)
                if keepalive_task is not None:
                    keepalive_task.cancel()
                keepalive_task = asyncio.create_task(self._keepalive_loop(stream))
            restarts_timeout = self._record_progress(stream, message)
            self._receive(message)
            if restarts_timeout:
                if timeout_task is not None:
                    timeout_task.cancel()
                timeout_task = asyncio.create_task(self._expire(stream, timeout))

        def abandon_if_connecting() -> None:
            if not channel.has_connected and not timeout.expired():
                timeout.reschedule(asyncio.get_running_loop().time())

        try:
            async with asyncio.timeout(None) as timeout:
                self._abandon_if_connecting = abandon_if_connecting
                timeout_task = asyncio.create_task(
                    self._expire(stream, timeout, lambda: channel.has_connected)
                )
                if self._short_lease_seconds is None and (
                    reason := await _version_problem(channel)
                ):
                    return reason
                await channel.duplex(WORK, stream.outbox, receive)
            return "the node closed the stream"
        except TimeoutError:
            stream.timed_out = True
            if channel.has_connected:
                self._rotation.reached(stream.address)
            if not self._rotation.is_unverified(stream.address):
                self._timeouts += 1
            return "the node did not renew the lease" if self.is_open else "no response in time"
        except RpcError as failure:
            problem = problem_of(failure)
            if problem is not None and failure.status in FATAL_STATUSES:
                raise error_of(problem) from failure
            stream.was_reset = (
                self.is_open and problem is None and str(failure) != PING_TIMEOUT_MESSAGE
            )
            return str(failure)
        finally:
            self._open_stream, self._abandon_if_connecting = None, lambda: None
            for task in (keepalive_task, timeout_task):
                if task is not None:
                    task.cancel()
            if timeout.expired():
                self._standbys.release(stream.address, channel)
            else:
                channel.discard()

    def _open(self, address: str) -> Channel:
        return self._channels.open(
            address, ping_after=PING_AFTER_SECONDS, window_bytes=RECEIVE_WINDOW_BYTES
        )

    def _on_welcome(self, stream: StreamState, welcome: WorkerWelcome) -> None:
        if not self.is_open:
            self._lease.record_response(stream.opened_at)
        long_ms = welcome.long_lease_ms or welcome.lease_ms
        self._short_lease_seconds = min(welcome.lease_ms, long_ms) / 1000
        self._lease_seconds = self._lease_seconds or long_ms / 1000
        self._min_timeout_seconds = min(FIRST_TIMEOUT_SECONDS, long_ms / 1000 * LONG_LEASE_SHARE)
        # The node lists itself first, perhaps by another name. It must not be the next one tried.
        own_address, *others = welcome.nodes or [stream.address]
        self.nodes = list(dict.fromkeys([stream.address, *others, own_address, *self._seeds]))
        remember_members(self._seeds, welcome.nodes)
        self._rotation.reached(stream.address)
        self._standbys.record_welcome(list(welcome.nodes))
        for address in self.nodes:
            with suppress(RefusedError):
                resolve_in_advance(*host_and_port(address))
        self._open_stream = stream
        if self._is_hello_stale:
            self.hello_changed()

    def _record_progress(self, stream: StreamState, message: WorkResponse) -> bool:
        """Records the stream's progress. Returns whether the timeout starts again."""
        kind, age = message.WhichOneof("kind"), time.monotonic() - stream.opened_at
        if kind in ("assignments", "endings") or (kind == "lease" and age > PROGRESS_AFTER_SECONDS):
            stream.has_progressed = True
            self._failures = 0
            self._logged_reasons.clear()
        if kind == "incoming_bytes":
            stream.incoming_bytes = message.incoming_bytes
        elif kind == "assignments" and stream.incoming_bytes > 0:
            stream.incoming_bytes = 0
            return True
        elif kind == "lease":
            stream.record_response(message.lease.sequence)
            self._lease_seconds = message.lease.lease_ms / 1000
            if age > STABLE_STREAM_SECONDS:
                self._timeouts = 0
        return kind in ("welcome", "lease")

    async def _keepalive_loop(self, stream: StreamState) -> None:
        while (seconds := self._short_lease_seconds) is not None:
            stream.pace_changed.clear()
            if stream.idle_seconds is None:
                await asyncio.sleep(min(MAX_KEEPALIVE_SECONDS, seconds / KEEPALIVES_PER_LEASE))
            else:
                await wait_at_most(stream.pace_changed, stream.idle_seconds)
            if not stream.pace_changed.is_set():
                self._send_keepalive()

    async def _expire(
        self,
        stream: StreamState,
        timeout: asyncio.Timeout,
        has_connected: Callable[[], bool] = lambda: True,
    ) -> None:
        """Ends the stream unless this is cancelled by the next lease."""
        await stream.expects_lease.wait()
        seconds = self._timeout_seconds(stream.address)
        first = min(seconds, self._timeout_seconds(stream.address, has_connected()))
        # An election delays every node equally, and must not make a large fleet reconnect.
        await self._wait_in_silence(stream, first + (self._patience_seconds if self.is_open else 0))
        if seconds > first and has_connected():
            await self._wait_in_silence(stream, max(first, seconds - first))
        if not timeout.expired():
            timeout.reschedule(asyncio.get_running_loop().time())

    async def _wait_in_silence(self, stream: StreamState, seconds: float) -> None:
        now = asyncio.get_running_loop().time
        interval = seconds / TIMEOUT_INTERVALS
        silent_intervals = 0
        while silent_intervals < TIMEOUT_INTERVALS + round(
            self._transfer_seconds(stream) / interval
        ):
            since, transferred = now(), stream.clock.stopped_seconds
            await asyncio.sleep(interval)
            if stream.clock.stopped_seconds > transferred:
                # A link can be slower than `_transfer_seconds` assumes.
                silent_intervals = 0
            elif now() - since < interval * STALL_FACTOR:
                silent_intervals += 1

    def _timeout_seconds(self, address: str, has_connected: bool = True) -> float:
        seconds = FIRST_TIMEOUT_SECONDS
        if self._short_lease_seconds is not None:
            seconds = max(
                self._short_lease_seconds / 2,
                self._min_timeout_seconds,
                self._lease.slowest_response_seconds * ROUND_TRIPS_TO_SWITCH,
            )
        # A firewalled address or a dead machine must not delay the return to one that works.
        if not has_connected or self._rotation.is_unverified(address):
            return min(MAX_TIMEOUT_SECONDS, seconds * (1 + self._failures / 8))
        return exponential_backoff(seconds, self._timeouts, MAX_TIMEOUT_SECONDS)

    def _transfer_seconds(self, stream: StreamState) -> float:
        """Extra time for messages ahead of the next grant. Half the lease is kept to reconnect,
        unless a node has already timed out."""
        size_bytes = stream.sent_bytes - stream.delivered_bytes + stream.incoming_bytes
        seconds = min(size_bytes / SLOW_LINK_BYTES_PER_SECOND, self._lease_seconds / 2)
        return 2 * seconds if self._timeouts else seconds


async def _version_problem(channel: Channel) -> str | None:
    """If the call fails, the stream that follows reports the reason."""
    request = cluster_service_pb2.GetClusterRequest(without_counts=True)
    with suppress(RpcError):
        cluster = await channel.unary(GET_CLUSTER, request, MAX_TIMEOUT_SECONDS)
        if cluster.version < MINIMUM_VERSION:
            return str(version_error(cluster))
    return None


async def wait_at_most(event: asyncio.Event, seconds: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()


def exponential_backoff(seconds: float, exponent: int, limit: float) -> float:
    # The exponent is limited because a long outage would overflow a float.
    return min(limit, seconds * 2.0 ** min(exponent, 32))
