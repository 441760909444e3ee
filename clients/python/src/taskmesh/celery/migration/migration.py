"""Copies the messages of some queues from one broker to another, and checks what remains."""

import math
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from typing import Any

from celery.app import app_or_default
from celery.contrib.migrate import State, prepare_queues
from celery.utils.text import str_to_list
from kombu.common import Broadcast
from kombu.serialization import prepare_accept_content

from ...errors import RefusedError, invalid
from ...transport.connection_string import OPTIONS as CLIENT_OPTIONS
from ..broker import OPTIONS
from ..transport import is_mesh
from .broker_source import BrokerSource
from .destination import Destination
from .mesh_source import MeshSource
from .redis_source import RedisSource
from .source import Source

POLL_SECONDS = 0.2


class Migration:
    """Takes the arguments of Celery's `migrate_tasks`.

    :param timeout: it finishes after this many seconds without a message. None: never
    """

    def __init__(
        self,
        source: Any,
        dest: Any,
        *,
        app: Any = None,
        queues: Any = None,
        tasks: Any = None,
        limit: int | None = None,
        timeout: float | None = 1.0,
        forever: bool = False,
        ack_messages: bool = False,
        callback: Callable[[Any, Any, Any], object] | None = None,
    ) -> None:
        self._app = app = app_or_default(app)
        self._connections = source, dest
        named = prepare_queues(queues)
        own = [name for name, one in app.amqp.queues.consume_from.items() if _holds_tasks(one)]
        #: The name of each queue in the destination, by its name in the source.
        self._queues: dict[str, str] = named or {name: name for name in own}
        self._covers_all_queues = not named
        self._task_names = set(str_to_list(tasks) or ())
        self._limit, self._callback = limit or math.inf, callback
        self._idle_seconds = math.inf if forever or timeout is None else timeout
        self._is_stopped = False
        #: By queue and reason, the messages that the destination has rejected.
        self._rejected: Counter[tuple[str, str]] = Counter()
        self.removes = ack_messages
        self.state = State()

    @property
    def queue_names(self) -> list[str]:
        return list(self._queues)

    def stop(self) -> None:
        """The current message is finished first."""
        self._is_stopped = True

    def run(self) -> list[str]:
        """Returns a description of whatever should have left the source and has not."""
        origin, target = map(self._configured, self._connections)
        with origin, target:
            destination = Destination(target.default_channel)
            source = _source_of(origin, self.removes, self._wants)
            self._require_distinct(origin, target)
            for name, new_name in self._queues.items():
                destination.declare(self._app.amqp.queues[name], new_name)
                self.state.total_apx += source.open(self._app.amqp.queues[name])
            with closing(source):
                self._follow(source, destination)
            return self._leftovers(source)

    def _configured(self, connection: Any) -> Any:
        """Key prefixes and priorities must be those that the application's workers use."""
        conf = self._app.conf
        options = dict(conf.broker_transport_options)
        # The settings' nodes and credentials belong to the mesh that the settings name.
        if not is_mesh(connection) or connection.hostname not in _urls_of(conf.broker_url):
            for name in (*CLIENT_OPTIONS, "connection_string"):
                options.pop(name, None)
        if is_mesh(connection):
            known = (*CLIENT_OPTIONS, *OPTIONS, "connection_string", "priority_steps")
            options = {name: value for name, value in options.items() if name in known}
        elif connection.transport.driver_type == "amqp":
            options["confirm_publish"] = True
        return connection.clone(transport_options=options | connection.transport_options)

    def _require_distinct(self, origin: Any, target: Any) -> None:
        """A migration into one of its own queues would never finish."""

        def place(connection: Any) -> object:
            return is_mesh(connection) and (
                connection.transport.broker.app.nodes,
                connection.transport.broker.key_prefix,
            )

        if place(origin) == place(target) and self._queues.keys() & self._queues.values():
            raise invalid("destination", "must differ from the source in its mesh, prefix or queue")

    def _follow(self, source: Source, destination: Destination) -> None:
        copied_at = time.monotonic()
        while True:
            count, started_at = self.state.count, time.monotonic()
            for queue in self._queues:
                with closing(source.offers(queue)) as offers:
                    for offer in offers:
                        with offer as message:
                            offer.is_copied = self._copy(message, queue, destination)
                        if offer.is_copied and self._callback is not None:
                            self._callback(self.state, self._body_of(message), message)
                        if self._is_stopped or self.state.count >= self._limit:
                            return
            if self.state.count > count:
                copied_at = time.monotonic()
            elif self._is_stopped or started_at - copied_at >= self._idle_seconds:
                return
            else:
                time.sleep(POLL_SECONDS)

    def _wants(self, message: Any) -> bool:
        if not self._task_names:
            return True
        # Task protocol 1 has the name in the body.
        fields = message.headers if "task" in message.headers else self._body_of(message)
        return isinstance(fields, dict) and fields.get("task") in self._task_names

    def _copy(self, message: Any, queue: str, destination: Destination) -> bool:
        try:
            destination.put(message, self._queues[queue])
        except RefusedError as error:
            if error.code != "invalid_field":
                raise
            self._rejected[queue, str(error)] += 1
            return False
        self.state.count += 1
        return True

    def _body_of(self, message: Any) -> Any:
        """Only for filters and output. A message moves even if this process cannot decode it."""
        message.accept = prepare_accept_content(self._app.conf.accept_content)
        try:
            return message.decode()
        except Exception:
            return f"<{message.content_type}>"

    def _leftovers(self, source: Source) -> list[str]:
        lines = [
            f"{queue}: {count} rejected by the destination: {reason}"
            for (queue, reason), count in self._rejected.items()
        ]
        if not self.removes or self._task_names or self.state.count >= self._limit:
            return lines
        for queue in self._queues:
            lines += [f"{queue}: {one}" for one in source.remainder(queue)]
        others = source.queues() - self._queues.keys() if self._covers_all_queues else set()
        for queue in sorted(others):
            if source.remainder(queue):
                lines.append(f"{queue} is not in task_queues: name it with --queues or queues=")
        return lines


def _holds_tasks(queue: Any) -> bool:
    """A broadcast queue belongs to one process."""
    return not isinstance(queue, Broadcast)


def _urls_of(setting: Any) -> list[str]:
    return setting.split(";") if isinstance(setting, str) else list(setting or ())


def _source_of(connection: Any, removes: bool, wants: Callable[[Any], bool]) -> Source:
    kinds: dict[str, type[Source]] = {"taskmesh": MeshSource, "redis": RedisSource}
    kind = kinds.get(connection.transport.driver_type, BrokerSource)
    return kind(connection.default_channel, removes, wants)
