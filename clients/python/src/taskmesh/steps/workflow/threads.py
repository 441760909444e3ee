"""Attributes the jobs of thread pools, and threads, to the workflow that starts them.

Python copies no context into them and has no hook, so `observe_threads` wraps the methods that
start them. Calls from outside a workflow pass straight through. A pool may be shared, so its
threads belong to nobody.
"""

from __future__ import annotations

import dis
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache, lru_cache, partial, wraps
from itertools import pairwise
from types import CodeType, FrameType
from typing import Any

from ...transport.writer import Writer, writing_as
from ..introspection import code_of, module_of
from ..run import Run, Scope
from .worker_loops import MAX_CACHED_FUNCTIONS, has_loop

POOL_MODULES = ("concurrent.", "multiprocessing.", "asyncio.")
WAITING_CALLS = frozenset(("map", "starmap", "result", "wait", "as_completed", "run_in_executor"))
#: A thread that has signalled its result gets this long to exit.
EXIT_SECONDS = 0.05


@dataclass(frozen=True)
class Starter:
    """The handler or step that has started a job."""

    #: The `CurrentTask`.
    task: Any
    run: Run
    scope: Scope
    writer: Writer
    #: Whether it was handling an error, so that a retry may not start the job again.
    is_reaction: bool
    #: Receives the function of each job, with its arguments.
    on_job: Callable[[Any], None]

    @property
    def has_left_job(self) -> bool:
        """Whether it has finished without the job, and no replay will repeat it."""
        error = self.run.error
        has_failed = error is not None and (self.is_reaction or not self.task.will_retry(error))
        return self.scope.has_returned or has_failed


class Job:
    """A function for another thread. One that may serve other tasks too has no `starter`."""

    def __init__(self, function: Callable[..., Any], starter: Starter, is_owned: bool) -> None:
        self.function, self.starter = function, starter if is_owned else None
        self._strays, self._finished = starter.run.stray_jobs, threading.Event()
        starter.scope.jobs += 1

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        token = current_job.set(self)
        try:
            if self.starter is None:
                return self.function(*args, **kwargs)
            with writing_as(self.starter.writer):
                return self.function(*args, **kwargs)
        finally:
            current_job.reset(token)
            self._finished.set()

    def __reduce__(self) -> tuple[Any, ...]:
        """A pool of interpreters pickles its jobs."""
        return partial, (self.function,)

    def on_independent_task(self, type: str) -> None:
        if self.starter is None:
            self._strays[self._finished] = type


current_job: ContextVar[Job | None] = ContextVar("taskmesh_job", default=None)
#: Whether the current call has its context only from its job.
is_inherited: ContextVar[bool] = ContextVar("taskmesh_is_inherited", default=False)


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
def observe_threads(find_starter: Callable[[], Starter | None]) -> None:
    from multiprocessing.pool import ThreadPool  # Only a workflow pays for the import.

    start = threading.Thread.start

    @wraps(start)
    def observed_start(thread: Any) -> None:
        if (starter := find_starter()) and not isinstance(thread.run, Job):
            frame = sys._getframe(1)
            is_owned = _joins(_application_frame(frame).f_code)
            is_internal = module_of(frame).startswith((*POOL_MODULES, "taskmesh."))
            if not is_internal and (is_owned or not isinstance(thread, threading.Timer)):
                starter.on_job(function_of(thread))
                thread.run = Job(thread.run, starter, is_owned)
        start(thread)

    def observed(submit: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(submit)
        def observed_submit(pool: object, /, *args: Any, **kwargs: Any) -> Any:
            if (
                args
                and callable(args[0])
                and (starter := find_starter())
                and not isinstance(args[0], Job)
            ):
                code, frame = code_of(args[0]), _application_frame(sys._getframe(1))
                is_owned = not (code and has_loop(code)) or _waits_for(pool, frame)
                starter.on_job(partial(args[0], *args[1:], **kwargs))
                args = Job(args[0], starter, is_owned), *args[1:]
            return submit(pool, *args, **kwargs)

        return observed_submit

    threading.Thread.start = observed_start  # type: ignore[method-assign,assignment]
    ThreadPoolExecutor.submit = observed(ThreadPoolExecutor.submit)  # type: ignore[method-assign]
    for name in ("apply_async", "_map_async", "imap", "imap_unordered"):
        setattr(ThreadPool, name, observed(getattr(ThreadPool, name)))


def function_of(thread: threading.Thread) -> Any:
    fields = vars(thread)
    target = fields.get("_target") or type(thread).run
    return partial(target, *fields.get("_args", ()), **fields.get("_kwargs", {}))


def _application_frame(frame: FrameType) -> FrameType:
    """Skips the pool's own code and comprehensions."""
    while frame.f_back and (
        module_of(frame).startswith(POOL_MODULES) or frame.f_code.co_name.endswith("comp>")
    ):
        frame = frame.f_back
    return frame


def _waits_for(pool: object, frame: FrameType) -> bool:
    code = frame.f_code
    is_local = any(frame.f_locals.get(name) is pool for name in code.co_varnames + code.co_cellvars)
    return is_local or any(WAITING_CALLS.intersection(one.co_names) for one in _with_inner(code))


@lru_cache(MAX_CACHED_FUNCTIONS)
def _joins(code: CodeType) -> bool:
    """Whether it calls `join` on a local variable. Code that starts a background thread does not."""
    return any(
        "LOAD_FAST" in source.opname and method.opcode in dis.hasname and method.argval == "join"
        for one in _with_inner(code)
        for source, method in pairwise(dis.get_instructions(one))
    )


def _with_inner(code: CodeType) -> list[CodeType]:
    inner = (one for one in code.co_consts if isinstance(one, CodeType))
    return [code, *(one for one in inner if one.co_name.startswith("<"))]
