"""Reads the messages of Redis, RabbitMQ or another broker for a migration."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Generator
from functools import cached_property, partial
from typing import Any

from .source import Offer, Source

RESTORED_PER_ROUND = 10_000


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

    def offers(self, queue: str) -> Generator[Offer, None, None]:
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


class RedisSource(BrokerSource):
    """A worker on Redis keeps its reserved messages, and all that have an ETA, in one hash."""

    def offers(self, queue: str) -> Generator[Offer, None, None]:
        # As a worker does, recover the messages of workers that were killed.
        if not self._kept:
            self._channel.qos.restore_visible(num=RESTORED_PER_ROUND, interval=1)
        yield from super().offers(queue)

    def remainder(self, queue: str) -> list[str]:
        # A worker that exits meanwhile moves its messages to the list, so that is counted last.
        reserved, waiting = self._reserved[queue], self._channel._size(queue)
        remedy = "stop them; those of a killed worker return after visibility_timeout"
        counts = {"waiting": waiting, f"reserved by workers: {remedy}": reserved}
        return [f"{count} {what}" for what, count in counts.items() if count]

    def queues(self) -> set[str]:
        prefix = self._channel.global_keyprefix + self._channel.keyprefix_queue % ""
        keys = self._redis.scan_iter(re.sub(r"[][*?\\]", r"\\\g<0>", prefix) + "*", 1_000, "set")
        exchanges = {key.decode().removeprefix(prefix) for key in keys}
        bound = {
            queue
            for exchange in exchanges
            if not exchange.endswith(".pidbox")
            for _, _, queue in self._channel.get_table(exchange)
        }
        return bound | self._reserved.keys()

    @cached_property
    def _reserved(self) -> Counter[str]:
        key = self._channel.global_keyprefix + self._channel.unacked_key
        routes = Counter(tuple(json.loads(one)[1:]) for _, one in self._redis.hscan_iter(key))
        counts: Counter[str] = Counter()
        for route, count in routes.items():
            counts.update(dict.fromkeys(self._channel._lookup(*route), count))
        return counts

    @cached_property
    def _redis(self) -> Any:
        """Unlike kombu's client, it adds the key prefix to no command."""
        from redis import Redis

        return Redis(connection_pool=self._channel.pool)
