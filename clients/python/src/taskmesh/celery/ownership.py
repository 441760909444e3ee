"""Rejects a second application on a queue or on remote control, unless it has `global_keyprefix`.

A mesh has no equivalent of Redis's address and database number, which kept applications apart.
The first one to use a queue therefore records its name and the Redis that has its results.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any
from urllib.parse import parse_qs, urlsplit

from celery.app.amqp import AMQP
from celery.app.control import Control

from ..client.store import Store
from ..errors import UnavailableError, invalid
from ..gen.transaction_pb2 import Condition, Transaction

KEY_PREFIX = "kombu:application:"
#: The names of a module that runs as a script, and of Celery's fallback application.
ANONYMOUS = ("__main__", "default")
LOOPBACK = (None, "127.0.0.1", "::1")

#: Pairs of a property and its value, for those properties that a process knows.
Identity = tuple[tuple[str, str], ...]

#: The application that is sending a task or a command. kombu's shared connections do not know it.
publisher: ContextVar[Any] = ContextVar("taskmesh_publisher", default=None)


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


def identity_of(app: Any, name: str | None) -> Identity:
    pairs = ("name", None if name in ANONYMOUS else name), ("result backend", _results_of(app))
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


def claim(store: Store, queue: str, scope: str, identity: Identity, is_checked: bool) -> None:
    """:param scope: the exchange of remote control, or empty for the queue's tasks
    :raises RefusedError: if `is_checked`, and it belongs to another application
    """
    keys = [KEY_PREFIX + scope + key for key, _ in identity]
    subject = "remote control" if scope else f"the queue {queue}"
    while True:
        write = Transaction(queue=queue)
        for (key, own), stored in zip(identity, store.get_many(queue, keys), strict=True):
            if stored is None:
                write.changes.append(change := Store.set_change(KEY_PREFIX + scope + key, own))
                test = {"variable": change.set.variable}
                write.conditions.append(Condition(negated=True, variable=test))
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
            if not write.changes or store.transact(write).applied:
                return
        except UnavailableError as error:
            # A worker must be able to start while Redis is full.
            if error.code != "overloaded":
                raise
            return
