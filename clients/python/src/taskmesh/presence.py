"""The worker's half of crash detection: it must abort before the leader can mistake it for dead.

The durations are part of the protocol. See docs/reference/worker-protocol.md.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress

from .channel import Channels, RpcError, Service
from .errors import RefusedError
from .gen import presence_service_pb2
from .gen.presence_service_pb2 import HoldRequest, HoldResponse

HOLD = Service(presence_service_pb2).Hold

WITNESSES = 3
PING_SECONDS = 1.0
COVER_SECONDS = 8.0
VOUCH_SECONDS = 10.0
EXPOSURE_SECONDS = 6.0
RECONNECT_SECONDS = 0.6
CHECK_SECONDS = 0.05
FIRST_RETRY_SECONDS, MAX_RETRY_SECONDS = 0.025, 1.0
#: A longer backoff would sleep through the time that the worker has to reconnect.
MAX_URGENT_RETRY_SECONDS = 0.05


class Cover:
    """A worker is exposed while a witness may report one of its streams as closed, and covered
    while another would report it as present. Times are from the monotonic clock."""

    def __init__(self) -> None:
        self._until = [-math.inf] * WITNESSES
        self._exposed_since = self._exposed_until = -math.inf

    def vouched(self, slot: int, sent_at: float) -> None:
        self._until[slot] = sent_at + COVER_SECONDS

    def ended(self, slot: int, is_abrupt: bool, now: float) -> None:
        self._until[slot] = min(now, self._until[slot])
        if is_abrupt:
            if not self.is_exposed(now):
                self._exposed_since = now
            self._exposed_until = now + EXPOSURE_SECONDS

    def is_exposed(self, now: float) -> bool:
        return now < self._exposed_until

    def is_reconnecting(self, now: float) -> bool:
        """The worker has lost its cover, and can still save its tasks by reconnecting."""
        return self.is_exposed(now) and now >= max(self._until) and not self.must_abort(now)

    def must_abort(self, now: float) -> bool:
        uncovered_since = max(self._exposed_since, *self._until)
        return self.is_exposed(now) and now - uncovered_since >= RECONNECT_SECONDS


class Presence:
    """Holds streams to up to three different nodes.

    :param on_uncovered: called repeatedly while the leader may declare the worker dead
    """

    def __init__(
        self,
        worker_id: str,
        channels: Channels,
        addresses: Callable[[], Sequence[str]],
        on_established: Callable[[], None],
        on_uncovered: Callable[[], None],
    ) -> None:
        self._worker_id, self._channels, self._addresses = worker_id, channels, addresses
        self._on_established, self._on_uncovered = on_established, on_uncovered
        self.cover = Cover()
        self._witnesses: dict[int, str] = {}
        self._stream_ended = asyncio.Event()
        self._tasks = [asyncio.create_task(self._keep_open(slot)) for slot in range(WITNESSES)]
        self._tasks.append(asyncio.create_task(self._watch_cover()))

    def stop(self) -> None:
        """This looks like a crash to the witnesses, so call it only when no task is running."""
        for task in self._tasks:
            task.cancel()

    async def _keep_open(self, slot: int) -> None:
        wait = 0.0
        while True:
            last = self._witnesses.pop(slot, "")
            free = [node for node in self._addresses() if node not in self._witnesses.values()]
            was_established = False
            if free:
                # Return to a node that worked; otherwise try the next one.
                index = free.index(last) + (wait > 0) if last in free else 0
                address = self._witnesses[slot] = free[index % len(free)]
                was_established = await self._hold(slot, address)
            wait = 0 if was_established else min(MAX_RETRY_SECONDS, 2 * wait + FIRST_RETRY_SECONDS)
            if self.cover.is_reconnecting(time.monotonic()):
                wait = min(wait, MAX_URGENT_RETRY_SECONDS)
            await asyncio.sleep(wait)

    async def _hold(self, slot: int, address: str) -> bool:
        """Returns whether the stream was established before it ended."""
        ping = HoldRequest(worker_id=self._worker_id, slot=slot)
        outbox: asyncio.Queue[HoldRequest] = asyncio.Queue()
        loop = asyncio.get_running_loop()
        is_established = is_abrupt = False
        sent_at = 0.0
        timer: asyncio.TimerHandle | None = None

        def send() -> None:
            nonlocal sent_at
            sent_at = time.monotonic()
            outbox.put_nowait(ping)
            # By then the witness no longer counts the stream as healthy, so closing it is harmless.
            deadline.reschedule(loop.time() + VOUCH_SECONDS)

        def receive(response: HoldResponse) -> None:
            nonlocal is_established, timer
            if deadline.expired():
                return
            deadline.reschedule(None)
            if response.vouches:
                self.cover.vouched(slot, sent_at)
            if is_established:
                timer = loop.call_later(PING_SECONDS, send)
            else:
                is_established = True
                send()
                self._on_established()

        try:
            # An HTTP/2 ping timeout would close the connection to a node that is only silent.
            with (
                suppress(TimeoutError, RefusedError),
                closing(self._channels.open(address, pings=False)) as channel,
            ):
                async with asyncio.timeout(None) as deadline:
                    send()
                    await channel.duplex(HOLD, outbox, receive)
        except RpcError:
            is_abrupt = is_established
        finally:
            if timer is not None:
                timer.cancel()
        self.cover.ended(slot, is_abrupt, time.monotonic())
        self._stream_ended.set()
        return is_established

    async def _watch_cover(self) -> None:
        while await self._stream_ended.wait():
            while self.cover.is_exposed(time.monotonic()):
                if self.cover.must_abort(time.monotonic()):
                    self._on_uncovered()
                await asyncio.sleep(CHECK_SECONDS)
            self._stream_ended.clear()
