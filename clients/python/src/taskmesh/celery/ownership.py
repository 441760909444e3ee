"""Rejects a second application on a queue or on remote control, unless it has `global_keyprefix`.

A mesh has no equivalent of Redis's address and database number, which kept applications apart.
The first one to use a queue therefore records its name and the Redis that has its results.
"""

import functools
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any
from urllib.parse import parse_qs, urlsplit

from celery.app.amqp import AMQP
from celery.app.control import Control

from ..client.base import Client
from ..client.store import Store
from ..errors import UnavailableError, invalid
from ..gen.transaction_pb2 import Transaction
from .broker import Broker
from .names import mesh_name

KEY_PREFIX = "kombu:application:"
#: The names of a module that runs as a script, and of Celery's fallback application.
ANONYMOUS = ("__main__", "default")
LOOPBACK = (None, "127.0.0.1", "::1")
#: Such a queue is named after its worker, and must leave nothing behind.
WORKER_DIRECT_SUFFIX = ".dq2"
MAX_CACHED_CLAIMS = 10_000
NAME, RESULT_BACKEND = "name", "result backend"
QUEUE_KEYS = KEY_PREFIX + NAME, KEY_PREFIX + RESULT_BACKEND

#: Pairs of a property and its value, for those properties that a process knows.
Identity = tuple[tuple[str, str], ...]

#: The application that is sending a task or a command. kombu's shared connections do not know it.
publisher: ContextVar[Any] = ContextVar("taskmesh_publisher", default=None)
#: The queues that belong to an application of this process.
_claims: set[tuple[Client, str, str, Identity, bool]] = set()


@functools.cache
def install() -> None:
    create_sender, broadcast = AMQP._create_task_sender, Control.broadcast
    AMQP._create_task_sender = lambda amqp: functools.partial(_send, create_sender(amqp), amqp.app)

    @functools.wraps(broadcast)
    def send_command(control: Any, /, *args: Any, **kwargs: Any) -> Any:
        return _send(broadcast, control.app, control, *args, **kwargs)

    Control.broadcast = send_command


def _send(send: Callable[..., Any], app: Any, /, *args: Any, **kwargs: Any) -> Any:
    token = publisher.set(app)
    try:
        return send(*args, **kwargs)
    finally:
        publisher.reset(token)


def name_of(app: Any, task_name: str | None = None) -> str | None:
    """A client can have any name if it does not define its task, or for a command, any task."""
    tasks = app._tasks if task_name is None else app._tasks.keys() & {task_name}
    is_pending = task_name is None and app._pending
    return app.main if is_pending or any(not one.startswith("celery.") for one in tasks) else None


def _identity_of(app: Any, name: str | None) -> Identity:
    pairs = (NAME, None if name in ANONYMOUS else name), (RESULT_BACKEND, _results_of(app))
    return tuple((key, value) for key, value in pairs if value)


def _results_of(app: Any) -> str | None:
    url = urlsplit(str(app.backend_cls or app.conf.result_backend).partition(";")[0])
    database = url.path.strip("/") or 0
    if url.scheme in ("redis", "rediss"):
        host = "localhost" if url.hostname in LOOPBACK else url.hostname
        return f"{host}:{url.port or 6379}/{database}"
    if url.scheme == "sentinel":
        return f"{app.conf.result_backend_transport_options.get('master_name')}/{database}"
    if url.scheme == "redis+socket":
        return f"{url.path}/{parse_qs(url.query).get('virtual_host', [0])[0]}"
    return None


def claim_for_worker(broker: Broker, queue: str, app: Any) -> None:
    """Remote control comes second, so that a worker on a foreign queue does not take it."""
    # Only a client may omit the application's name.
    name = app.main or "unset"
    claim(broker, broker.app.store, queue, app, name)
    if app.conf.worker_enable_remote_control:
        claim(broker, broker.app.store, None, app, name)


def claim(broker: Broker, store: Store, queue: str | None, app: Any, app_name: str | None) -> None:
    """:param queue: None for remote control
    :raises RefusedError: if it belongs to another Celery application
    """
    if broker.key_prefix or (queue or "").endswith(WORKER_DIRECT_SUFFIX):
        return
    name = broker.control_queue if queue is None else mesh_name(queue)
    scope = f"{app.conf.control_exchange}.pidbox:" if queue is None else ""
    terms = name, scope, _identity_of(app, app_name), not broker.has_key_prefix
    if (key := (broker.app, *terms)) not in _claims:
        _record(store, *terms)
        if len(_claims) >= MAX_CACHED_CLAIMS:
            _claims.clear()
        _claims.add(key)


def release(broker: Broker, store: Store, queue: str) -> None:
    """A deleted queue belongs to no application, and leaves no record."""
    if broker.key_prefix:
        return
    deletions = [Store.set_change(key, None) for key in QUEUE_KEYS]
    store.transact(Transaction(queue=mesh_name(queue), changes=deletions))
    _claims.clear()


def is_claimed(store: Store, queue: str) -> bool:
    return any(store.get_many(queue, QUEUE_KEYS))


def _record(store: Store, queue: str, scope: str, identity: Identity, is_checked: bool) -> None:
    """:param scope: the exchange of remote control, or empty for the queue's tasks
    :raises RefusedError: if `is_checked`, and it belongs to another application
    """
    keys = [KEY_PREFIX + scope + key for key, _ in identity]
    subject = "remote control" if scope else f"the queue {queue}"
    while True:
        missing = {}
        for (key, own), stored in zip(identity, store.get_many(queue, keys), strict=True):
            if stored is None:
                missing[KEY_PREFIX + scope + key] = own
            elif stored != own:
                if not is_checked:
                    return
                raise invalid(
                    "global_keyprefix",
                    f"is missing, and {subject} belongs to an application whose {key} is "
                    f"{stored}, not {own}. Set it in broker_transport_options: to a different "
                    'value for each application, or to "" if both are the same one',
                )
        try:
            if not missing or store.set_if_unset(queue, missing):
                return
        except UnavailableError as error:
            # A worker must be able to start while Redis is full.
            if error.code != "overloaded":
                raise
            return
