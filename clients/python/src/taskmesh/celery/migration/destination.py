"""Stores each message of a migration in exactly one queue, without decoding it."""

from contextlib import suppress
from typing import Any

from kombu import Exchange, Queue
from kombu.compression import compress
from kombu.transport import virtual

#: Each broker sets these itself, or has them outside the properties.
OWN_PROPERTIES = (
    "application_headers",
    "body_encoding",
    "content_encoding",
    "content_type",
    "delivery_info",
    "delivery_tag",
    "headers",
    "priority",
)


class Destination:
    def __init__(self, channel: Any) -> None:
        self._channel = channel
        #: The queues that an exchange and a routing key lead to.
        self._routes: dict[tuple[str, str], set[str]] = {}

    def declare(self, queue: Any, name: str) -> None:
        if name != queue.name:
            queue = Queue(
                name,
                Exchange(name),
                name,
                queue_arguments=queue.queue_arguments,
                max_priority=queue.max_priority,
            )
        queue(self._channel).declare()

    def put(self, message: Any, queue: str) -> None:
        """Returns once the broker has confirmed the message."""
        channel, headers, old = self._channel, dict(message.headers), message.properties
        properties = {name: value for name, value in old.items() if name not in OWN_PROPERTIES}
        copy = channel.prepare_message(
            _body_of(message),
            old.get("priority"),
            message.content_type,
            message.content_encoding,
            headers,
            properties,
        )
        if isinstance(channel, virtual.Channel):
            channel._inplace_augment_message(copy, *self._route_of(message, queue))
            channel._put(queue, copy)
        else:
            channel.basic_publish(copy, exchange="", routing_key=queue)

    def _route_of(self, message: Any, queue: str) -> tuple[str, str]:
        """A retry or a redelivery takes this route again, so it must lead only to the queue."""
        info = message.delivery_info
        route = info.get("exchange") or "", info.get("routing_key") or ""
        if route not in self._routes:
            self._routes[route] = set(self._channel._lookup(*route))
        return route if self._routes[route] == {queue} else ("", queue)


def _body_of(message: Any) -> str | bytes:
    """kombu has decompressed the body, and encoded text."""
    body: str | bytes = message.body or b""
    if method := message.headers.get("compression"):
        return body if message.errors else bytes(compress(body, method)[0])
    if isinstance(body, bytes) and message.content_encoding == "utf-8":
        with suppress(UnicodeDecodeError):
            return body.decode()
    return body
