"""Combines writes into calls, and keeps them within the credit that the leader grants.

Credit is the number of bytes that may be in flight. A single write is sent in the next iteration of
the loop. Writes beyond the credit wait here. Used only in the background loop.
"""

import asyncio
import uuid
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from google.protobuf.message import Message

from ..errors import TaskmeshError, UnavailableError
from .delivery import Delivery, current_delivery
from .writer import is_reserve_exhausted

KIB = 1_024
#: What an item counts against the credit, in addition to its size.
ITEM_CREDIT_BYTES = KIB
#: Applies until the first response.
INITIAL_CREDIT_BYTES = 256 * KIB
#: Applies if a response has no credit, as for transactions.
DEFAULT_CREDIT_BYTES = 4_096 * KIB
#: Keeps a call below 1,000 items and nginx's default body limit. A larger item is sent alone.
MAX_CALL_BYTES = 896 * KIB
#: The limit falls when a call may have been too large for a proxy, and recovers slowly.
MIN_CALL_BYTES, CALL_GROWTH = 32 * KIB, 1.02
MAX_CALLS_IN_FLIGHT = 4
#: Writes that may wait for credit. Further ones are rejected as "overloaded".
MAX_WAITING_ITEMS = 50_000
MAX_WAITING_BYTES = 128 * KIB * KIB
#: The share of its timeout that a write may spend here. The rest is for the leader's queue.
MAX_WAIT_SHARE = 0.75
OUTAGE_CODES = ("no_leader", "no_node")
#: A call has the deadline of its first write, so those with a very different one go into the next.
MAX_DEADLINE_GAP_SECONDS = 1.0


@dataclass(frozen=True, slots=True)
class Batch[Item: Message]:
    items: list[Item]
    #: Identifies the batcher to the leader, which lets senders take turns.
    sender: str
    #: The seconds within which the leader must start on the call.
    retry_for: float
    #: Whether the items were part of an earlier call.
    was_sent: bool = False
    #: One for each item, in order.
    deliveries: Sequence[Delivery] = ()
    #: If so, it waits out a rate limit, which counts calls: the caller did not ask for the split.
    is_split: bool = False


@dataclass(frozen=True, slots=True)
class BatchResponse[Result]:
    #: One for each item, in order.
    outcomes: Sequence[Result | Exception]
    #: 0 if the response has no credit.
    credit_bytes: int = 0


@dataclass(slots=True)
class Write[Item: Message, Result]:
    item: Item
    key: str
    size_bytes: int
    #: The leader must start on it by this time.
    deadline: float
    #: It is rejected if it is still waiting here at this time.
    expires_at: float
    result: asyncio.Future[Result]
    delivery: Delivery

    def settle(self, outcome: Result | Exception) -> None:
        if self.result.done():
            return
        if isinstance(outcome, Exception):
            self.result.set_exception(outcome)
        else:
            self.result.set_result(outcome)


class Batcher[Item: Message, Result]:
    """
    :param retry_for: the seconds within which the leader must start on a write
    :param now: the clock for that time
    :param expires: whether that time includes the wait for credit. If not, a write can wait
        indefinitely.
    :param adds_tasks: whether a full Redis that rejects one item would reject all
    :param ahead: a batcher whose writes go first, if they have the same key
    """

    def __init__(
        self,
        send: Callable[[Batch[Item]], Awaitable[BatchResponse[Result]]],
        retry_for: float,
        now: Callable[[], float],
        *,
        expires: bool,
        adds_tasks: bool = False,
        ahead: Batcher[Item, Result] | None = None,
    ) -> None:
        self._ahead = ahead
        #: The batcher whose next write waits for one of these.
        self._behind: Batcher[Item, Result] | None = None
        self._adds_tasks = adds_tasks
        self._send, self._retry_for, self._expires = send, retry_for, expires
        self._now = now
        self._loop = asyncio.get_running_loop()
        self._sender = str(uuid.uuid4())
        self._waiting: deque[Write[Item, Result]] = deque()
        self._waiting_bytes = 0
        self._credit_bytes = INITIAL_CREDIT_BYTES
        self._max_call_bytes = MAX_CALL_BYTES
        #: The calls in flight, with the credit that each one uses.
        self._calls: dict[asyncio.Task[None], int] = {}
        self._keys_in_flight: set[str] = set()
        self._waiting_keys = Counter[str]()
        self._is_scheduled = False
        #: Whether the latest call had to leave writes for the next one.
        self._has_leftover_writes = False
        self._expiry: asyncio.TimerHandle | None = None
        #: Whether the latest call found no working leader, so that overload is not why writes wait.
        self._is_outage = False

    def add(
        self, item: Item, key: str = "", retry_for: float | None = None
    ) -> asyncio.Future[Result]:
        """:param key: concurrent calls can overtake each other, so each key is in at most one
        :param retry_for: replaces the batcher's. The write may wait here for all of that time
        """
        if len(self._waiting) >= MAX_WAITING_ITEMS or self._waiting_bytes >= MAX_WAITING_BYTES:
            reason = "not accepted: too many submissions or steps are waiting"
            raise UnavailableError("overloaded", reason, retry_after=1.0)
        result: asyncio.Future[Result] = self._loop.create_future()
        delivery = current_delivery.get() or Delivery()
        now = self._now()
        if retry_for is None:
            deadline, expires_at = now + self._retry_for, now + MAX_WAIT_SHARE * self._retry_for
        else:
            deadline = expires_at = now + retry_for
        write = Write(item, key, item.ByteSize(), deadline, expires_at, result, delivery)
        self._waiting.append(write)
        self._waiting_keys[key] += 1
        self._waiting_bytes += write.size_bytes
        self._schedule()
        return result

    def has_key(self, key: str) -> bool:
        """Whether a write with this key is waiting or in flight."""
        return key != "" and (key in self._waiting_keys or key in self._keys_in_flight)

    def _schedule(self) -> None:
        """Waits for the next iteration, so that writes that arrive together share a call."""
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_scheduled = False
        if self._expires:
            self._reject_expired()
        while self._waiting and len(self._calls) < MAX_CALLS_IN_FLIGHT:
            writes, credit_bytes = self._take_batch()
            if not writes:
                break
            keys = {write.key for write in writes if write.key}
            self._keys_in_flight |= keys
            is_split = self._has_leftover_writes or bool(self._waiting)
            self._has_leftover_writes = bool(self._waiting)
            self._calls[asyncio.create_task(self._call(writes, keys, is_split))] = credit_bytes
        if behind := self._behind:
            self._behind = None
            behind._schedule()
        if self._expires and self._waiting and self._expiry is None:
            seconds = self._waiting[0].expires_at - self._now()
            self._expiry = self._loop.call_later(seconds, self._on_expiry)

    def _on_expiry(self) -> None:
        self._expiry = None
        self._schedule()

    def _reject_expired(self) -> None:
        """Unlike the caller's own timeout, this error guarantees that nothing was sent."""
        now = self._now()
        while self._waiting and self._waiting[0].expires_at <= now:
            reason = "not accepted: it waited too long behind other writes"
            code = "no_leader" if self._is_outage else "overloaded"
            self._pop().settle(UnavailableError(code, reason, retry_after=1.0))

    def _take_batch(self) -> tuple[list[Write[Item, Result]], int]:
        """A call takes half of the credit, so that the next one can follow before its response."""
        max_bytes = min(self._max_call_bytes, self._credit_bytes // 2)
        free_bytes = self._credit_bytes - sum(self._calls.values())
        writes: list[Write[Item, Result]] = []
        taken_bytes = 0
        while self._waiting:
            write = self._waiting[0]
            if write.result.cancelled():
                self._pop()
                continue
            if self._ahead is not None and self._ahead.has_key(write.key):
                self._ahead._behind = self
                break
            total_bytes = taken_bytes + ITEM_CREDIT_BYTES + write.size_bytes
            # One item may always be in flight, however large it is.
            if write.key in self._keys_in_flight or (self._calls and total_bytes > free_bytes):
                break
            if writes and (
                total_bytes > max_bytes
                or abs(write.deadline - writes[0].deadline) > MAX_DEADLINE_GAP_SECONDS
            ):
                break
            writes.append(self._pop())
            taken_bytes = total_bytes
        return writes, taken_bytes

    def _pop(self) -> Write[Item, Result]:
        write = self._waiting.popleft()
        self._waiting_bytes -= write.size_bytes
        self._waiting_keys[write.key] -= 1
        if not self._waiting_keys[write.key]:
            del self._waiting_keys[write.key]
        return write

    async def _call(
        self, writes: list[Write[Item, Result]], keys: set[str], is_split: bool
    ) -> None:
        retry_for = writes[0].deadline - self._now() if self._expires else self._retry_for
        try:
            await self._send_or_split(writes, retry_for, is_split)
        finally:
            self._keys_in_flight -= keys
            if call := asyncio.current_task():
                del self._calls[call]
        if self._waiting or self._behind:
            self._schedule()

    async def _send_or_split(
        self,
        writes: list[Write[Item, Result]],
        retry_for: float,
        is_split: bool,
        was_sent: bool = False,
    ) -> None:
        """Settles the writes. If a proxy rejects them as too large, they are sent in halves."""
        deadline = self._now() + retry_for
        items, deliveries = [write.item for write in writes], [write.delivery for write in writes]
        batch = Batch(items, self._sender, retry_for, was_sent, deliveries, is_split)
        try:
            response = await self._send(batch)
            self._is_outage = False
            self._credit_bytes = response.credit_bytes or DEFAULT_CREDIT_BYTES
            self._max_call_bytes = min(MAX_CALL_BYTES, int(self._max_call_bytes * CALL_GROWTH))
            for write, outcome in zip(writes, response.outcomes, strict=True):
                write.settle(outcome)
            if self._adds_tasks:
                # A rejected task is sent again, so later ones with its key must not overtake it.
                rejection = next(filter(is_reserve_exhausted, response.outcomes), None)
                for batcher in filter(None, (self, self._behind)):
                    while rejection is not None and batcher._waiting:
                        batcher._pop().settle(rejection)
            return
        except Exception as error:
            self._is_outage = isinstance(error, TaskmeshError) and error.code in OUTAGE_CODES
            code = error.code if isinstance(error, TaskmeshError) and len(writes) > 1 else None
            if code in ("body_too_large", "outcome_unknown"):
                half_bytes = sum(ITEM_CREDIT_BYTES + write.size_bytes for write in writes) // 2
                self._max_call_bytes = max(MIN_CALL_BYTES, min(self._max_call_bytes, half_bytes))
            if code != "body_too_large":
                for write in writes:
                    write.settle(error)
                return
        middle = len(writes) // 2
        for half in (writes[:middle], writes[middle:]):
            await self._send_or_split(half, deadline - self._now(), is_split=True, was_sent=True)
