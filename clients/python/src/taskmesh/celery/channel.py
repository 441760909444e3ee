"""The kombu channel. It adds consuming and acknowledging to `RoutingChannel`."""

import os
from typing import Any

from kombu.utils.json import loads

from . import ownership
from .message import Callback, Message, unsettled
from .routing import RoutingChannel
from .worker_state import celery_worker
lazy from .receiver import Receiver


class Channel(RoutingChannel):
    Message = Message

    def __init__(self, connection: Any, **kwargs: Any) -> None:
        super().__init__(connection, **kwargs)
        self._pid = os.getpid()
        self._callbacks: dict[str, Callback] = {}
        self._prefetch_count = 0
        self._started_receiver: Receiver | None = None
        self.has_returned_messages = False

    @property
    def receiver(self) -> Receiver:
        if self._started_receiver is None:
            self._started_receiver = Receiver(self, self.broker, self._prefetch_count)
        return self._started_receiver

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Any, consumer_tag: str, **kwargs: Any
    ) -> None:
        self._tag_to_queue[consumer_tag] = queue
        self._callbacks[queue] = callback
        if local := self.broker.exchanges.local.get(queue):
            local.wake = self.broker.wakeup.wake
        else:
            if (worker := celery_worker.controller) and queue in worker.app.amqp.queues:
                ownership.claim_for_worker(self.broker, queue, worker.app)
            self.receiver.add_queue(queue, callback, no_ack)
        self.broker.wakeup.wake()

    def basic_cancel(self, consumer_tag: str) -> None:
        queue = self._tag_to_queue.pop(consumer_tag, None)
        if queue is not None and queue not in self._tag_to_queue.values():
            del self._callbacks[queue]
            if self._started_receiver:
                self.receiver.remove_queue(queue)

    def basic_qos(
        self, prefetch_size: int = 0, prefetch_count: int = 0, *_: Any, **__: Any
    ) -> None:
        self._prefetch_count = prefetch_count
        if self._started_receiver:
            self.receiver.set_prefetch_count(prefetch_count)

    def basic_get(self, queue: str, no_ack: bool = False, **kwargs: Any) -> Any:
        if local := self.broker.exchanges.local.get(queue):
            return Message(loads(local.messages.popleft()), self) if local.messages else None
        return self.receiver.get(queue, no_ack)

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        if message := unsettled.get(delivery_tag):
            message.decide("ack")

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        if message := unsettled.get(delivery_tag):
            message.decide("requeue" if requeue else "reject")

    def basic_recover(self, requeue: bool = False) -> None:
        """A task that has started keeps its lease, even if Celery replaces its connection."""
        for message in list(unsettled.values()):
            if message.channel is self and not message.is_running:
                message.decide("requeue")

    def deliver_notice(self) -> bool:
        exchanges = self.broker.exchanges
        if exchanges.is_interrupted:
            exchanges.subscribe()
        for queue, callback in self._callbacks.items():
            if (local := exchanges.local.get(queue)) and local.messages:
                callback(Message(loads(local.messages.popleft()), self))
                return True
        return False

    def deliver_task(self) -> bool:
        return self._started_receiver is not None and self._started_receiver.deliver_task()

    def close(self) -> None:
        # A forked child must leave its parent's messages alone.
        if not self.closed and self._pid == os.getpid():
            self.has_returned_messages = True
            if self._started_receiver:
                self.receiver.stop()
                self.basic_recover()
                self.receiver.flush()
            self._release_queues()
        super().close()
