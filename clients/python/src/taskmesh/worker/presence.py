"""Keeps a worker's presence streams open, each to a different node.

While the worker needs no witness, the slots sleep: they send no pings, and do not reopen the streams
that the nodes then end with status OK. The witnesses see the same as for a frozen worker.

See "Crash detection" in docs/reference/worker-protocol.md.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from ..errors import RefusedError
from ..gen import presence_service_pb2
from ..gen.presence_service_pb2 import HoldRequest, HoldResponse
from ..transport.channel import Channel, Channels, RpcError, Service
from ..transport.dial import plain_address
from .cover import LONG_GRACE, SHORT_GRACE, WITNESSES, Cover

HOLD = Service(presence_service_pb2).Hold

PING_SECONDS = 1.0
RESPONSE_TIMEOUT_SECONDS = 10.0
#: Short, as a load balancer may pick a dead backend. It doubles with each timeout, for slow links.
FIRST_RESPONSE_SECONDS = 1.0
#: A node that is slow to accept connections would still perform the handshake of each one given up.
TIMEOUT_PER_RESPONSE_TIME = 4
CHECK_SECONDS = 0.05
FIRST_RETRY_SECONDS, MAX_RETRY_SECONDS = 0.025, 1.0
#: A longer backoff would sleep through the time that the worker has to reconnect.
MAX_URGENT_RETRY_SECONDS = 0.05
#: A task waits at most this long for the witnesses of a worker that wakes.
WAKE_SECONDS = 0.2


@dataclass
class Slot:
    number: int
    address: str | None = None
    #: The addresses that have failed since a stream was last established.
    tried: set[str] = field(default_factory=set)
    first_response_seconds: float = FIRST_RESPONSE_SECONDS
    #: The connection to `address`. It outlasts a stream that the node ends, which saves a handshake.
    channel: Channel | None = None
    #: Set while it sleeps. It sends the next ping, or opens the next stream.
    resume: Callable[[], object] | None = None

    def disconnect(self) -> None:
        if self.channel is not None:
            self.channel.close()
        self.channel = None


class Presence:
    """Holds streams to up to three different nodes.

    :param on_established: called once a crash can be detected, at first and after `wake`
    :param on_uncovered: called repeatedly while the leader may declare the worker dead
    :param response_seconds: how long the nodes have recently taken to respond on another stream
    """

    def __init__(
        self,
        worker_id: str,
        channels: Channels,
        addresses: Callable[[], Sequence[str]],
        on_established: Callable[[], None],
        on_uncovered: Callable[[], None],
        response_seconds: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._response_seconds = response_seconds
        self._worker_id, self._channels, self._addresses = worker_id, channels, addresses
        self._on_established, self._on_uncovered = on_established, on_uncovered
        self.cover = Cover()
        self._slots = [Slot(number) for number in range(WITNESSES)]
        #: Addresses at which a stream has been established.
        self._reached: set[str] = set()
        #: Those without a proxy, at which a second connection would reach the same busy node.
        self._direct: set[str] = set()
        self._is_needed = True
        #: The numbers of the slots that have woken and are not established again yet.
        self._waking: set[int] = set()
        self._wake_timer: asyncio.TimerHandle | None = None
        self._stream_ended = asyncio.Event()
        self._tasks = [asyncio.create_task(self._keep_open(slot)) for slot in self._slots]
        self._tasks.append(asyncio.create_task(self._watch_cover()))

    def stop(self) -> None:
        """This looks like a crash to the witnesses, so call it only when no task is running."""
        for task in self._tasks:
            task.cancel()

    def sleep(self) -> None:
        """Call it only when no task is running."""
        self._is_needed = False

    def wake(self) -> bool:
        """Returns whether tasks should wait for `on_established`.

        A witness reports the stream from before the sleep as present until a new one replaces it,
        so they wait for every witness that worked.
        """
        self._is_needed = True
        self._resume_slots()
        return bool(self._waking)

    @property
    def _may_sleep(self) -> bool:
        return not self._is_needed and not self.cover.is_exposed(time.monotonic())

    def _resume_slots(self) -> None:
        for slot in self._slots:
            resume, slot.resume = slot.resume, None
            if resume is not None:
                if slot.address is not None and not slot.tried:
                    self._waking.add(slot.number)
                resume()
        if self._waking and self._wake_timer is None:
            loop = asyncio.get_running_loop()
            self._wake_timer = loop.call_later(WAKE_SECONDS, self._finish_waking)

    def _stop_awaiting(self, slot: Slot) -> None:
        if self._waking == {slot.number}:
            self._finish_waking()
        self._waking.discard(slot.number)

    def _finish_waking(self) -> None:
        if self._wake_timer is not None:
            self._wake_timer.cancel()
        self._wake_timer = None
        self._waking.clear()
        self._on_established()

    async def _keep_open(self, slot: Slot) -> None:
        wait = 0.0
        try:
            while True:
                if await self._open_next(slot):
                    wait = 0
                else:
                    wait = min(MAX_RETRY_SECONDS, 2 * wait + FIRST_RETRY_SECONDS)
                if self.cover.is_reconnecting(time.monotonic()):
                    wait = min(wait, MAX_URGENT_RETRY_SECONDS)
                if self._may_sleep:
                    woken = asyncio.Event()
                    slot.resume = woken.set
                    await woken.wait()
                else:
                    await asyncio.sleep(wait)
        finally:
            slot.disconnect()

    async def _open_next(self, slot: Slot) -> bool:
        """Returns whether a stream was established before it ended."""
        address = self._next_address(slot)
        if address != slot.address:
            slot.disconnect()
        slot.address = address
        if address is not None and await self._hold(slot, address):
            return True
        if address is not None:
            slot.tried.add(address)
        self._stop_awaiting(slot)
        return False

    def _next_address(self, slot: Slot) -> str | None:
        """The same address after a stream that worked, otherwise the first free and untried one.

        One slot always stays with the addresses that have worked: the others may be firewalled.
        """
        known = self._addresses()
        self._reached &= {*known, *(one.address for one in self._slots)}
        self._direct &= self._reached
        taken = {other.address for other in self._slots if other is not slot}
        free = [address for address in known if address not in taken]
        if self._reached.isdisjoint(taken):
            free = [address for address in free if address in self._reached] or free
        if not slot.tried and slot.address in free:
            return slot.address
        if slot.tried.issuperset(free):
            slot.tried.clear()
        return next((address for address in free if address not in slot.tried), None)

    async def _hold(self, slot: Slot, address: str) -> bool:
        """Returns whether the stream was established before it ended."""
        ping = HoldRequest(
            worker_id=self._worker_id, slot=slot.number, address=plain_address(address)
        )
        outbox: asyncio.Queue[HoldRequest] = asyncio.Queue()
        loop = asyncio.get_running_loop()
        is_established = is_abrupt = keeps_channel = False
        grace = SHORT_GRACE
        sent_at = 0.0
        timer: asyncio.TimerHandle | None = None

        def send() -> None:
            nonlocal sent_at
            sent_at = time.monotonic()
            outbox.put_nowait(ping)
            # A witness ignores a close before the second ping or after this long without a ping.
            is_at_node = is_established or address in self._direct
            seconds = RESPONSE_TIMEOUT_SECONDS if is_at_node else slot.first_response_seconds
            seconds = max(seconds, TIMEOUT_PER_RESPONSE_TIME * self._response_seconds())
            deadline.reschedule(loop.time() + min(RESPONSE_TIMEOUT_SECONDS, seconds))

        def send_or_sleep() -> None:
            if self._may_sleep:
                slot.resume = send
            else:
                send()

        def receive(response: HoldResponse) -> None:
            nonlocal is_established, grace, timer
            if deadline.expired():
                return
            deadline.reschedule(None)
            if response.vouches:
                self.cover.extend(slot.number, sent_at)
            if is_established and slot.number not in self._waking:
                timer = loop.call_later(PING_SECONDS, send_or_sleep)
            else:
                is_established = True
                grace = LONG_GRACE if response.proxied else SHORT_GRACE
                self._reached.add(address)
                if not response.proxied:
                    self._direct.add(address)
                slot.tried.clear()
                slot.first_response_seconds = FIRST_RESPONSE_SECONDS
                send()
                if self._waking:
                    self._stop_awaiting(slot)
                else:
                    self._on_established()

        try:
            # An HTTP/2 ping timeout would close the connection to a node that is only silent.
            with suppress(RefusedError):
                slot.channel = slot.channel or self._channels.open(address, ping_after=None)
                async with asyncio.timeout(None) as deadline:
                    send()
                    await slot.channel.duplex(HOLD, outbox, receive)
                keeps_channel = is_established
        except TimeoutError:
            if not is_established:
                slot.first_response_seconds = min(
                    RESPONSE_TIMEOUT_SECONDS, 2 * slot.first_response_seconds
                )
        except RpcError:
            is_abrupt = is_established
        finally:
            if timer is not None:
                timer.cancel()
            slot.resume = None
            if not keeps_channel:
                slot.disconnect()
        self.cover.on_stream_closed(slot.number, time.monotonic())
        if is_abrupt:
            self.cover.expose(grace, time.monotonic())
            # Without cover, the worker would have to give up its lease.
            self._resume_slots()
        self._stream_ended.set()
        return is_established

    async def _watch_cover(self) -> None:
        while await self._stream_ended.wait():
            while self.cover.is_exposed(time.monotonic()):
                if self.cover.must_abort(time.monotonic()):
                    self._on_uncovered()
                await asyncio.sleep(CHECK_SECONDS)
            self._stream_ended.clear()
