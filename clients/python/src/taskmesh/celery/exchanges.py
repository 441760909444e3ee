"""What all of an application's processes share through the control queue: broadcasts and bindings.

Broadcasts, events and replies are notices. Their queues exist only in the memory of the process
that declared them, so nothing remains in the mesh when it exits.
"""

import asyncio
import functools
import json
import logging
import re
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

from ..client.base import Client
from ..client.store import PAGE_SIZE, Store, Subscription
from ..errors import (
    RefusedError,
    TaskmeshError,
    UnavailableError,
    invalid,
    unless_forbidden,
    warn_once,
)
from ..gen.query_pb2 import Query, VariableRange
from ..gen.transaction_pb2 import Branch, Change, Condition, Transaction, VariableRef, VariableTest
from ..transport.forks import PerProcess
from ..transport.writer import RETRY_SECONDS
from .conditions import unchanged

logger = logging.getLogger(__package__)

PREFIX = "kombu:"
MAX_CACHED_TABLES = 1_000
MAX_NOTICE_BYTES = 1_048_576
#: Beyond this, a local queue drops its oldest message.
MAX_LOCAL_MESSAGES = 100_000
#: The binding of a temporary queue expires unless a process that has declared it is running.
BINDING_TTL_SECONDS, RENEWAL_SECONDS = 7 * 86_400.0, 86_400.0

#: A routing key, its pattern if the exchange is a topic, and a queue.
Binding = tuple[str, str | None, str]
#: Marks a fanout exchange, whose type a publisher may not know.
FANOUT: Binding = ("", None, "")


@dataclass(frozen=True)
class Table:
    """The bindings of an exchange when they were read."""

    bindings: Sequence[Binding]
    #: Hold as long as the stored bindings are the same.
    conditions: Sequence[Condition]


@dataclass
class LocalQueue:
    #: Pairs of an exchange and a pattern for the routing key.
    routes: frozenset[tuple[str, str]] = frozenset()
    messages: deque[str] = field(default_factory=lambda: deque(maxlen=MAX_LOCAL_MESSAGES))
    #: Wakes the connection that consumes it.
    wake: Callable[[], None] = lambda: None


class Exchanges:
    def __init__(self, app: Client, control_queue: str, key_prefix: str) -> None:
        self._store, self._queue = app.store, control_queue
        self._app, self._key_prefix = app, key_prefix
        #: The keys of the bindings that a full Redis has yet to accept.
        self._postponed: set[str] = set()
        #: The keys of the bindings that this process renews.
        self._expiring: set[str] = set()
        self._renewal: Future[None] | None = None
        self._tables: dict[str, Table | None] = {}
        self.local: dict[str, LocalQueue] = {}
        self._subscription: Subscription | None = None
        self._lock = threading.Lock()
        #: Set if the subscription has ended while there were local queues.
        self.is_interrupted = False

    def bind(self, store: Store, exchange: str, binding: Binding, expires: bool = False) -> None:
        key, background = self._key_of(exchange, binding), self._app.connection.background
        if expires:
            self._expiring.add(key)
            self._renewal = self._renewal or background.start(self._renew())
        else:
            self._expiring.discard(key)
        if key in self._postponed:
            return
        try:
            _write_if_allowed(store, self._write_of(key))
        except UnavailableError as error:
            # A worker must be able to start while Redis is full.
            if error.code != "overloaded":
                raise
            self._postponed.add(key)
            self._tables.pop(exchange, None)
            background.start(self._bind_later(key))

    def unbind(self, store: Store, exchange: str, *bindings: Binding) -> None:
        keys = [self._key_of(exchange, binding) for binding in bindings]
        self._postponed.difference_update(keys)
        self._expiring.difference_update(keys)
        deletions = [Store.set_change(key, None) for key in keys]
        _write_if_allowed(store, Transaction(queue=self._queue, changes=deletions))

    def _key_of(self, exchange: str, binding: Binding) -> str:
        return _binding_prefix(self._scoped(exchange)) + json.dumps(binding)

    def _write_of(self, key: str) -> Transaction:
        if key in self._expiring:
            change = Store.set_change(key, "1", BINDING_TTL_SECONDS)
        else:
            # Every process declares its bindings, and a write outdates the tables of all publishers.
            is_permanent = VariableTest(variable=VariableRef(key=key), permanent=True)
            is_new = Condition(negated=True, variable=is_permanent)
            change = Change(
                branch=Branch(conditions=[is_new], changes=[Store.set_change(key, "1")])
            )
        return Transaction(queue=self._queue, changes=[change])

    async def _bind_later(self, key: str) -> None:
        while key in self._postponed:
            try:
                await self._store._transact(self._write_of(key))
                self._postponed.discard(key)
            except UnavailableError:
                await asyncio.sleep(RETRY_SECONDS)

    async def _renew(self) -> None:
        while True:
            await asyncio.sleep(RENEWAL_SECONDS)
            for key in self._expiring.copy():
                with suppress(TaskmeshError):
                    if key in self._expiring:
                        await self._store._transact(self._write_of(key))

    def cached_table(self, exchange: str) -> Table | None:
        """It can be outdated, so a publish that uses it needs its conditions."""
        return self._tables.get(exchange)

    def read_bindings(self, store: Store, exchange: str) -> list[Binding]:
        conditions: list[Condition] = []
        # A stored binding may lack the key prefix. It still leads to this application's queue.
        for prefix in map(_binding_prefix, dict.fromkeys([self._scoped(exchange), exchange])):
            postponed = [key for key in self._postponed.copy() if key.startswith(prefix)]
            selector = VariableRange(key=prefix, is_prefix=True, limit=PAGE_SIZE)
            with self._requiring_access():
                [page] = store.query(self._queue, [Query(variables=selector)])
            conditions.append(unchanged(prefix, self._queue, page.variables))
            is_whole = not page.HasField("next_after")
            stored = (
                (v.key for v in page.variables) if is_whole else store.scan(self._queue, prefix)
            )
            if bindings := [tuple(json.loads(key[len(prefix) :])) for key in (*stored, *postponed)]:
                break
        if len(self._tables) >= MAX_CACHED_TABLES:
            self._tables.clear()
        self._tables[exchange] = Table(bindings, conditions) if is_whole and not postponed else None
        return bindings

    def bound_queues(self) -> set[str]:
        """Also those of applications with another key prefix."""
        keys = self._store.scan(self._queue, f'{PREFIX}"')
        return {json.loads(key[key.rindex('":[') + 2 :])[2] for key in keys} - {""}

    def listen(self, queue: str, exchange: str, pattern: str) -> None:
        self.local.setdefault(queue, LocalQueue()).routes |= {(exchange, pattern)}
        self.subscribe()

    def subscribe(self) -> None:
        with self._lock:
            if self._subscription is None:
                # The mesh would accept the subscription, but hide its notices.
                with self._requiring_access():
                    self._store.get(self._queue, PREFIX)
                self._subscription = self._store.subscribe(
                    self._queue, self._on_notice, self._on_interruption
                )
            self.is_interrupted = False

    def forget(self, queue: str) -> None:
        with self._lock:
            self.local.pop(queue, None)
            if not self.local and self._subscription is not None:
                self._subscription.close()
                self._subscription = None

    def publish(
        self, exchange: str, routing_key: str, payload: str, max_wait_ms: int = 0
    ) -> Future[Any]:
        """:param max_wait_ms: how long the notice may wait for a log entry that it can share"""
        text = f"{PREFIX}{json.dumps([self._scoped(exchange), routing_key])}\n{payload}"
        if len(text) > MAX_NOTICE_BYTES:
            rule = f"has {len(text)} bytes, but a broadcast, event or reply can have 1 MiB"
            raise invalid("message", f"{rule}: pass a reference")
        notice = Transaction(queue=self._queue, changes=[self._store.publish_change(text)])
        if max_wait_ms:
            notice.may_wait, notice.max_wait_ms = True, max_wait_ms
        return self._store.start(notice)

    def log_failure(self, sent: Future[Any]) -> None:
        if not sent.cancelled() and (error := sent.exception()):
            self._warn(error)

    def _scoped(self, exchange: str) -> str:
        """The default exchange carries only replies, whose routing keys are unique."""
        return exchange and self._key_prefix + exchange

    @property
    def _access_rule(self) -> str:
        return (
            f"remote control, events and exchanges need the queue {self._queue}: add it to the "
            "token, or set the transport option control_queue to one of the token's queues"
        )

    @contextmanager
    def _requiring_access(self) -> Iterator[None]:
        try:
            yield
        except RefusedError as error:
            if error.code != "forbidden":
                raise
            raise RefusedError("forbidden", self._access_rule) from error

    def _warn(self, error: BaseException) -> None:
        if isinstance(error, TaskmeshError) and error.code == "forbidden":
            warn_once(self._access_rule)
        else:
            logger.warning("a broadcast, event or reply may have been lost: %s", error)

    def _on_notice(self, text: str) -> None:
        if not text.startswith(PREFIX):
            return
        head, _, payload = text.partition("\n")
        exchange, key = json.loads(head.removeprefix(PREFIX))
        for queue in list(self.local.values()):
            if any(
                exchange == self._scoped(name) and re.match(pattern, key)
                for name, pattern in queue.routes
            ):
                queue.messages.append(payload)
                queue.wake()

    def _on_interruption(self, error: Exception) -> None:
        self._warn(error)
        self._subscription, self.is_interrupted = None, True
        for queue in list(self.local.values()):
            queue.wake()


@functools.cache
def exchanges_of(app: Client, control_queue: str, key_prefix: str) -> PerProcess[Exchanges]:
    """Connections share it, because one may consume a reply queue that another has declared."""
    return PerProcess(lambda: Exchanges(app, control_queue, key_prefix))


def _write_if_allowed(store: Store, write: Transaction) -> None:
    # Routing by queue name needs no shared binding.
    with unless_forbidden():
        store.transact(write)


def _binding_prefix(exchange: str) -> str:
    return f"{PREFIX}{json.dumps(exchange)}:"
