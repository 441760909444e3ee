"""The options of a kombu connection, and the state that its channels share."""

from collections.abc import Mapping
from typing import Any

from kombu.utils.encoding import bytes_to_str

from ..errors import converting, invalid
from ..validation import MAX_LEASE_SECONDS, MIN_LEASE_SECONDS
from .connection import client_for
from .exchanges import Binding, Exchanges, exchanges_of
from .names import mesh_name
from .wakeup import Wakeup
from .worker_state import celery_worker

OPTIONS = ("control_queue", "global_keyprefix", "lease", "priority_order")
#: The loss of a machine can pause a busy mesh for about 10 s.
PUBLISH_SECONDS = 15.0


class Broker:
    """:param settings: the result of `settings_of`"""

    def __init__(self, settings: Mapping[str, Any]) -> None:
        self.app = client_for(settings)
        self.control_queue = mesh_name(str(settings.get("control_queue", "celery")))
        self.key_prefix: str = bytes_to_str(settings.get("global_keyprefix") or "")
        #: An empty prefix counts, because it says that the processes are one application.
        self.has_key_prefix = settings.get("global_keyprefix") is not None
        self._exchanges = exchanges_of(self.app, self.control_queue, self.key_prefix)
        self.publish_seconds = (
            PUBLISH_SECONDS if self.app._has_default_timeout else self.app.timeout
        )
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
        self.wakeup = Wakeup()

    @property
    def exchanges(self) -> Exchanges:
        return self._exchanges.get()

    def name_of(self, queue: str) -> str:
        """The queue's name in the mesh."""
        return mesh_name(self.key_prefix + queue)

    def require_listener(self) -> None:
        """Fails if every node refuses connections. A worker waits for them to restart instead."""

        async def check() -> None:
            await self.app.connection.mesh.require_listener()

        if not celery_worker.pid:
            self.app.connection.background.run(check())
