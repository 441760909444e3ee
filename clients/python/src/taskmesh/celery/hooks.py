"""Observes a Celery worker, because an acknowledgement does not reveal how a task finished."""

from __future__ import annotations

import functools
import os
from collections.abc import Callable
from typing import Any

from celery import signals
from celery.exceptions import Ignore, Retry, TaskRevokedError, Terminated
from kombu.utils.functional import maybe_list

from ..errors import message_of
from .transport import Channel, Message, Transport, celery_worker, unsettled

MAX_RESULT_CHARACTERS = 1_024
#: The mesh accepts 1,000 types from a worker, including the fallback.
MAX_DECLARED_TYPES = 999


def install() -> None:
    signals.worker_init.connect(_on_worker_init)
    signals.task_received.connect(_on_received)
    signals.task_revoked.connect(_on_revoked)
    signals.task_unknown.connect(_on_unknown)


def _on_worker_init(sender: Any, **_: Any) -> None:
    celery_worker.pid, celery_worker.name = os.getpid(), sender.hostname
    # Only such a name can also be that of an example handler on the nodes.
    names = [name for name in sender.app.tasks if name.replace("-", "").isalnum()]
    celery_worker.types = names[:MAX_DECLARED_TYPES]
    has_extra = sender.prefetch_multiplier > 1 and not sender.app.conf.task_acks_late
    # Celery resolves `--concurrency auto` only after this signal.
    concurrency = sender.concurrency if isinstance(sender.concurrency, int) else 0
    celery_worker.extra_slots = concurrency if has_extra else 0
    _extend_worker()


@functools.cache
def _extend_worker() -> None:
    from celery.worker.consumer import Gossip, Mingle
    from celery.worker.control import Panel

    for step in (Gossip, Mingle):
        step.compatible_transports = {*step.compatible_transports, Transport.driver_type}
    original = Panel.data["revoke"]

    @functools.wraps(original)
    def revoke(state: Any, task_id: Any, *args: Any, **kwargs: Any) -> Any:
        reply = original(state, task_id, *args, **kwargs)
        channel = getattr(state.consumer.task_consumer, "channel", None)
        # Workers forget revocations, so delayed tasks must reach them now to be discarded.
        if isinstance(channel, Channel):
            channel.deliver_delayed(maybe_list(task_id) or [])
        return reply

    original_add = Panel.data["add_consumer"]

    @functools.wraps(original_add)
    def add_consumer(state: Any, queue: str, *args: Any, **kwargs: Any) -> Any:
        channel = getattr(state.consumer.task_consumer, "channel", None)
        # Celery replies with this error. Later, a queue outside the token would stop the worker.
        if isinstance(channel, Channel):
            channel.count_pending(queue)
        return original_add(state, queue, *args, **kwargs)

    Panel.data.update(revoke=revoke, add_consumer=add_consumer)


def _on_received(request: Any, **_: Any) -> None:
    if isinstance(request.message, Message) and request.message.task is not None:
        request.message.is_observed = True
        request.__class__ = _observed(request.__class__)


def _on_revoked(request: Any, expired: bool, terminated: bool, **_: Any) -> None:
    if message := unsettled.get((request.properties or {}).get("delivery_tag", "")):
        reason = "expired" if expired else "terminated" if terminated else "revoked"
        message.settle().cancel("TaskRevokedError", reason)


def _on_unknown(message: Any, name: str, **_: Any) -> None:
    if isinstance(message, Message) and message.task is not None:
        message.settle().fail("NotRegistered", f"the worker has not imported the task {name}")


@functools.lru_cache(maxsize=1_024)
def _observed(base: Any) -> type:
    """Celery derives a class from `Task.Request` whose `on_success` does not call its base's, so
    that extension point cannot see outcomes."""

    class Request(base):
        _is_interrupted = False

        def execute_using_pool(self, pool: Any, **kwargs: Any) -> Any:
            task = self.message.task
            # Only the prefork pool calls `on_accepted` after the task has started.
            self._is_prefork = pool.uses_semaphore
            self._skip_unless(task.is_owned)
            if self._is_prefork and not self.task.acks_late:
                # Its acknowledgement must be able to reach the mesh.
                self._skip_unless(task.is_connected)
            return super().execute_using_pool(pool, **kwargs)

        def on_accepted(self, pid: int, time_accepted: float) -> None:
            task, acks_late = self.message.task, self.task.acks_late
            if not self._is_prefork:
                self._skip_unless(task.is_owned and (acks_late or task.forbid_redelivery()))
            elif not acks_late:
                task.forbid_redelivery_soon()
            self.message.has_started = True
            task.start()
            super().on_accepted(pid, time_accepted)

        def on_success(self, outcome: Any, **kwargs: Any) -> Any:
            has_failed, result, runtime = outcome
            # The gevent pool reports a killed task as a success without a run time.
            if not has_failed and not (self._is_interrupted and runtime is None):
                text = None if result is None else str(result)[:MAX_RESULT_CHARACTERS]
                self.message.settle().complete(text and text.encode(errors="replace").decode())
            return super().on_success(outcome, **kwargs)

        def on_failure(self, exc_info: Any, *args: Any, **kwargs: Any) -> Any:
            try:
                return super().on_failure(exc_info, *args, **kwargs)
            finally:
                self._report_failure(exc_info)

        def on_timeout(self, soft: bool, timeout: float) -> None:
            try:
                super().on_timeout(soft, timeout)
            finally:
                if not soft and self.acknowledged:
                    self.message.settle().fail("TimeLimitExceeded", f"it ran for {timeout} s")

        def reject(self, requeue: bool = False) -> None:
            if requeue and not self.acknowledged:
                self.message.settle().release("Celery requeued it")
            elif not self.message.has_started:
                self.message.is_observed = False
            super().reject(requeue=requeue)

        def terminate(self, *args: Any, **kwargs: Any) -> None:
            self._is_interrupted = True
            super().terminate(*args, **kwargs)

        def cancel(self, *args: Any, **kwargs: Any) -> None:
            self._is_interrupted = True
            super().cancel(*args, **kwargs)
            self.message.settle().release("the worker stopped before the task finished")

        def _skip_unless(self, may_start: bool) -> None:
            if not may_start:
                from celery.worker.state import task_ready

                task_ready(self)
                self.message.settle().release("the worker lost contact before starting it")
                # The worker skips the request, and stores no result.
                raise TaskRevokedError(self.id)

        def _report_failure(self, exc_info: Any) -> None:
            task, error = self.message.settle(), exc_info.exception
            if type(error).__name__ == "ExceptionWithTraceback":
                error = error.exc
            if not self.acknowledged:
                task.release("Celery did not acknowledge it")
            elif isinstance(error, Ignore):
                task.complete()
            else:
                # A retry is a new message, so this one must not become a dead letter.
                is_cancelled = isinstance(error, Retry | Terminated)
                report: Callable[..., None] = task.cancel if is_cancelled else task.fail
                report(type(error).__name__, message_of(error), str(exc_info.traceback or ""))

    return Request
