"""Turns the tasks of a channel's queues into messages. Only a process that consumes imports it."""

import json
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from kombu.utils.json import loads

from ..errors import TaskmeshError
from ..gen.query_pb2 import Query
from ..gen.task_pb2 import ATTEMPT_OUTCOME_CANCELLED, ATTEMPT_OUTCOME_FAILED
from ..gen.transaction_pb2 import TaskRef
from ..worker.consumer import Consumer, HeldTask
from ..worker.runners import MAX_CONCURRENCY
from . import backlog
from .broker import Broker
from .cancellations import Cancellation, follow
from .consumer_app import consumer_app_of
from .decoding import Decoding
from .large_messages import PARTS, download
from .message import Callback, Message, requeue, unsettled
from .names import LABEL, readable
from .unprefixed import Conversions
from .worker_state import celery_worker

GET_POLL_SECONDS = 0.02
#: How long `basic_get` waits for a pending message, which a queue's limits may hold back.
GET_SECONDS = 5.0


class Receiver:
    def __init__(self, channel: Any, broker: Broker, prefetch_count: int) -> None:
        self._channel, self._broker, self._app = channel, broker, consumer_app_of(broker.app)
        self._prefetch_count = prefetch_count
        self._conversions = Conversions(broker)
        self._consumer: Consumer | None = None
        #: By a queue's name in the mesh: its callback, and whether that sends no acknowledgements.
        self._consumed: dict[str, tuple[Callback, bool]] = {}
        self._stopped: list[Consumer] = []
        self._inbox: deque[HeldTask | Cancellation | Exception] = deque()
        self._following: Future[None] | None = None

    @property
    def queues(self) -> list[str]:
        """The mesh's names of the queues that it consumes."""
        return list(self._consumed)

    def add_queue(self, queue: str, callback: Callback, no_ack: bool) -> None:
        self.stop()
        self._conversions.add(queue)
        self._consumed[self._broker.name_of(queue)] = callback, no_ack

    def remove_queue(self, queue: str) -> None:
        if self._consumed.pop(self._broker.name_of(queue), None):
            self.stop()
            self._broker.wakeup.wake()

    def set_prefetch_count(self, count: int) -> None:
        self._prefetch_count = count
        if self._consumer is not None:
            self._consumer.set_limit(self._limit())

    def _limit(self) -> int:
        count = self._prefetch_count
        return count + celery_worker.extra_slots if count else MAX_CONCURRENCY

    def get(self, queue: str, no_ack: bool) -> Any:
        self.flush()
        self._conversions.add(queue)
        if not backlog.count(self._app.store, name := self._broker.name_of(queue)):
            return None
        inbox: deque[HeldTask | Exception] = deque()
        consumer = self._start_consumer([name], inbox.append, 1)
        deadline = time.monotonic() + GET_SECONDS
        try:
            while not inbox and time.monotonic() < deadline:
                time.sleep(GET_POLL_SECONDS)
        finally:
            consumer.stop()
            self._stopped.append(consumer)
        if message := self._message_of(inbox[0], no_ack) if inbox else None:
            message.decoding.finish()
        return message

    def deliver_task(self) -> bool:
        # A session's queues are fixed, so it starts only after every `basic_consume`.
        if self._consumer is None and self._consumed:
            queues = self.queues
            self._consumer = consumer = self._start_consumer(queues, self._receive, self._limit())
            if celery_worker.controller:
                following = follow(
                    self._app.store, queues, self._receive, lambda: consumer.is_resting
                )
                self._following = self._app.connection.background.start(following)
        if self._conversions.is_due:
            self._conversions.resume(self._consumer is not None and self._consumer._has_lease)
        while self._inbox:
            task = self._inbox.popleft()
            if isinstance(task, Exception):
                self.stop()
                raise task
            if isinstance(task, Cancellation):
                task.report(self._channel)
                return True
            callback, no_ack = self._consumed[task.queue]
            if message := self._message_of(task, no_ack):
                with message.awaiting_outcome():
                    callback(message)
                    message.decoding.finish()
                return True
        return False

    def _receive(self, task: HeldTask | Cancellation | Exception) -> None:
        self._inbox.append(task)
        self._broker.wakeup.wake()

    def _message_of(self, task: HeldTask | Exception, no_ack: bool) -> Any:
        if isinstance(task, Exception):
            raise task
        if not task.is_owned:
            requeue(task)
            return None
        decoding = Decoding(self._app.store, task)
        message = self._read(task) if decoding.begin() else None
        # Celery's strategy decodes the body before the start of the task is recorded.
        if message is None or not celery_worker.sees_start_of(message):
            decoding.finish()
        if message is None:
            return None
        message.decoding = decoding
        if no_ack:
            task.complete()
        elif celery_worker.sees_start_of(message) or task.record_start():
            message.task, unsettled[message.delivery_tag] = task, message
        else:
            requeue(task)
            return None
        return message

    def _read(self, task: HeldTask) -> Any:
        """Settles the task if it has no readable message."""
        try:
            # kombu's decoder is slower, and differs only for tagged values.
            payload = (loads if '"__type__"' in task.data else json.loads)(task.data)
            if PARTS in payload:
                if (text := download(self._app.store, task, payload[PARTS])) is None:
                    task.fail("DecodeError", "its publisher failed before it had stored every part")
                    return None
                payload = loads(text)
            payload["properties"]["delivery_tag"] = (
                f"{task.id}:{next(self._channel._delivery_tags)}"
            )
            payload["properties"]["delivery_info"]["redelivered"] = task.is_redelivered
            headers = payload.get("headers") or {}
            if task.is_redelivered and headers.get("retries") and self._was_retried(task):
                headers["retries"] = 0
            return Message(payload, self._channel)
        except TaskmeshError:
            requeue(task)
            return None
        except Exception:
            task.fail("DecodeError", "its data is not a kombu message: use another queue for it")
            return None

    def _was_retried(self, task: HeldTask) -> bool:
        """A task has one attempt, so only an operator's retry runs it again after a failure."""
        [result] = self._app.store.query(task.queue, [Query(task=TaskRef(id=task.id))])
        final = (ATTEMPT_OUTCOME_FAILED, ATTEMPT_OUTCOME_CANCELLED)
        return any(one.outcome in final for found in result.tasks for one in found.task.history)

    def _start_consumer(
        self, queues: list[str], receive: Callable[[HeldTask | Exception], None], limit: int
    ) -> Consumer:
        # Requeued messages must be back in their places first.
        self.flush()
        return Consumer(
            self._app,
            queues,
            receive,
            receive,
            limit=limit,
            name=readable(celery_worker.name),
            labels=backlog.LABELS,
            only_label=LABEL,
            records_starts=True,
            types=celery_worker.types,
            lease=self._broker.lease,
        )

    def stop(self) -> None:
        if self._following is not None:
            self._following.cancel()
        consumer, self._consumer = self._consumer, None
        if consumer is not None:
            consumer.stop()
            self._stopped.append(consumer)
        while self._inbox:
            if isinstance(task := self._inbox.popleft(), HeldTask):
                requeue(task)

    def flush(self) -> None:
        self._stopped = [consumer for consumer in self._stopped if not consumer.is_closed]
        for consumer in self._stopped:
            consumer.flush()
