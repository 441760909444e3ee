"""Reads the messages of RabbitMQ, or of another broker that kombu supports, for a migration."""

from collections.abc import Generator
from functools import partial
from typing import Any

from .source import Offer, Source


class BrokerSource(Source):
    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._queues: dict[str, Any] = {}
        #: They stay unacknowledged until the end, because the broker would offer them again.
        self._kept: list[Any] = []

    def open(self, queue: Any) -> int:
        self._queues[queue.name] = queue = queue(self._channel)
        queue.declare()
        return int(queue.queue_declare().message_count)

    def offers(self, queue: str) -> Generator[Offer]:
        while (message := self._queues[queue].get(no_ack=False)) is not None:
            if self._wants(message):
                yield Offer(message, partial(self._settle, message))
            else:
                self._kept.append(message)

    def _settle(self, message: Any, is_copied: bool) -> None:
        if is_copied and self._removes:
            message.ack()
        else:
            self._kept.append(message)

    def close(self) -> None:
        for message in self._kept:
            message.requeue()
        self._kept.clear()

    def remainder(self, queue: str) -> list[str]:
        _, waiting, consumers = self._queues[queue].queue_declare()
        counts = {"waiting": waiting, "consumers may hold more; stop their workers": consumers}
        return [f"{count} {what}" for what, count in counts.items() if count]
