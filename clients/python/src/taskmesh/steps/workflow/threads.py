"""Observes the threads and pool jobs that a workflow starts. They do not inherit its context.

Python has no hook for this, so `observe_threads` wraps the methods that start them. Calls from
outside a workflow pass straight through.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from functools import cache, partial, wraps
from types import MethodType
from typing import Any

from ...transport.connection import Connection
from ..introspection import module_of
from ..run import Run

#: A pool may be shared, so its threads belong to no workflow.
POOL_MODULES = ("concurrent.", "multiprocessing.", "asyncio.", "taskmesh.")
#: A thread that has signalled its result gets this long to exit.
EXIT_SECONDS = 0.05


class Job:
    """A function for another thread. It may outlive the run, so it keeps no reference to it."""

    def __init__(self, function: Callable[..., Any], run: Run) -> None:
        self.function, self._seeds = function, run.connection.seeds
        self._strays, self._finished = run.stray_jobs, threading.Event()

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        token = current_job.set(self)
        try:
            return self.function(*args, **kwargs)
        finally:
            current_job.reset(token)
            self._finished.set()

    def __reduce__(self) -> tuple[Any, ...]:
        """A pool of interpreters pickles its jobs."""
        return partial, (self.function,)

    def on_independent_task(self, connection: Connection, type: str) -> None:
        if not connection.seeds.isdisjoint(self._seeds):
            self._strays[self._finished] = type


current_job: ContextVar[Job | None] = ContextVar("taskmesh_job", default=None)


def require_no_strays(run: Run) -> None:
    """Precedes a wait that has no children. A thread that has exited was not a background one."""
    for finished, type in run.stray_jobs.copy().items():
        run.stray_jobs.pop(finished, None)
        if finished.wait(EXIT_SECONDS):
            run.diverge(
                f"a thread has submitted {type!r} as an independent task, which wait_for_children "
                "would miss. Start the thread with contextvars.copy_context().run, "
                "or pass child=False"
            )


@cache
def observe_threads(on_job: Callable[[Any], Run | None]) -> None:
    """:param on_job: receives the function, and returns the run if the caller is a workflow"""
    from multiprocessing.pool import ThreadPool  # Only a workflow pays for the import.

    start = threading.Thread.start

    @wraps(start)
    def observed_start(thread: Any) -> None:
        is_pooled = module_of(sys._getframe(1)).startswith(POOL_MODULES)
        is_ignored = is_pooled or isinstance(thread, threading.Timer)
        if not is_ignored and (run := on_job(function_of(thread))):
            # Other wrappers of `start` may unbind `run`, so it must stay a method.
            original = thread.run
            thread.run = MethodType(Job(lambda _: original(), run), thread)
        start(thread)

    def observed(submit: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(submit)
        def observed_submit(pool: object, /, *args: Any, **kwargs: Any) -> Any:
            is_new = args and callable(args[0]) and not isinstance(args[0], Job)
            if is_new and (run := on_job(partial(args[0], *args[1:], **kwargs))):
                args = Job(args[0], run), *args[1:]
            return submit(pool, *args, **kwargs)

        return observed_submit

    threading.Thread.start = observed_start  # type: ignore[method-assign,assignment]
    ThreadPoolExecutor.submit = observed(ThreadPoolExecutor.submit)  # type: ignore[method-assign]
    for name in ("apply_async", "_map_async", "imap", "imap_unordered"):
        setattr(ThreadPool, name, observed(getattr(ThreadPool, name)))


def function_of(thread: threading.Thread) -> Any:
    """A subclass may use these attributes for something else."""
    match vars(thread):
        case {"_target": target, "_args": [*args], "_kwargs": dict(kwargs)}:
            return partial(target if callable(target) else type(thread).run, *args, **kwargs)
    return partial(type(thread).run)
