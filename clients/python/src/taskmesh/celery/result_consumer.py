"""Waits for results: reads each one once, and then follows the notices of the backend's queue.

A subscription carries all results of the queue, so a process has one only while it waits.
"""

import functools
import logging
import threading
import time
import weakref
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from celery.backends.asynchronous import BaseResultConsumer
from celery.result import ResultSet
from celery.states import READY_STATES

from ..client.store import Store, Subscription
from ..errors import UnavailableError
from ..transport.forks import PerProcess
from ..transport.green_threads import Alarm

logger = logging.getLogger(__name__)

#: A longer value is left out of its notice, and read by those who wait for it.
MAX_INLINE_LENGTH = 2_048
#: A consumer that has not waited for this long stops receiving notices.
IDLE_SECONDS = 10.0


def notice_of(key: str, text: str) -> str:
    return f"{key}\0{text if len(text) <= MAX_INLINE_LENGTH else ''}"


@dataclass(eq=False)
class Wait:
    key: str
    task_id: Any
    #: The value that was last delivered.
    text: str | None = None
    #: The `AsyncResult` objects on which callers are blocked, by a token for each.
    blocked: dict[object, Any] = field(default_factory=dict)


def _unresolved(result: Any) -> Iterator[Any]:
    if isinstance(result, ResultSet):
        for child in result.results:
            yield from _unresolved(child)
    elif not result._cache:
        yield result


class ResultConsumer(BaseResultConsumer):
    """Threads can share it. It has no lock, because the garbage collector calls `cancel_for`."""

    def __init__(self, backend: Any) -> None:
        pending = backend._pending_results, backend._pending_messages
        super().__init__(backend, backend.app, backend.accept, *pending)
        self._waits: dict[str, Wait] = {}
        self._unread: set[str] = set()
        self._inbox = PerProcess(functools.partial(Inbox, self._waits))
        self._feed = _feed_of(backend.store, backend.queue)

    def start(self, initial_task_id: Any, **kwargs: Any) -> None:
        self.consume_from(initial_task_id)

    def consume_from(self, task_id: Any) -> None:
        self._watch(task_id, {}).text = None

    def _watch(self, task_id: Any, blocked: dict[object, Any]) -> Wait:
        key = self.backend.get_key_for_task(task_id)
        wait = self._waits.setdefault(key, Wait(key, task_id))
        wait.blocked.update(blocked)
        # The garbage collector may have cancelled it in between.
        self._waits[key] = wait
        self._unread.add(key)
        self._inbox.get().wake()
        return wait

    def cancel_for(self, task_id: Any) -> None:
        if task_id:
            key = self.backend.get_key_for_task(task_id)
            if (wait := self._waits.get(key)) and not wait.blocked:
                self._unread.discard(key)
                self._waits.pop(key, None)

    def _wait_for_pending(self, result: Any, *args: Any, **kwargs: Any) -> Iterator[None]:
        """Before 5.7, Celery tracks one `AsyncResult` per ID, and drops it when any with that ID
        is collected."""
        entries = []
        for node in _unresolved(result):
            token = object()
            entries.append((self._watch(node.id, {token: node}), token))
        try:
            yield from super()._wait_for_pending(result, *args, **kwargs)
        finally:
            for wait, token in entries:
                del wait.blocked[token]
                if not any(wait.task_id in table for table in self._pending_results):
                    self.cancel_for(wait.task_id)

    def on_wait_for_pending(self, result: Any, timeout: float | None = None, **kwargs: Any) -> None:
        if not isinstance(result, ResultSet):
            # A task that has finished needs no subscription.
            result.ready()
        elif timeout == 0:
            self._unread.update(self._waits.copy())
            self.drain_events(0)

    def drain_events(self, timeout: float | None = None) -> None:
        inbox = self._inbox.get()
        inbox.wait(timeout)
        if not self._waits:
            return
        try:
            if self._feed.get().attach(inbox):
                self._unread.update(self._waits.copy())
            self._read(inbox)
        except UnavailableError as error:
            logger.warning("the result backend is unavailable, retrying: %s", error)
        while update := inbox.take():
            try:
                self._deliver(*update)
            finally:
                # Another thread may be waiting for this result.
                inbox.wake()

    def _read(self, inbox: Inbox) -> None:
        keys = self._unread.copy()
        self._unread -= keys
        if not (waits := [wait for key in keys if (wait := self._waits.get(key))]):
            return
        try:
            texts = self.backend.store.get_many(self.backend.queue, [wait.key for wait in waits])
        except BaseException:
            self._unread |= keys
            raise
        inbox.updates.extend([(w, text) for w, text in zip(waits, texts, strict=True) if text])

    def _deliver(self, wait: Wait, text: str) -> None:
        if self._waits.get(wait.key) is not wait or text == wait.text:
            return
        if not text:
            self._unread.add(wait.key)
            return
        meta = self.backend.meta_of(text) | {"task_id": wait.task_id}
        wait.text = text
        try:
            self.on_state_change(meta, None)
        except BaseException:
            # `on_message` has raised, so the next `get` needs the value again.
            wait.text = None
            self._unread.add(wait.key)
            raise
        if meta["status"] in READY_STATES:
            self._waits.pop(wait.key, None)
            for node in wait.blocked.copy().values():
                if not node._cache:
                    node._maybe_set_cache(meta)
                if (bucket := self.buckets.pop(node, None)) is not None:
                    bucket.append(node)


class Inbox:
    """Passes values from the connection's thread to the threads or greenlets of one consumer."""

    def __init__(self, waits: dict[str, Wait]) -> None:
        self.waits = waits
        self.updates: deque[tuple[Wait, str]] = deque()
        self.used_at = 0.0
        self._local = threading.local()
        self._alarms: set[weakref.ref[Alarm]] = set()

    def take(self) -> tuple[Wait, str] | None:
        try:
            return self.updates.popleft()
        except IndexError:
            return None

    def wait(self, timeout: float | None) -> None:
        """Returns immediately on a thread's first call, or if `wake` was called since its last."""
        if alarm := getattr(self._local, "alarm", None):
            alarm.event.wait(timeout)
            alarm.event.clear()
        else:
            self._local.alarm = Alarm()
            self._alarms.add(weakref.ref(self._local.alarm, self._alarms.discard))

    def wake(self) -> None:
        for reference in self._alarms.copy():
            if alarm := reference():
                alarm.ring()


class Feed:
    """The subscription that the consumers of a process share."""

    def __init__(self, store: Store, queue: str) -> None:
        self._store, self._queue = store, queue
        self._inboxes: set[Inbox] = set()
        self._subscription: Subscription | None = None
        self._is_open = False
        #: The connection's thread never takes it.
        self._opening = threading.Lock()

    def attach(self, inbox: Inbox) -> bool:
        """Returns whether the inbox may have missed notices."""
        inbox.used_at = time.monotonic()
        if self._is_open and inbox in self._inboxes:
            return False
        with self._opening:
            if not self._is_open:
                self._open()
            self._inboxes.add(inbox)
        if not self._is_open:
            inbox.wake()
        return True

    def _open(self) -> None:
        self._inboxes.clear()
        self._subscription, self._is_open = None, True
        try:
            self._subscription = self._store.subscribe(self._queue, self._on_notice, self._close)
        except BaseException:
            self._is_open = False
            raise

    def _on_notice(self, notice: str) -> None:
        key, _, text = notice.partition("\0")
        idle_before = time.monotonic() - IDLE_SECONDS
        for inbox in self._inboxes.copy():
            if inbox.used_at < idle_before:
                self._inboxes.discard(inbox)
                inbox.wake()
                if not self._inboxes:
                    self._close()
            elif wait := inbox.waits.get(key):
                inbox.updates.append((wait, text))
                inbox.wake()

    def _close(self, error: Exception | None = None) -> None:
        """The next `attach` subscribes again, and raises the error if it persists."""
        if self._subscription is not None:
            self._subscription.close()
        self._is_open = False
        for inbox in self._inboxes.copy():
            inbox.wake()


@functools.cache
def _feed_of(store: Store, queue: str) -> PerProcess[Feed]:
    return PerProcess(lambda: Feed(store, queue))
