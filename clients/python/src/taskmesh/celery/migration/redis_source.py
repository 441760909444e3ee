"""Reads the messages of Redis for a migration.

kombu pops a message before it records it as unacknowledged, so a process that is killed can lose
one. Here, a message moves atomically to a holding list, which the next migration returns.
"""

import json
import re
from collections import Counter
from collections.abc import Generator
from functools import cached_property, partial
from typing import Any

from kombu.utils.json import loads

from .source import Offer, Source

HOLDING_SUFFIX = ".taskmesh-migration"
RESTORED_PER_ROUND = 10_000
#: Returns the newest held message to the head of its list. LMOVE would need Redis 6.2.
RETURN_ONE = """
local message = redis.call("LPOP", KEYS[1])
return message and redis.call("RPUSH", KEYS[2], message)
"""


class RedisSource(Source):
    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        #: The keys of each queue's lists, from the highest priority to the lowest.
        self._lists: dict[str, list[str]] = {}

    def open(self, queue: Any) -> int:
        channel = self._channel
        names = (channel._q_for_pri(queue.name, step) for step in channel.priority_steps)
        self._lists[queue.name] = [channel.global_keyprefix + name for name in names]
        self._return_held(queue.name)
        return int(channel._size(queue.name))

    def offers(self, queue: str) -> Generator[Offer]:
        # As a worker does, recover the messages of workers that were killed.
        self._channel.qos.restore_visible(num=RESTORED_PER_ROUND, interval=1)
        for key in self._lists[queue]:
            while (text := self._redis.rpoplpush(key, key + HOLDING_SUFFIX)) is not None:
                try:
                    message = self._channel.Message(loads(text), self._channel)
                except AttributeError, KeyError, TypeError, ValueError:
                    continue
                if self._wants(message):
                    yield Offer(message, partial(self._settle, key, text))

    def _settle(self, key: str, text: bytes, is_copied: bool) -> None:
        if is_copied and self._removes:
            self._redis.lrem(key + HOLDING_SUFFIX, 1, text)

    def close(self) -> None:
        for queue in self._lists:
            self._return_held(queue)

    def _return_held(self, queue: str) -> None:
        for key in self._lists[queue]:
            while self._redis.eval(RETURN_ONE, 2, key + HOLDING_SUFFIX, key):
                pass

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
        """Workers keep their reserved messages, and all that have an ETA, in one hash."""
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
