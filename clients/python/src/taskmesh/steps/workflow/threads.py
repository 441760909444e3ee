"""Observes the threads and pool jobs that a workflow starts. They do not inherit its context.

Python has no hook for this, so `observe_threads` wraps the methods that start them. Calls from
outside a workflow pass straight through.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial, wraps
from typing import Any

from ..introspection import module_of

#: A pool may be shared, so its threads belong to no workflow.
POOL_MODULES = ("concurrent.", "multiprocessing.", "asyncio.", "taskmesh.")


@cache
def observe_threads(on_job: Callable[[Any], object]) -> None:
    """:param on_job: receives the function, in the context of the code that starts it"""
    from multiprocessing.pool import ThreadPool  # Only a workflow pays for the import.

    start = threading.Thread.start

    @wraps(start)
    def observed_start(thread: Any) -> None:
        is_pooled = module_of(sys._getframe(1)).startswith(POOL_MODULES)
        if not (is_pooled or isinstance(thread, threading.Timer)):
            on_job(function_of(thread))
        start(thread)

    def observed(submit: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(submit)
        def observed_submit(pool: object, /, *args: Any, **kwargs: Any) -> Any:
            if args and callable(args[0]):
                on_job(partial(args[0], *args[1:], **kwargs))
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
