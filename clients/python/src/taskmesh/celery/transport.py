"""The kombu transport. A message in a queue is a task, which runs until the message is settled."""

from __future__ import annotations

import hashlib
import os
import re
import selectors
import socket
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from importlib.metadata import version
from typing import TYPE_CHECKING, Any

from celery._state import _get_active_apps, _tls
from celery.utils.nodenames import WORKER_DIRECT_EXCHANGE
from kombu.transport import virtual
from kombu.utils.encoding import bytes_to_str
from kombu.utils.json import dumps, loads

from ..client.base import Client
from ..client.store import Store
from ..errors import RefusedError, TaskmeshError, UnavailableError, converting, invalid
from ..gen.cluster_service_pb2 import WORKER_STATE_ACTIVE, ListWorkersRequest
from ..gen.query_pb2 import Query, TaskRange
from ..gen.task_pb2 import (
    TASK_STATE_PENDING,
    Task,
    TaskState,
)
from ..gen.task_service_pb2 import SubmitTaskRequest
from ..gen.transaction_pb2 import (
    Change,
    SetChange,
    TaskRef,
    Transaction,
    VariableRef,
)
from ..redaction import redact_url
from ..times import now_ms
from ..transport.connection_string import DEFAULT_PORT, SCHEME
from ..transport.green_threads import wait_for
from ..transport.versions import MINIMUM_VERSION
from ..validation import (
    CONTROL_CHARACTER,
    DAY_MS,
    DEFAULT_DATA_LIMIT_BYTES,
    MAX_AHEAD_MS,
    MAX_LEASE_SECONDS,
    MAX_TYPE_LENGTH,
    MIN_LEASE_SECONDS,
    NAME,
)
from . import ownership
from .connection import client_for, settings_of
from .exchanges import FANOUT, Binding, Exchanges, exchanges_of
from .large_messages import PARTS_LABEL, upload
from .message import Message, unsettled
from .publishing import PUBLISH_SECONDS, DeadlineStore, task_ids_of

if TYPE_CHECKING:
    from ..worker.consumer import HeldTask
    from .receiver import Receiver

OPTIONS = ("control_queue", "global_keyprefix", "lease", "priority_order")
#: Marks the message of an application without `global_keyprefix`. Earlier releases ignored that
#: option, so their messages can belong to any application.
UNPREFIXED = "taskmesh.unprefixed"
#: A call carries 16 MiB, whatever `limits.bodyBytes` is.
MAX_INLINE_BYTES = 16_700_000
MAX_CACHED_QUEUES = 10_000
#: A worker holds a task for the rest of a longer delay. The margin covers differing clocks.
MAX_DELAY_MS = MAX_AHEAD_MS - DAY_MS
#: Keeps messages and the mesh's other tasks apart, although they can share a queue and a name.
LABEL = "celery"
#: The metadata key by which the mesh recognizes a delayed task as a retry.
RETRIES = "taskmesh.retries"
#: With a Celery ID, the key of the variable that links to its delayed task.
DELAYED = "kombu:eta:"
#: Celery names the reply queues of `rpc://` with name-based UUIDs.
REPLY_QUEUE = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[35][0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")
#: The event loop gets a turn after this long, because the solo pool runs tasks during delivery.
DISPATCH_SECONDS = 0.005
#: Such a queue is named after its worker, and must leave nothing behind.
WORKER_DIRECT_SUFFIX = ".dq2"
HEARTBEAT_KEY = "worker.heartbeat"
#: Celery considers a worker lost if a heartbeat is a whole interval late.
HEARTBEAT_WAIT_SHARE = 1 / 3


@dataclass
class CeleryWorker:
    """The Celery worker that this process, or its parent, runs."""

    pid: int = 0
    name: str = "kombu"
    types: Sequence[str] = ()
    #: Added to the prefetch count, which does not cover running tasks that are acknowledged.
    extra_slots: int = 0
    controller: Any = None
    heartbeat_seconds: float = 2.0
    #: The slots of skipped requests that the pool has yet to get back.
    slots_to_free: int = 0

    def sees_start_of(self, message: Message) -> bool:
        """Another strategy may run the task without its request."""
        task = self.controller and self.controller.app.tasks.get(str(message.headers.get("task")))
        return bool(task and task.Strategy == "celery.worker.strategy:default")


celery_worker = CeleryWorker()
#: Whether a client's token covers a queue.
_permissions: dict[tuple[Client, str], bool] = {}
#: The queues that belong to an application of this process.
_claims: set[tuple[Client, str, str, ownership.Identity, bool]] = set()


def mesh_name(name: str) -> str:
    """The mesh's name for a queue. A digest keeps `a:b` and `a/b` apart."""
    if NAME.fullmatch(name):
        return name
    return f"{_readable(name)}-{hashlib.sha256(name.encode()).hexdigest()[:8]}"


def _readable(name: str) -> str:
    return re.sub(r"[^A-Za-z0-9._-]", ".", name).lstrip("._-")[:54] or "x"


class Channel(virtual.Channel):
    Message = Message
    supports_fanout = True

    def __init__(self, connection: Transport, **kwargs: Any) -> None:
        super().__init__(connection, **kwargs)
        self._transport, self._app = connection, connection.app
        self._pid = os.getpid()
        #: By queue: the consumer's callback, and whether it sends no acknowledgements.
        self._receivers: dict[str, tuple[Callable[[Message], object], bool]] = {}
        self._local_queues: set[str] = set()
        #: The latest queue that was declared with `auto_delete`. Its bindings follow.
        self._temporary_queue: str | None = None
        self._prefetch_count = 0
        self._started_receiver: Receiver | None = None
        #: The queues that it reads only for the messages of earlier releases.
        self._inherited: set[str] = set()
        #: The latest notices that nothing waits for, by whether they are heartbeats.
        self._last_notices: dict[bool, Future[Any]] = {}
        self._publish_store: DeadlineStore | None = None
        self.has_returned_messages = False

    @property
    def _exchanges(self) -> Exchanges:
        return self._transport.exchanges.get()

    @property
    def _store(self) -> Store:
        """A publish that fails in a declaration leaves its store behind."""
        store = self._publish_store
        return self._app.store if store is None or store.has_failed else store

    # Routing

    def _name_of(self, queue: str) -> str:
        """The queue's name in the mesh."""
        return mesh_name(self._transport.key_prefix + queue)

    def claim_for_worker(self, queue: str, app: Any) -> None:
        """Remote control comes second, so that a worker on a foreign queue does not take it."""
        # Only a client may omit the application's name.
        name = app.main or "unset"
        self._claim(queue, app, name)
        if app.conf.worker_enable_remote_control:
            self._claim(None, app, name)

    def _claim(self, queue: str | None, app: Any, app_name: str | None) -> None:
        """:param queue: None for remote control
        :raises RefusedError: if it belongs to another Celery application
        """
        transport = self._transport
        if transport.key_prefix or (queue or "").endswith(WORKER_DIRECT_SUFFIX):
            return
        name = transport.control_queue if queue is None else mesh_name(queue)
        scope = f"{app.conf.control_exchange}.pidbox:" if queue is None else ""
        claim = name, scope, ownership.identity_of(app, app_name), not transport.has_key_prefix
        if (key := (self._app, *claim)) not in _claims:
            ownership.claim(self._store, *claim)
            if len(_claims) >= MAX_CACHED_QUEUES:
                _claims.clear()
            _claims.add(key)

    def _sources_of(self, queue: str) -> list[str]:
        """Includes the queue in which earlier releases stored its messages."""
        name, bare = self._name_of(queue), mesh_name(queue)
        is_inherited = name != bare and bare not in self._transport.foreign_queues
        self._inherited.discard(name)
        if not is_inherited or not self._may_use(bare):
            return [name]
        self._inherited.add(bare)
        return [bare, name]

    def _is_foreign(self, task: HeldTask | Task) -> bool:
        return task.queue in self._inherited and f'"{UNPREFIXED}":' in task.data

    @property
    def _labels(self) -> list[str]:
        return [LABEL, PARTS_LABEL, self._transport.prefix_label]

    def would_take(self, task: Task) -> bool:
        """Whether a task of one of the `_sources_of` a queue is for this application's workers."""
        requires = set(task.requires)
        return LABEL in requires and requires.issubset(self._labels) and not self._is_foreign(task)

    def _may_use(self, name: str) -> bool:
        if (key := (self._app, name)) not in _permissions:
            if len(_permissions) >= MAX_CACHED_QUEUES:
                _permissions.clear()
            try:
                self._count(name)
            except RefusedError as error:
                if error.code != "forbidden":
                    raise
                return _permissions.setdefault(key, False)
        return _permissions.setdefault(key, True)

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
            self._exchanges.listen(queue, "", queue)

    def queue_bind(
        self, queue: str, exchange: str = "", routing_key: str = "", *args: Any, **kwargs: Any
    ) -> None:
        exchange = exchange or "amq.direct"
        kind = self.typeof(exchange)
        binding = kind.prepare_bind(queue, exchange, routing_key or "", None)
        if self._is_broadcast(exchange):
            pattern = "" if kind.type == "fanout" else _pattern_of(binding)
            self._local_queues.add(queue)
            self._exchanges.listen(queue, exchange, pattern)
            if kind.type == "fanout" and not exchange.endswith(".pidbox"):
                self._exchanges.bind(self._store, exchange, FANOUT)
        elif (exchange, binding) not in self._transport.bindings:
            expires = queue == self._temporary_queue or exchange == WORKER_DIRECT_EXCHANGE.name
            self._exchanges.bind(self._store, exchange, binding, expires)
            self._transport.bindings.add((exchange, binding))

    def queue_unbind(
        self, queue: str, exchange: str = "", routing_key: str = "", *args: Any, **kwargs: Any
    ) -> None:
        binding = self.typeof(exchange).prepare_bind(queue, exchange, routing_key or "", None)
        if local := self._exchanges.local.get(queue):
            local.routes -= {(exchange, ""), (exchange, _pattern_of(binding))}
        else:
            self._exchanges.unbind(self._store, exchange, binding)
            self._transport.bindings.discard((exchange, binding))

    def queue_delete(
        self, queue: str, if_unused: bool = False, if_empty: bool = False, **kwargs: Any
    ) -> None:
        if if_empty and self._size(queue):
            return
        self._purge(queue)
        self._local_queues.discard(queue)
        self._exchanges.forget(queue)
        for exchange, (key, _, bound) in list(self._transport.bindings):
            if bound == queue:
                self.queue_unbind(queue, exchange, key)

    def get_table(self, exchange: str) -> list[Binding]:
        return self._exchanges.bindings(self._store, exchange)

    def count_pending(self, queue: str) -> int:
        return self._count(self._name_of(queue))

    def _count(self, name: str, state: TaskState = TASK_STATE_PENDING) -> int:
        ranges = [TaskRange(state=state), TaskRange(state=state, list=LABEL)]
        listed, own = self._store.query(name, [Query(range=one) for one in ranges])
        if listed.count == own.count:
            return own.count
        # The default list has either the messages of an earlier release or another framework's jobs.
        [others] = self._store.query(name, [Query(range=TaskRange(state=state, limit=1))])
        is_own = any(LABEL in found.task.requires for found in others.tasks)
        return listed.count if is_own else own.count

    def _size(self, queue: str) -> int:
        if local := self._exchanges.local.get(queue):
            return len(local.messages)
        try:
            return self.count_pending(queue)
        except RefusedError as error:
            # A local queue is declared before it is bound, and no token names it.
            if error.code != "forbidden":
                raise
            return 0

    def queue_purge(self, queue: str, **kwargs: Any) -> int:
        """On Redis, workers hold the tasks with an ETA, so those survive while a worker runs."""
        if queue in self._exchanges.local:
            return self._purge(queue)
        if app := _tls.current_app:
            self._claim(queue, app, app.main)
        name, connection = self._name_of(queue), self._app.connection
        listed = connection.read(lambda node: node.cluster.ListWorkers, ListWorkersRequest())
        active = [one for one in connection.run(listed).workers if one.state == WORKER_STATE_ACTIVE]
        return self._purge(queue, any(name in one.queues and LABEL in one.labels for one in active))

    def _purge(self, queue: str, keeps_delayed: bool = False) -> int:
        if local := self._exchanges.local.get(queue):
            count = len(local.messages)
            local.messages.clear()
            return count
        from ..client.search import change_tasks

        statuses = ["pending"] if keeps_delayed else ["pending", "scheduled"]
        waiting = {"queue": self._name_of(queue), "status": statuses}
        connection = self._app.connection
        return connection.background.run(
            change_tasks(connection, "cancel", waiting, False, label=LABEL)
        )

    # Publishing

    def encode_body(self, body: Any, encoding: str | None = None) -> Any:
        """Text stays readable in the dashboard."""
        is_text = isinstance(body, str) and body.isascii()
        return (body, None) if is_text else super().encode_body(body, encoding)

    def prepare_message(self, *args: Any, **kwargs: Any) -> Any:
        """Begins a publish, which declares its queue before `basic_publish`."""
        # A worker keeps all of its retries, because giving up would break a chain or a retry.
        if not celery_worker.pid:
            self._publish_store = DeadlineStore(self._app, self._transport.publish_seconds)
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
        elif self._is_broadcast(exchange) or FANOUT in (table := self.get_table(exchange)):
            self._broadcast(exchange, key, message)
        elif queues := {one[2] for one in table if re.match(_pattern_of(one), key)}:
            self._submit(sorted(queues), message)
        elif self.deadletter_queue:
            self._submit([self.deadletter_queue], message)

    def _broadcast(self, exchange: str, routing_key: str, message: Any) -> None:
        self._transport.require_listener()
        is_worker = celery_worker.pid == os.getpid()
        if not is_worker and exchange.endswith(".pidbox") and (app := ownership.publisher.get()):
            self._claim(None, app, ownership.name_of(app))
        is_event = is_worker and self._has_events(exchange)
        is_heartbeat = is_event and routing_key == HEARTBEAT_KEY
        wait = HEARTBEAT_WAIT_SHARE * celery_worker.heartbeat_seconds if is_heartbeat else 0
        sent = self._exchanges.publish(exchange, routing_key, dumps(message), round(wait * 1000))
        # A worker's event loop must neither wait for commits nor restart because of an event.
        if is_event or (is_worker and exchange.endswith(".pidbox")):
            sent.add_done_callback(self._exchanges.log_failure)
            self._last_notices[is_heartbeat] = sent
        else:
            wait_for(sent)

    def _submit(self, queues: Sequence[str], message: Any) -> None:
        if not self._transport.key_prefix:
            message[UNPREFIXED] = True
        if app := ownership.publisher.get():
            for queue in queues:
                self._claim(queue, app, ownership.name_of(app, str(message["headers"].get("task"))))
        names, task_ids = [self._name_of(queue) for queue in queues], task_ids_of(message)
        headers = message["headers"]
        for key in headers.keys() & ("argsrepr", "kwargsrepr"):
            # The mesh rejects lone surrogates, as in undecodable file names. These are only shown.
            if isinstance(shown := headers[key], str):
                headers[key] = shown.encode(errors="backslashreplace").decode()
        data, changes = dumps(message), []
        name = CONTROL_CHARACTER.sub(" ", str(headers.get("task") or "message"))
        id = str(headers.get("id") or message["properties"]["delivery_tag"])
        traceparent, tracestate = _trace_context()
        for queue in names:
            change = Change()
            change.submit.external_id, change.submit.list, task = id, LABEL, change.submit.request
            task.type, task.accepts_unknown_type = name[:MAX_TYPE_LENGTH], True
            task.traceparent = traceparent
            if tracestate:
                task.tracestate = tracestate
            task.queue, task.data, task.max_attempts, task.timeout_ms = queue, data, 1, 0
            task.id, task.priority = task_ids[queue], self._priority_of(message)
            task.requires.append(LABEL)
            if headers.get("retries"):
                task.metadata[RETRIES] = str(headers["retries"])
            eta_ms = min(_eta_ms(headers), now_ms() + MAX_DELAY_MS)
            if (delay_ms := eta_ms - now_ms()) > 0:
                # Celery has computed the ETA and the expiry from this machine's clock.
                task.run_at_ms = self._app.connection.log_clock().log_time_of(eta_ms)
            is_large = len(data) > DEFAULT_DATA_LIMIT_BYTES and not self._fits(task)
            changes.append(upload(self._store, change, message) if is_large else change)
            if delay_ms > 0:
                variable = VariableRef(queue=queue, key=DELAYED + id)
                link = TaskRef(queue=queue, id=task.id)
                changes.append(Change(set=SetChange(variable=variable, link=link, ttl_ms=delay_ms)))
        self._store.transact(Transaction(queue=names[0], changes=changes))
        task_ids.clear()

    def _fits(self, task: SubmitTaskRequest) -> bool:
        with suppress(RefusedError):
            self._app.connection.validate(task)
            return len(task.data) <= MAX_INLINE_BYTES
        return False

    def _priority_of(self, message: Any) -> int:
        priority: int = self._get_message_priority(message)
        priority = max(
            (one for one in self._transport.priority_steps if one <= priority), default=0
        )
        return self.max_priority - priority if self._transport.is_lowest_first else priority

    # Consuming

    @property
    def receiver(self) -> Receiver:
        if self._started_receiver is None:
            from .receiver import Receiver

            self._started_receiver = Receiver(self)
        return self._started_receiver

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Any, consumer_tag: str, **kwargs: Any
    ) -> None:
        self._tag_to_queue[consumer_tag] = queue
        self._receivers[queue] = callback, no_ack
        if local := self._exchanges.local.get(queue):
            local.wake = self._transport.wake
        else:
            if (worker := celery_worker.controller) and queue in worker.app.amqp.queues:
                self.claim_for_worker(queue, worker.app)
            self.receiver.add_queue(queue)
        self._transport.wake()

    def basic_cancel(self, consumer_tag: str) -> None:
        queue = self._tag_to_queue.pop(consumer_tag, None)
        if queue is not None and queue not in self._tag_to_queue.values():
            del self._receivers[queue]
            if self._started_receiver:
                self.receiver.remove_queue(queue)

    def basic_qos(
        self, prefetch_size: int = 0, prefetch_count: int = 0, *_: Any, **__: Any
    ) -> None:
        self._prefetch_count = prefetch_count
        if self._started_receiver:
            self.receiver.update_limit()

    def basic_get(self, queue: str, no_ack: bool = False, **kwargs: Any) -> Any:
        if local := self._exchanges.local.get(queue):
            return Message(loads(local.messages.popleft()), self) if local.messages else None
        self.receiver.flush()
        for name in self._sources_of(queue):
            if self._count(name) and (message := self.receiver.get(name, no_ack)):
                return message
        return None

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        if message := unsettled.get(delivery_tag):
            message.decide("ack")

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        if message := unsettled.get(delivery_tag):
            message.decide("requeue" if requeue else "reject")

    def basic_recover(self, requeue: bool = False) -> None:
        """A task that has started keeps its lease, even if Celery replaces its connection."""
        for message in list(unsettled.values()):
            if message.channel is self and not message.is_running:
                message.decide("requeue")

    def deliver_notice(self) -> bool:
        exchanges = self._exchanges
        if exchanges.is_interrupted:
            exchanges.subscribe()
        for queue, (callback, _) in self._receivers.items():
            if (local := exchanges.local.get(queue)) and local.messages:
                callback(Message(loads(local.messages.popleft()), self))
                return True
        return False

    def deliver_task(self) -> bool:
        return self._started_receiver is not None and self._started_receiver.deliver_task()

    def close(self) -> None:
        # A forked child must leave its parent's messages alone.
        if not self.closed and self._pid == os.getpid():
            self.has_returned_messages = True
            if self._started_receiver:
                self.receiver.stop()
                self.basic_recover()
                self.receiver.flush()
            for queue in self._local_queues:
                self._exchanges.forget(queue)
            for sent in self._last_notices.values():
                with suppress(TaskmeshError):
                    wait_for(sent)
        super().close()


def _trace_context() -> tuple[str, str]:
    """That of the native task that publishes. None can be running unless its module is imported."""
    current_task = getattr(sys.modules.get("taskmesh.steps.current_task"), "current_task", None)
    parent = current_task and current_task()
    return (parent.traceparent, parent.tracestate) if parent else ("", "")


def _pattern_of(binding: Binding) -> str:
    key, pattern, _ = binding
    return pattern or rf"{re.escape(key)}\Z"


def _eta_ms(headers: dict[str, Any]) -> int:
    """An ETA without a time zone is left to the worker, which knows the application's."""
    with suppress(KeyError, TypeError, ValueError):
        eta = datetime.fromisoformat(headers["eta"])
        if "task" in headers and eta.tzinfo is not None:
            return round(eta.timestamp() * 1000)
    return 0


class Transport(virtual.Transport):
    Channel = Channel
    driver_type = driver_name = "taskmesh"
    default_port = DEFAULT_PORT
    can_parse_url = True
    connection_errors = (*virtual.Transport.connection_errors, UnavailableError)
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(["direct", "topic", "fanout"])
    )

    def __init__(self, client: Any, **kwargs: Any) -> None:
        super().__init__(client, **kwargs)
        settings = settings_of(client.alt or client.hostname, client.transport_options, OPTIONS)
        self.app = client_for(settings)
        # The client fails over between nodes. kombu would fail on a URL with options.
        client.cycle = None
        if client.ssl and not self.app.channels.has_tls:
            raise invalid("broker_use_ssl", "is not supported: set the transport option tls")
        self.control_queue = mesh_name(str(settings.get("control_queue", "celery")))
        self.key_prefix: str = bytes_to_str(settings.get("global_keyprefix") or "")
        #: An empty prefix counts, because it says that the processes are one application.
        self.has_key_prefix = settings.get("global_keyprefix") is not None
        #: Required by the messages that earlier releases stored in a queue without the prefix.
        self.prefix_label = f"celery-{hashlib.sha256(self.key_prefix.encode()).hexdigest()[:16]}"
        #: Queues without the prefix that another application has turned out to use.
        self.foreign_queues: set[str] = set()
        self.exchanges = exchanges_of(self.app, self.control_queue, self.key_prefix)
        self.publish_seconds = (
            PUBLISH_SECONDS if self.app._has_default_timeout else self.app.timeout
        )
        # kombu would retry the first connection of a publisher for 6 s, whatever its retry policy.
        if not celery_worker.pid and "connect_retries_timeout" not in settings:
            client.transport_options = {"max_retries": 0, **client.transport_options}
        if celery_worker.pid and settings.get("queue_order_strategy") in ("priority", "sorted"):
            remedy = "remove it, and use task priorities, queue weights or separate workers"
            raise invalid("queue_order_strategy", f"is not supported: {remedy}")
        with converting("priority_steps", steps := settings.get("priority_steps"), "integers"):
            self.priority_steps = [int(step) for step in steps or range(10)]
        with converting("lease", lease := settings.get("lease"), "0.1 to 3600 seconds"):
            self.lease = None if lease is None else float(lease)
            if self.lease is not None and not MIN_LEASE_SECONDS <= self.lease <= MAX_LEASE_SECONDS:
                raise ValueError("out of range")
        order = settings.get("priority_order", "redis")
        if order not in ("redis", "amqp"):
            raise invalid("priority_order", 'must be "redis" (0 first) or "amqp" (9 first)')
        self.is_lowest_first = order == "redis"
        #: Those that this connection has declared, with their exchanges.
        self.bindings: set[tuple[str, Binding]] = set()
        #: The connection's thread writes to the second to wake the reader of the first.
        self._sockets: tuple[socket.socket, socket.socket] | None = None
        self._is_awake = False
        self._hub: Any = None
        self._pid = os.getpid()

    def driver_version(self) -> str:
        return version("taskmesh")

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        return uri if include_password else redact_url(uri or SCHEME)

    def require_listener(self) -> None:
        """Fails if every node refuses connections. A worker waits for them to restart instead."""

        async def check() -> None:
            await self.app.connection.mesh.require_listener()

        if not celery_worker.pid:
            self.app.connection.background.run(check())

    def establish_connection(self) -> Any:
        self.require_listener()
        connection = self.app.connection
        connection.run(connection.require_version("the Celery transport", MINIMUM_VERSION))
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        super().close_connection(connection)
        sockets, self._sockets = self._sockets, None
        # A forked child shares the parent's poller.
        if sockets and self._hub is not None and self._pid == os.getpid():
            self._hub.remove(sockets[0])
        for one in sockets or ():
            one.close()

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        self._hub = loop
        loop.add_reader(self._reset_wakeup(), self._on_wakeup)
        self.wake()

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        deadline = None if timeout is None else time.monotonic() + timeout
        while True:
            reader = self._reset_wakeup()
            if self._deliver_next():
                # The event loop, if there is one, must see the remaining messages.
                self.wake()
                return
            seconds = None if deadline is None else deadline - time.monotonic()
            if seconds is not None and seconds <= 0:
                raise TimeoutError
            with selectors.DefaultSelector() as selector:
                selector.register(reader, selectors.EVENT_READ)
                selector.select(seconds)

    def wake(self) -> None:
        """Safe to call from any thread."""
        if not self._is_awake and (sockets := self._sockets):
            self._is_awake = True
            with suppress(OSError):
                sockets[1].send(b"\0")

    def _reset_wakeup(self) -> socket.socket:
        if self._sockets is None:
            sockets = socket.socketpair()
            for one in sockets:
                one.setblocking(False)
            self._sockets = sockets
        with suppress(BlockingIOError):
            self._sockets[0].recv(4_096)
        self._is_awake = False
        return self._sockets[0]

    def _on_wakeup(self) -> None:
        self._reset_wakeup()
        deadline = time.monotonic() + DISPATCH_SECONDS
        while self._deliver_next():
            if time.monotonic() >= deadline:
                self.wake()
                return

    def _deliver_next(self) -> bool:
        """Notices come first, so that a revocation overtakes its task."""
        return any(map(Channel.deliver_notice, self.channels)) or any(
            map(Channel.deliver_task, self.channels)
        )
