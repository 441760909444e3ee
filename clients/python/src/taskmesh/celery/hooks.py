"""Adds what an acknowledgement does not reveal: when a task starts, and how it finishes."""

import functools
import os
from collections.abc import Callable
from typing import Any

from celery import signals
from celery.bootsteps import RUN
from celery.exceptions import Ignore, Retry, TaskRevokedError, Terminated
from vine import promise

from ..errors import message_of
from ..transport.writer import Writer, current_writer
from . import time_limits
from .message import ATTEMPT, Message, unsettled
from .transport import Transport
from .worker_state import celery_worker
lazy from ..worker.consumer import HeldTask

MAX_RESULT_CHARACTERS = 1_024
#: The mesh accepts 1,000 types from a worker, including the fallback.
MAX_DECLARED_TYPES = 999
RECONNECT_POLL_SECONDS = 0.05


def install() -> None:
    signals.worker_init.connect(_on_worker_init)
    signals.task_received.connect(_on_received)
    signals.task_prerun.connect(_on_prerun)
    signals.task_postrun.connect(_on_postrun)
    signals.task_revoked.connect(_on_revoked)
    signals.task_unknown.connect(_on_unknown)


def _on_worker_init(sender: Any, **_: Any) -> None:
    celery_worker.pid, celery_worker.name = os.getpid(), sender.hostname
    celery_worker.controller = sender
    if interval := sender.options.get("heartbeat_interval"):
        celery_worker.heartbeat_seconds = float(interval)
    Writer.is_process_dedicated = True
    # The consumer's own writes must not wait for memory.
    current_writer.set(None)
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

    from . import control

    control.install()
    time_limits.install()
    for step in (Gossip, Mingle):
        step.compatible_transports = {*step.compatible_transports, Transport.driver_type}


def _on_received(request: Any, **_: Any) -> None:
    message = getattr(request, "message", None)
    if isinstance(message, Message) and message.task is not None:
        message.decoding.finish()
        attempt = message.task.id, message.task._writer.fence
        request.request_dict["properties"] = {**message.properties, ATTEMPT: attempt}
        request.__class__ = _observed(request.__class__)
        _forward_verdicts(request, message)


def _on_prerun(task: Any, **_: Any) -> None:
    """Runs in the pool. The writer stays set, for the receivers of later signals."""
    if attempt := (task.request.properties or {}).get(ATTEMPT):
        current_writer.set(writer := time_limits.TaskWriter(*attempt))
        if os.getpid() != celery_worker.pid:
            writer.take_process()
        writer.start()


def _on_postrun(task: Any, **_: Any) -> None:
    if ATTEMPT in (task.request.properties or {}) and (writer := current_writer.get(None)):
        writer.finish()


def _forward_verdicts(request: Any, message: Message) -> None:
    """Celery passes them to kombu in a later turn of its event loop, which may have stopped."""
    ack, reject = request.on_ack, request.on_reject

    def on_ack(*args: Any) -> None:
        ack(*args)
        message.decide("ack")

    def on_reject(logger: Any, errors: Any, requeue: bool = False) -> None:
        reject(logger, errors, requeue)
        message.decide("requeue" if requeue else "reject")

    # A strategy may have replaced the consumer's promises with its own functions.
    if isinstance(ack, promise) and isinstance(reject, promise):
        request._on_ack, request._on_reject = on_ack, on_reject


def _on_revoked(request: Any, expired: bool, terminated: bool, **_: Any) -> None:
    if message := unsettled.get((request.properties or {}).get("delivery_tag", "")):
        reason = "expired" if expired else "terminated" if terminated else "revoked"
        _finish(message, lambda task: task.cancel("TaskRevokedError", reason))


def _on_unknown(message: Any, name: str, **_: Any) -> None:
    if isinstance(message, Message) and message.task is not None:
        reason = f"the worker has not imported the task {name}"
        _finish(message, lambda task: task.fail("NotRegistered", reason))


def _finish(message: Message, outcome: Callable[[HeldTask], None]) -> None:
    with message.awaiting_outcome():
        message.outcome, message.is_running = outcome, False


def _report_failure(exc_info: Any, task: HeldTask) -> None:
    error = exc_info.exception
    if type(error).__name__ == "ExceptionWithTraceback":
        error = error.exc
    if isinstance(error, Ignore):
        task.complete()
    else:
        # A retry is a new message, so this one must not become a dead letter.
        report = task.cancel if isinstance(error, Retry | Terminated) else task.fail
        report(type(error).__name__, message_of(error), str(exc_info.traceback or ""))


def _start_later(request: Any) -> None:
    """The request keeps its slot, so the other reserved ones wait behind it."""
    worker = celery_worker.controller

    def start() -> None:
        if worker.blueprint.state == RUN:
            worker._process_task(request)

    worker.timer.call_after(RECONNECT_POLL_SECONDS, start)


def _free_slot() -> None:
    """Releasing a slot starts the next request, so a series of skipped ones must not recurse."""
    semaphore = celery_worker.controller.semaphore
    if semaphore is None:
        return
    celery_worker.slots_to_free += 1
    if celery_worker.slots_to_free == 1:
        try:
            while celery_worker.slots_to_free:
                semaphore.release()
                celery_worker.slots_to_free -= 1
        finally:
            celery_worker.slots_to_free = 0


@functools.lru_cache(maxsize=1_024)
def _observed(base: Any) -> type:
    """Signals cannot replace this class: the prefork pool sends those for a start and an outcome in
    a child process, which does not hold the message, and a receiver cannot prevent a start.
    Nor can `Task.Request`: Celery derives a class from it whose `on_success` skips its base's."""

    class Request(base):
        _is_interrupted = False
        #: The prefork pool calls `on_accepted` after the task has started.
        _is_accepted_before_start = False

        def execute_using_pool(self, pool: Any, **kwargs: Any) -> Any:
            task = self.message.task
            self._is_accepted_before_start = not pool.uses_semaphore
            if pool.uses_semaphore:
                # An early acknowledgement must be able to reach the mesh.
                if task.is_owned and not (self.task.acks_late or task.is_connected):
                    return _start_later(self)
                if not self._admit(task.record_start):
                    return _free_slot()
            return super().execute_using_pool(pool, **kwargs)

        def on_accepted(self, pid: int, time_accepted: float) -> None:
            task = self.message.task
            if self._is_accepted_before_start and not self._admit(
                task.record_start if self.task.acks_late else task.forbid_redelivery
            ):
                # The pool skips the request, and stores no result.
                raise TaskRevokedError(self.id)
            self.message.is_running = True
            task.start()
            super().on_accepted(pid, time_accepted)

        def on_success(self, failed__retval__runtime: Any, **kwargs: Any) -> Any:
            has_failed, result, runtime = failed__retval__runtime
            with self.message.awaiting_outcome():
                # A green pool reports a killed task as a success without a run time.
                if not has_failed and not (self._is_interrupted and runtime is None):
                    text = None if result is None else str(result)[:MAX_RESULT_CHARACTERS]
                    text = text and text.encode(errors="replace").decode()
                    _finish(self.message, lambda task: task.complete(text))
                return super().on_success(failed__retval__runtime, **kwargs)

        def on_failure(self, exc_info: Any, *args: Any, **kwargs: Any) -> Any:
            with self.message.awaiting_outcome():
                _finish(self.message, functools.partial(_report_failure, exc_info))
                return super().on_failure(exc_info, *args, **kwargs)

        def on_timeout(self, soft: bool, timeout: float) -> None:
            with self.message.awaiting_outcome():
                if not soft:
                    reason = f"it ran for {timeout} s"
                    _finish(self.message, lambda task: task.fail("TimeLimitExceeded", reason))
                super().on_timeout(soft, timeout)

        def revoked(self) -> Any:
            with self.message.awaiting_outcome():
                return super().revoked()

        def terminate(self, *args: Any, **kwargs: Any) -> None:
            self._is_interrupted = True
            with self.message.awaiting_outcome():
                super().terminate(*args, **kwargs)

        def cancel(self, *args: Any, **kwargs: Any) -> None:
            self._is_interrupted = True
            with self.message.awaiting_outcome():
                super().cancel(*args, **kwargs)
                reason = "the worker stopped before the task finished"
                _finish(self.message, lambda task: task.release(reason))

        def _admit(self, confirm: Callable[[], bool]) -> bool:
            """Returns the message to its queue if another worker could receive it meanwhile."""
            if self.message.is_consumed or (self.message.task.is_owned and confirm()):
                return True
            from celery.worker.state import task_ready

            task_ready(self)
            self.message.decide("requeue")
            return False

    return Request
