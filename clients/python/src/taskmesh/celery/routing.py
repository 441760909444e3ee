"""The half of a kombu channel that declares queues and exchanges, and publishes through them."""

import os
import re
from collections.abc import Iterable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from celery._state import _get_active_apps, _tls
from celery.utils.nodenames import WORKER_DIRECT_EXCHANGE
from kombu.transport import virtual
from kombu.utils.json import dumps

from ..client.store import Store
from ..errors import RefusedError, TaskmeshError, unless_forbidden
from ..gen.transaction_pb2 import Condition
from ..transport.green_threads import wait_for
from . import backlog, ownership
from .broker import Broker
from .exchanges import FANOUT, Binding
from .names import UNPREFIXED
from .publishing import DeadlineStore
from .submissions import submit
from .worker_state import celery_worker

#: Celery names the reply queues of `rpc://` with name-based UUIDs.
REPLY_QUEUE = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[35][0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")
HEARTBEAT_KEY = "worker.heartbeat"
#: Celery considers a worker lost if a heartbeat is a whole interval late.
HEARTBEAT_WAIT_SHARE = 1 / 3


class RoutingChannel(virtual.Channel):
    supports_fanout = True

    def __init__(self, connection: Any, **kwargs: Any) -> None:
        super().__init__(connection, **kwargs)
        self.broker: Broker = connection.broker
        self._local_queues: set[str] = set()
        #: The latest queue that was declared with `auto_delete`. Its bindings follow.
        self._temporary_queue: str | None = None
        #: The latest notices that nothing waits for, by whether they are heartbeats.
        self._last_notices: dict[bool, Future[Any]] = {}
        self._publish_store: DeadlineStore | None = None

    @property
    def store(self) -> Store:
        """A publish that fails in a declaration leaves its store behind."""
        store = self._publish_store
        return self.broker.app.store if store is None or store.has_failed else store

    def _release_queues(self) -> None:
        for queue in self._local_queues:
            self.broker.exchanges.forget(queue)
        for sent in self._last_notices.values():
            with suppress(TaskmeshError):
                wait_for(sent)

    # Declaring

    def _is_broadcast(self, exchange: str) -> bool:
        kind = self.typeof(exchange).type
        return kind == "fanout" or exchange.endswith(".pidbox") or self._has_events(exchange)

    def _has_events(self, exchange: str) -> bool:
        return self.typeof(exchange).type == "topic" and any(
            app.configured and app.conf.event_exchange == exchange for app in _get_active_apps()
        )

    def _new_queue(self, queue: str, auto_delete: bool = False, **kwargs: Any) -> None:
        self._temporary_queue = queue if auto_delete else None
        if auto_delete and REPLY_QUEUE.fullmatch(queue):
            self.broker.exchanges.listen(queue, "", queue)

    def queue_bind(
        self, queue: str, exchange: str = "", routing_key: str = "", *args: Any, **kwargs: Any
    ) -> None:
        exchange = exchange or "amq.direct"
        kind = self.typeof(exchange)
        binding = kind.prepare_bind(queue, exchange, routing_key or "", None)
        if self._is_broadcast(exchange):
            pattern = "" if kind.type == "fanout" else _pattern_of(binding)
            self._local_queues.add(queue)
            self.broker.exchanges.listen(queue, exchange, pattern)
            if kind.type == "fanout" and not exchange.endswith(".pidbox"):
                self.broker.exchanges.bind(self.store, exchange, FANOUT)
        else:
            expires = queue == self._temporary_queue or exchange == WORKER_DIRECT_EXCHANGE.name
            self.broker.exchanges.bind(self.store, exchange, binding, expires)
            self.broker.bindings.add((exchange, binding))

    def queue_unbind(
        self, queue: str, exchange: str = "", routing_key: str = "", *args: Any, **kwargs: Any
    ) -> None:
        # Only a process that has declared the exchange knows its type.
        kinds = (self.exchange_types[name] for name in ("direct", "topic"))
        bindings = [kind.prepare_bind(queue, exchange, routing_key or "", None) for kind in kinds]
        if local := self.broker.exchanges.local.get(queue):
            local.routes -= {(exchange, ""), *((exchange, _pattern_of(one)) for one in bindings)}
        else:
            self.broker.exchanges.unbind(self.store, exchange, *bindings)
            self.broker.bindings.difference_update((exchange, one) for one in bindings)

    def queue_delete(
        self, queue: str, if_unused: bool = False, if_empty: bool = False, **kwargs: Any
    ) -> None:
        if if_empty and self._size(queue):
            return
        is_stored = queue not in self.broker.exchanges.local
        if is_stored:
            self._require_owner(queue)
        self._purge(queue)
        if is_stored:
            ownership.release(self.broker, self.store, queue)
        self._local_queues.discard(queue)
        self.broker.exchanges.forget(queue)
        for exchange, (key, _, bound) in list(self.broker.bindings):
            if bound == queue:
                self.queue_unbind(queue, exchange, key)

    def get_table(self, exchange: str) -> list[Binding]:
        return self.broker.exchanges.read_bindings(self.store, exchange)

    def count_pending(self, queue: str) -> int:
        return backlog.count(self.store, self.broker.name_of(queue))

    def _size(self, queue: str) -> int:
        if local := self.broker.exchanges.local.get(queue):
            return len(local.messages)
        # A local queue is declared before it is bound, and no token names it.
        with unless_forbidden():
            return self.count_pending(queue)
        return 0

    def queue_purge(self, queue: str, **kwargs: Any) -> int:
        """On Redis, workers hold the tasks with an ETA, so those survive while a worker runs."""
        if queue in self.broker.exchanges.local:
            return self._purge(queue)
        self._require_owner(queue)
        return self._purge(queue, backlog.has_worker(self.broker.app, self.broker.name_of(queue)))

    def _require_owner(self, queue: str) -> None:
        if app := _tls.current_app:
            ownership.claim(self.broker, self.store, queue, app, app.main)

    def _purge(self, queue: str, keeps_delayed: bool = False) -> int:
        if local := self.broker.exchanges.local.get(queue):
            count = len(local.messages)
            local.messages.clear()
            return count
        return backlog.purge(self.broker.app, self.broker.name_of(queue), keeps_delayed)

    # Publishing

    def encode_body(self, body: Any, encoding: str | None = None) -> Any:
        """Text stays readable in the dashboard."""
        is_text = isinstance(body, str) and body.isascii()
        return (body, None) if is_text else super().encode_body(body, encoding)

    def prepare_message(self, *args: Any, **kwargs: Any) -> Any:
        """Begins a publish, which declares its queue before `basic_publish`."""
        # A worker keeps all of its retries, because giving up would break a chain or a retry.
        if not celery_worker.pid:
            self._publish_store = DeadlineStore(self.broker.app, self.broker.publish_seconds)
        return super().prepare_message(*args, **kwargs)

    def basic_publish(self, message: Any, exchange: str, routing_key: str, **kwargs: Any) -> None:
        try:
            self._route(message, exchange, routing_key)
        finally:
            self._publish_store = None

    def _put(self, queue: str, message: Any, **kwargs: Any) -> None:
        try:
            self._submit([queue], message)
        finally:
            self._publish_store = None

    def _route(self, message: Any, exchange: str, routing_key: str) -> None:
        self._inplace_augment_message(message, exchange, routing_key)
        key = routing_key or ""
        if not exchange:
            if "task" not in message["headers"] and REPLY_QUEUE.fullmatch(key):
                self._broadcast("", key, message)
            else:
                self._submit([key], message)
        elif self._is_broadcast(exchange):
            self._broadcast(exchange, key, message)
        elif not self._submit_by_cached_table(exchange, key, message):
            self._route_by_new_table(exchange, key, message)

    def _submit_by_cached_table(self, exchange: str, key: str, message: Any) -> bool:
        """Saves a read. Returns whether the table was current and the message is stored."""
        table = self.broker.exchanges.cached_table(exchange)
        if table is None or FANOUT in table.bindings:
            return False
        if not (matches := _matches(table.bindings, key)):
            return False
        # The queue that rejects the message may no longer be bound.
        with suppress(RefusedError):
            return self._submit(_queues_of(matches), message, table.conditions)
        return False

    def _route_by_new_table(self, exchange: str, key: str, message: Any) -> None:
        if FANOUT in (table := self.get_table(exchange)):
            self._broadcast(exchange, key, message)
        elif matches := _matches(table, key):
            self._submit(_queues_of(matches), message)
        elif self.deadletter_queue:
            self._submit([self.deadletter_queue], message)

    def _broadcast(self, exchange: str, routing_key: str, message: Any) -> None:
        self.broker.require_listener()
        is_worker = celery_worker.pid == os.getpid()
        if not is_worker and exchange.endswith(".pidbox") and (app := ownership.publisher.get()):
            ownership.claim(self.broker, self.store, None, app, ownership.name_of(app))
        is_event = is_worker and self._has_events(exchange)
        is_heartbeat = is_event and routing_key == HEARTBEAT_KEY
        wait = HEARTBEAT_WAIT_SHARE * celery_worker.heartbeat_seconds if is_heartbeat else 0
        sent = self.broker.exchanges.publish(
            exchange, routing_key, dumps(message), round(wait * 1000)
        )
        # A worker's event loop must neither wait for commits nor restart because of an event.
        if is_event or (is_worker and exchange.endswith(".pidbox")):
            sent.add_done_callback(self.broker.exchanges.log_failure)
            self._last_notices[is_heartbeat] = sent
        else:
            wait_for(sent)

    def _submit(
        self, queues: Sequence[str], message: Any, conditions: Sequence[Condition] = ()
    ) -> bool:
        if not self.broker.key_prefix:
            message[UNPREFIXED] = True
        if app := ownership.publisher.get():
            app_name = ownership.name_of(app, str(message["headers"].get("task")))
            for queue in queues:
                ownership.claim(self.broker, self.store, queue, app, app_name)
        names = [self.broker.name_of(queue) for queue in queues]
        priority = self._priority_of(message)
        return submit(self.broker.app, self.store, names, message, priority, conditions)

    def _priority_of(self, message: Any) -> int:
        priority: int = self._get_message_priority(message)
        priority = max((one for one in self.broker.priority_steps if one <= priority), default=0)
        return self.max_priority - priority if self.broker.is_lowest_first else priority


def _matches(table: Iterable[Binding], routing_key: str) -> list[Binding]:
    return [one for one in table if re.match(_pattern_of(one), routing_key)]


def _queues_of(bindings: Iterable[Binding]) -> list[str]:
    return sorted({queue for _, _, queue in bindings})


def _pattern_of(binding: Binding) -> str:
    key, pattern, _ = binding
    return pattern or rf"{re.escape(key)}\Z"
