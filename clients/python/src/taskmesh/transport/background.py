"""An event loop in a dedicated thread, which does all communication with the mesh.

Callers with and without asyncio share one implementation, and a handler that blocks the
application's loop does not delay the lease.
"""

import asyncio
import logging
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from contextvars import Context, copy_context
from functools import partial
from typing import Any
from weakref import WeakSet

from .clocks import monotonic
from .green_threads import (
    forward_logs,
    is_green,
    post_to_caller,
    start_native_thread,
    uses_eventlet,
    uses_gevent,
    wait_for,
)
from .parking import park_at_exit

#: A call needs several iterations of the loop, so a burst of new ones must not make them long.
CALLS_PER_ITERATION = 100

_loops: WeakSet[asyncio.AbstractEventLoop] = WeakSet()

# At the debug level, hpack logs the headers of each call, which include the token.
for _name in ("hpack.hpack", "hpack.table"):
    logging.getLogger(_name).addFilter(lambda _: asyncio._get_running_loop() not in _loops)


def _new_loop() -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    # Otherwise no timeout would expire under freezegun. uvloop has a clock of its own.
    if isinstance(loop, asyncio.BaseEventLoop):
        vars(loop)["time"] = monotonic
    return loop


class BackgroundLoop:
    def __init__(self) -> None:
        created: Future[asyncio.AbstractEventLoop] = Future()
        self._on_closed: Callable[[], object] = lambda: None
        post = post_to_caller()

        def serve() -> None:
            if uses_eventlet():
                forward_logs(post)
            # A green selector belongs to the thread that creates it.
            try:
                loop = _new_loop()
            except Exception as error:
                post(created.set_exception, error)
                return
            post(created.set_result, loop)
            loop.run_forever()
            loop.close()
            self._on_closed()

        if uses_gevent():
            from gevent import get_hub

            # The first hub imports modules, and waiting for a patched import lock needs a hub.
            # Two threads that created theirs together could deadlock.
            get_hub()
        if is_green():
            # In a greenlet, the loop would appear to be running in every other greenlet too.
            start_native_thread(serve)
        else:
            threading.Thread(target=serve, name="taskmesh", daemon=True).start()
        self.loop = wait_for(created)
        self._arrivals = Mailbox(self.loop, CALLS_PER_ITERATION)
        _loops.add(self.loop)
        if is_green():
            park_at_exit(self.loop)

    def close(self, release: Callable[[], object]) -> None:
        """Cancels all work, calls `release` in the loop and stops the thread."""

        async def finish() -> None:
            arrived = asyncio.Event()
            self._arrivals.post(asyncio.Event.set, arrived)
            await arrived.wait()
            while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)
            release()

        self.run(finish())
        self._close_loop()

    def _close_loop(self) -> None:
        closed: Future[None] = Future()
        self._on_closed = partial(post_to_caller(), closed.set_result, None)
        self.loop.call_soon_threadsafe(self.loop.stop)
        wait_for(closed)

    def start[T](self, work: Coroutine[Any, Any, T]) -> Future[T]:
        self._begin_call()
        if uses_eventlet():
            return start_from_thread(self.loop, work, self.loop.call_soon_threadsafe)
        return asyncio.run_coroutine_threadsafe(work, self.loop)

    def _begin_call(self) -> None:
        """Makes sure that the loop is running."""

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Blocks until the work is done. Ctrl+C cancels it."""
        if not is_green():
            self._begin_call()
            return run_from_thread(self.loop, work)
        future = self.start(work)
        try:
            return wait_for(future)
        finally:
            future.cancel()

    async def arun[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Awaits the work from any other loop. Cancelling the call cancels the work."""
        self._begin_call()
        return await asyncio.wrap_future(start_from_thread(self.loop, work, self._arrivals.post))


class OnDemandLoop(BackgroundLoop):
    """Has a thread only while a call is in flight, or after `start`.

    uWSGI forks without resetting the interpreter, so a worker would wait forever for a thread that
    it did not inherit: for the GIL, or for the resolver's thread when it exits.
    """

    def __init__(self) -> None:
        self.loop = _new_loop()
        self._arrivals = Mailbox(self.loop, CALLS_PER_ITERATION)
        _loops.add(self.loop)
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._calls = 0

    def _begin_call(self) -> None:
        with self._lock:
            self._calls += 1
            if self._thread is None:
                self._executor = ThreadPoolExecutor()
                self.loop.set_default_executor(self._executor)
                thread = threading.Thread(
                    target=self.loop.run_forever, name="taskmesh", daemon=True
                )
                thread.start()
                self._thread = thread

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        try:
            return super().run(work)
        finally:
            self._finish_call()

    async def arun[T](self, work: Coroutine[Any, Any, T]) -> T:
        try:
            return await super().arun(work)
        finally:
            self._finish_call()

    def _finish_call(self) -> None:
        with self._lock:
            self._calls -= 1
            # Without a master, the process that loaded the application becomes a worker.
            if self._calls == 0 and is_uwsgi_parent():
                self._stop_thread()

    def _stop_thread(self) -> None:
        if self._thread is not None:
            self.loop.call_soon_threadsafe(self.loop.stop)
            self._thread.join()
            self._executor.shutdown()
            self._thread = None

    def _close_loop(self) -> None:
        with self._lock:
            self._stop_thread()
            self.loop.close()


def run_from_thread[T](loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T]) -> T:
    """Like `run_coroutine_threadsafe(...).result()`, without the cost of two chained futures."""
    task: asyncio.Task[T] | None = None
    running = threading.Lock()
    running.acquire()

    def start() -> None:
        nonlocal task
        task = loop.create_task(work)
        task.add_done_callback(lambda _: running.release())

    try:
        loop.call_soon_threadsafe(start)
        running.acquire()
    except BaseException:
        if not loop.is_closed():
            loop.call_soon_threadsafe(lambda: task and task.cancel())
        raise
    assert task is not None
    if task.cancelled():
        raise CancelledError
    return task.result()


def start_from_thread[T](
    loop: asyncio.AbstractEventLoop,
    work: Coroutine[Any, Any, T],
    post_to_loop: Callable[[Callable[[Any], object], Any], object],
) -> Future[T]:
    """Like `run_coroutine_threadsafe`. Under eventlet, only the caller's hub touches the future."""
    future: Future[T] = Future()
    task: asyncio.Task[T] | None = None
    post = post_to_caller()

    def start(context: Context) -> None:
        nonlocal task
        task = loop.create_task(work, context=context)
        task.add_done_callback(partial(post, settle))

    def settle(finished: asyncio.Task[T]) -> None:
        if finished.cancelled():
            future.cancel()
        error = None if finished.cancelled() else finished.exception()
        if not future.set_running_or_notify_cancel():
            return
        if error is None:
            future.set_result(finished.result())
        else:
            future.set_exception(error)

    def cancel(_: object) -> None:
        if future.cancelled() and not loop.is_closed():
            post_to_loop(lambda _: task and task.cancel(), None)

    future.add_done_callback(cancel)
    post_to_loop(start, copy_context())
    return future


def create_loop() -> BackgroundLoop:
    # With a green selector, a loop cannot move to another thread.
    return OnDemandLoop() if is_uwsgi_parent() and not is_green() else BackgroundLoop()


def is_uwsgi_parent() -> bool:
    worker_id = getattr(sys.modules.get("uwsgi"), "worker_id", None)
    return worker_id is not None and worker_id() == 0


class Mailbox:
    """Like `call_soon_threadsafe`, but wakes the loop once for a burst of calls.

    Each wakeup is a system call, during which the caller loses the GIL. Callbacks run in a copy of
    the creator's context, so that one task's context never reaches the next task.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, max_per_iteration: int = sys.maxsize
    ) -> None:
        self._loop, self._context = loop, copy_context()
        self._max_per_iteration = max_per_iteration
        self._calls: deque[tuple[Callable[[Any], object], Any]] = deque()
        self._is_scheduled = False

    def post[T](self, callback: Callable[[T], object], argument: T) -> None:
        self._calls.append((callback, argument))
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon_threadsafe(self._deliver, context=self._context)

    def _deliver(self) -> None:
        # Cleared first, so that a concurrent call is either counted below or schedules a delivery.
        self._is_scheduled = False
        for _ in range(min(len(self._calls), self._max_per_iteration)):
            callback, argument = self._calls.popleft()
            self._loop.call_soon(callback, argument)
        if self._calls:
            self._schedule()
