"""The kombu transport. A message in a queue is a task, which runs until the message is settled."""

import os
import selectors
import time
from importlib.metadata import version
from typing import Any

from kombu.transport import virtual

from ..errors import UnavailableError, invalid
from ..redaction import redact_url
from ..transport.connection_string import DEFAULT_PORT, SCHEME
from .broker import OPTIONS, Broker
from .channel import Channel
from .connection import settings_of
from .names import mesh_name
from .worker_state import celery_worker

__all__ = ["Transport", "is_mesh", "mesh_name"]

#: The event loop gets a turn after this long, because the solo pool runs tasks during delivery.
DISPATCH_SECONDS = 0.005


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
        self.broker = Broker(settings)
        # The client fails over between nodes. kombu would fail on a URL with options.
        client.cycle = None
        if client.ssl and not self.broker.app.channels.has_tls:
            raise invalid("broker_use_ssl", "is not supported: set the transport option tls")
        # kombu would retry the first connection of a publisher for 6 s, whatever its retry policy.
        if not celery_worker.pid and "connect_retries_timeout" not in settings:
            client.transport_options = {"max_retries": 0, **client.transport_options}
        self._wakeup = self.broker.wakeup
        self._hub: Any = None
        self._pid = os.getpid()

    def driver_version(self) -> str:
        return version("taskmesh")

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        return uri if include_password else redact_url(uri or SCHEME)

    def establish_connection(self) -> Any:
        self.broker.require_listener()
        connection = self.broker.app.connection
        connection.run(connection.reach_mesh())
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        super().close_connection(connection)
        # A forked child shares the parent's poller.
        if self._wakeup.reader and self._hub is not None and self._pid == os.getpid():
            self._hub.remove(self._wakeup.reader)
        self._wakeup.close()

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        self._hub = loop
        loop.add_reader(self._wakeup.reset(), self._on_wakeup)
        self._wakeup.wake()

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        deadline = None if timeout is None else time.monotonic() + timeout
        while True:
            reader = self._wakeup.reset()
            if self._deliver_next():
                # The event loop, if there is one, must see the remaining messages.
                self._wakeup.wake()
                return
            seconds = None if deadline is None else deadline - time.monotonic()
            if seconds is not None and seconds <= 0:
                raise TimeoutError
            with selectors.DefaultSelector() as selector:
                selector.register(reader, selectors.EVENT_READ)
                selector.select(seconds)

    def _on_wakeup(self) -> None:
        self._wakeup.reset()
        deadline = time.monotonic() + DISPATCH_SECONDS
        while self._deliver_next():
            if time.monotonic() >= deadline:
                self._wakeup.wake()
                return

    def _deliver_next(self) -> bool:
        """Notices come first, so that a revocation overtakes its task."""
        return any(map(Channel.deliver_notice, self.channels)) or any(
            map(Channel.deliver_task, self.channels)
        )


def is_mesh(connection: Any) -> bool:
    return issubclass(connection.get_transport_cls(), Transport)
