"""Turns the tasks of a channel's queues into messages. Only a process that consumes imports it."""

from __future__ import annotations

import functools
import json
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from kombu.utils.json import loads

from ..client.app import App
from ..client.base import Client
from ..errors import TaskmeshError
from ..gen.query_pb2 import Query
from ..gen.task_pb2 import ATTEMPT_OUTCOME_CANCELLED, ATTEMPT_OUTCOME_FAILED
from ..gen.transaction_pb2 import TaskRef
from ..worker.consumer import Consumer, HeldTask
from ..worker.runners import MAX_CONCURRENCY
from .cancellations import Cancellation, follow
from .decoding import Decoding
from .large_messages import PARTS, download
from .message import Message, requeue, unsettled
from .transport import LABEL, Channel, _readable, celery_worker

GET_POLL_SECONDS = 0.02
#: How long `basic_get` waits for a pending message, which a queue's limits may hold back.
GET_SECONDS = 5.0
MAX_CONSUMED_QUEUES = 100
FOREIGN_REASON = "the worker has another global_keyprefix"


@functools.cache
def _app_of(client: Client) -> App:
    """A consumer needs an App. This one shares the client's settings and connection."""
    app = App(client.nodes)
    vars(app).update(vars(client))
    return app


class Receiver:
    def __init__(self, channel: Channel) -> None:
        self._channel, self._app = channel, _app_of(channel._app)
        self._consumer: Consumer | None = None
        #: The queues of `_consumer`, by their names in the mesh.
        self._consumed: dict[str, str] = {}
        self._stopped: list[Consumer] = []
        self._inbox: deque[HeldTask | Cancellation | Exception] = deque()
        self._following: Future[None] | None = None

    @property
    def queues(self) -> list[str]:
        """The mesh's names of the queues that it consumes."""
        return list(self._consumed)

    def add_queue(self, queue: str) -> None:
        self.stop()
        self._consumed |= dict.fromkeys(self._channel._sources_of(queue), queue)

    def remove_queue(self, queue: str) -> None:
        if queue in self._consumed.values():
            self._consumed = {name: one for name, one in self._consumed.items() if one != queue}
            self.stop()
            self._channel._transport.wake()

    def update_limit(self) -> None:
        if self._consumer is not None:
            self._consumer.set_limit(self._limit())

    def _limit(self) -> int:
        count = self._channel._prefetch_count
        return count + celery_worker.extra_slots if count else MAX_CONCURRENCY

    def get(self, name: str, no_ack: bool) -> Any:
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
            own = [name for name in self._consumed if name not in self._channel._inherited]
            inherited = [name for name in self._consumed if name in self._channel._inherited]
            if len(self._consumed) > MAX_CONSUMED_QUEUES:
                inherited.sort(key=self._channel._count, reverse=True)
            names = own + inherited[: max(0, MAX_CONSUMED_QUEUES - len(own))]
            self._consumer = consumer = self._start_consumer(names, self._receive, self._limit())
            if celery_worker.controller:
                following = follow(self._app.store, own, self._receive, lambda: consumer.is_resting)
                self._following = self._app.connection.background.start(following)
        while self._inbox:
            task = self._inbox.popleft()
            if isinstance(task, Exception):
                self.stop()
                raise task
            if isinstance(task, Cancellation):
                task.report(self._channel)
                return True
            callback, no_ack = self._channel._receivers[self._consumed[task.queue]]
            if message := self._message_of(task, no_ack):
                with message.awaiting_outcome():
                    callback(message)
                    message.decoding.finish()
                return True
        return False

    def _receive(self, task: HeldTask | Cancellation | Exception) -> None:
        # Another application must not wait for this one's event loop.
        if isinstance(task, HeldTask) and self._channel._is_foreign(task):
            task.decline(FOREIGN_REASON)
        self._inbox.append(task)
        self._channel._transport.wake()

    def _message_of(self, task: HeldTask | Exception, no_ack: bool) -> Any:
        if isinstance(task, Exception):
            raise task
        if self._channel._is_foreign(task):
            self._leave(task)
            return None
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

    def _leave(self, task: HeldTask) -> None:
        """Leaves the task and its queue to the application that has no prefix."""
        self._channel._transport.foreign_queues.add(task.queue)
        self._consumed.pop(task.queue, None)
        self.stop()
        task.release(FOREIGN_REASON)
        self._channel._transport.wake()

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
            name=_readable(celery_worker.name),
            labels=self._channel._labels,
            only_label=LABEL,
            records_starts=True,
            types=celery_worker.types,
            lease=self._channel._transport.lease,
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
