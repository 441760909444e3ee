"""Extends a task's time limits by the time that its writes wait for a full Redis.

Returning the task to its queue instead would run an acknowledged task twice.
"""

import functools
import mmap
import os
import sys
import time
from typing import Any, ClassVar

from ..transport.writer import RETRY_SECONDS, Writer

#: Linux's highest process ID. Only the pages in use take memory.
PROCESS_SLOTS = 2**22
#: How long a try can take on a busy mesh.
TRY_SECONDS = 4.0


class TaskWriter(Writer):
    """The attempt of a Celery task. The tasks of a process share their waiting time, because they
    also wait for each other's connections."""

    #: By the monotonic clock.
    _counted_until: ClassVar[float] = 0.0

    def take_process(self) -> None:
        """Call it in a prefork child when the task starts."""
        TaskWriter._counted_until = 0.0
        _waits_by_process()[os.getpid() % PROCESS_SLOTS] = 0

    def on_wait(self) -> None:
        super().on_wait()
        now = time.monotonic()
        # Counted in advance, for the pause and the next try.
        since, until = max(now, TaskWriter._counted_until), now + RETRY_SECONDS + TRY_SECONDS
        TaskWriter._counted_until = until
        _waits_by_process()[os.getpid() % PROCESS_SLOTS] += until - since


def _waited_seconds(pid: int) -> float:
    return float(_waits_by_process()[pid % PROCESS_SLOTS])


@functools.cache
def _waits_by_process() -> Any:
    """The parent enforces the limits of its prefork children, so they share this memory."""
    return memoryview(mmap.mmap(-1, 8 * PROCESS_SLOTS)).cast("d")


def install() -> None:
    """Call it before the pool starts."""
    from celery.concurrency.asynpool import AsynPool

    _waits_by_process()
    for name in ("_on_soft_timeout", "_on_hard_timeout"):
        # A version without these private methods keeps its time limits.
        if hasattr(AsynPool, name):
            setattr(AsynPool, name, _postponing(getattr(AsynPool, name)))
    if "gevent" in sys.modules:
        _extend_gevent()


def _postponing(expire: Any) -> Any:
    from kombu.asynchronous import get_event_loop

    def on_timeout(pool: Any, job: int, *args: Any) -> None:
        result = pool._cache.get(job)
        pid = getattr(result, "_worker_pid", None)
        waited = _waited_seconds(pid) if pid else 0
        if (seconds := waited - getattr(result, "taskmesh_extension", 0)) > 0:
            result.taskmesh_extension = waited
            hub = get_event_loop()
            pool._tref_for_id[job] = hub.call_later(seconds, on_timeout, pool, job, *args)
        else:
            expire(pool, job, *args)

    return on_timeout


def _extend_gevent() -> None:
    import gevent
    from celery.concurrency import gevent as pool

    class Timeout(gevent.Timeout):
        timer: Any

        def start(self) -> None:
            ahead = max(0, TaskWriter._counted_until - time.monotonic())
            self._waited = _waited_seconds(os.getpid()) - ahead
            super().start()

        def _on_expiration(self, greenlet: Any, error: Any) -> None:
            if (seconds := _waited_seconds(os.getpid()) - self._waited) > 0:
                self.close()
                self.timer = gevent.get_hub().loop.timer(seconds)
                self._waited += seconds
                self.timer.start(self._on_expiration, greenlet, error)
            else:
                greenlet.throw(error)

    original = pool.apply_timeout

    def apply_timeout(*args: Any, timeout: float, timeout_callback: Any, **kwargs: Any) -> Any:
        """Celery still catches the timeout, but starts none of its own."""

        def report(soft: bool, _: None) -> Any:
            limit.cancel()
            return timeout_callback(soft, timeout)

        with Timeout(timeout) as limit:
            return original(*args, timeout=None, timeout_callback=report, **kwargs)

    pool.apply_timeout = apply_timeout
