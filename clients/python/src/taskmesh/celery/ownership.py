"""Rejects a second application on a queue, unless `global_keyprefix` says where each belongs.

A mesh has no equivalent of Redis's address and database number, which kept applications apart.
The first one to use a queue therefore records its name and the Redis that has its results.
"""

from __future__ import annotations

import functools
from contextvars import ContextVar
from typing import Any
from urllib.parse import parse_qs, urlsplit

from celery.app.amqp import AMQP

from ..client.store import Store
from ..errors import UnavailableError, invalid
from ..gen.transaction_pb2 import Condition, Transaction

KEY_PREFIX = "kombu:application:"
#: What Celery calls an application that has no name, or whose module runs as a script.
UNNAMED = (None, "", "__main__", "default")
LOOPBACK = (None, "127.0.0.1", "::1")

#: Pairs of a property and its value, for those properties that a process knows.
Identity = tuple[tuple[str, str], ...]

#: The application that is sending a task. kombu's connections are shared, and do not know it.
publisher: ContextVar[Any] = ContextVar("taskmesh_publisher", default=None)


@functools.cache
def install() -> None:
    create_sender = AMQP._create_task_sender

    def create(amqp: Any) -> Any:
        send = create_sender(amqp)

        def send_task_message(*args: Any, **kwargs: Any) -> Any:
            token = publisher.set(amqp.app)
            try:
                return send(*args, **kwargs)
            finally:
                publisher.reset(token)

        return send_task_message

    AMQP._create_task_sender = create


def identity_of(app: Any, task_name: str | None = None) -> Identity:
    """A client that sends a task without defining it can have any name."""
    is_own = task_name is None or (task_name in app._tasks and not task_name.startswith("celery."))
    name = app.main if is_own and app.main not in UNNAMED else None
    pairs = ("name", name), ("result backend", _results_of(app))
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


def claim(store: Store, queue: str, identity: Identity) -> None:
    """:raises RefusedError: if the queue belongs to another application"""
    keys = [KEY_PREFIX + key for key, _ in identity]
    while True:
        write = Transaction(queue=queue)
        for (key, own), stored in zip(identity, store.get_many(queue, keys), strict=True):
            if stored is None:
                write.changes.append(change := Store.set_change(KEY_PREFIX + key, own))
                test = {"variable": change.set.variable}
                write.conditions.append(Condition(negated=True, variable=test))
            elif stored != own:
                raise invalid(
                    "global_keyprefix",
                    f"is missing, and the queue {queue} belongs to an application whose {key} is "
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
