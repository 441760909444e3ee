"""The worker's event loop. It shows the engine the callbacks, timers and tasks of each scope.

A turn is the chain of callbacks that one outcome causes. A call within that chain has the same
place in every run. Any other call, such as one that follows I/O, depends on timing.
"""

import asyncio
import sys
import threading
from collections.abc import Callable, Coroutine
from contextvars import Context, copy_context
from typing import Any

from ..transport.forks import PerProcess
from .mode import Mode, Signal
from .scope import Scope, current_branch, current_scope

if sys.platform == "win32":
    DefaultLoop = asyncio.ProactorEventLoop
else:
    DefaultLoop = asyncio.SelectorEventLoop


class WorkerLoop(DefaultLoop):
    #: The scope whose turn has caused the running callback.
    turn: Scope | None = None

    def call_soon(  # type: ignore[override]
        self, callback: Any, *args: Any, context: Context | None = None
    ) -> Any:
        if asyncio._get_running_loop() is not self and self.is_running():
            # A step on the application's own loop has resolved one of the handler's futures.
            return self.call_soon_threadsafe(callback, *args, context=context)
        scope = _scope_of(context)
        if scope is not None and scope.on_activity is not None:
            scope.on_activity(self.turn is not None)
        turn = scope if scope is self.turn else None
        return super().call_soon(self.run_in_turn, turn, callback, args, context=context)

    def run_in_turn(self, turn: Scope | None, callback: Any, args: tuple[Any, ...]) -> None:
        self.turn = turn
        try:
            callback(*args)
        finally:
            self.turn = None

    def call_at(  # type: ignore[override]
        self, when: float, callback: Any, *args: Any, context: Context | None = None
    ) -> Any:
        scope = _scope_of(context)
        if scope is None or scope.is_nested or asyncio.current_task(self) is None:
            return super().call_at(when, callback, *args, context=context)
        timer = Timer(self, scope, callback, args, context or copy_context())
        timer.handle = super().call_at(when, timer.on_due, context=timer.context)
        return timer.handle

    def create_task(self, coro: Any, **options: Any) -> Any:
        scope = _scope_of(options.get("context"))
        if scope is None or scope.is_nested or self.get_task_factory() is not None:
            return super().create_task(coro, **options)
        scope.tasks.add(task := Branch(coro, loop=self, **options))
        return task


class Timer:
    """One of the loop's timers. While a scheduler follows its scope, only that can fire it."""

    handle: asyncio.TimerHandle

    def __init__(
        self, loop: WorkerLoop, scope: Scope, callback: Any, args: tuple[Any, ...], context: Context
    ) -> None:
        self._loop, self._scope, self._callback, self._args = loop, scope, callback, args
        self.context, self.task = context, asyncio.current_task(loop)
        self.is_in_order, self.is_due = loop.turn is scope, False
        self.is_sleep = callback is vars(asyncio.futures)["_set_result_unless_cancelled"]
        is_own = str(getattr(callback, "__module__", "")).startswith("asyncio.")
        #: A library sets timers in some runs only. Those must not take the records of others.
        self.suffix = "" if is_own else f":{getattr(callback, '__name__', 'callback')}"
        scope.timers[self] = None

    def on_due(self) -> None:
        self.is_due = True
        if self._scope.on_activity is None:
            self.fire()
        else:
            self._scope.timers[self] = self  # The loop no longer keeps it alive.
            self._scope.on_activity(False)

    def fire(self, is_recorded: bool = False) -> None:
        """A sleep is not a race, so it keeps the order even without a record."""
        self._scope.timers.pop(self, None)
        if not self.handle.cancelled():
            self.handle.cancel()
            is_in_order = is_recorded or (self.is_sleep and self.is_in_order)
            turn = self._scope if is_in_order else None
            call = self._loop.run_in_turn, turn, self._callback, self._args
            self._loop.call_soon(*call, context=self.context)


class Branch(asyncio.Task[Any]):
    """A task of the handler, which knows the tasks that wait for it."""

    def __init__(self, coro: Any, **options: Any) -> None:
        self.waiters: dict[Any, object] = {}
        super().__init__(coro, **options)

    def add_done_callback(self, fn: Any, /, *, context: Context | None = None) -> None:
        self.waiters[fn] = current_branch()
        super().add_done_callback(fn, context=context or copy_context())

    def remove_done_callback(self, fn: Any, /) -> int:
        self.waiters.pop(fn, None)
        return super().remove_done_callback(fn)


def _scope_of(context: Context | None) -> Scope | None:
    return current_scope.get() if context is None else context.get(current_scope)


def running_loop() -> WorkerLoop | None:
    loop = asyncio._get_running_loop()
    return loop if isinstance(loop, WorkerLoop) else None


def begin_turn(scope: Scope | None) -> None:
    """The rest of the running callback belongs to the scope's turn."""
    if loop := running_loop():
        loop.turn = scope


def is_in_order(scope: Scope) -> bool:
    """Elsewhere than on this loop, only the scope's own thread or task is known to be in order."""
    loop = running_loop()
    return loop.turn is scope if loop else current_branch() is scope.owner


def new_event_loop() -> asyncio.AbstractEventLoop:
    """The loop of `taskmesh worker`, for `asyncio.Runner(loop_factory=...)`."""
    return WorkerLoop()


def run_in_new_loop[T](work: Coroutine[Any, Any, T]) -> T:
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        return runner.run(work)


def _start_helper_loop() -> WorkerLoop:
    loop = WorkerLoop()
    threading.Thread(target=loop.run_forever, name="taskmesh-workflows", daemon=True).start()
    return loop


_helper_loop = PerProcess(_start_helper_loop)


async def run_in_helper_loop[T](function: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """For a caller on another kind of loop. A cancellation waits until the function has unwound."""
    loop, tasks, done = _helper_loop.get(), list[asyncio.Task[T]](), Signal(Mode.ASYNC)

    def start() -> None:
        tasks.append(loop.create_task(function()))
        tasks[0].add_done_callback(lambda _: done.set())

    loop.call_soon_threadsafe(start)
    finished = asyncio.create_task(done.wait())
    while not finished.done():
        try:
            await asyncio.shield(finished)
        except asyncio.CancelledError:
            loop.call_soon_threadsafe(lambda: tasks[0].cancel())
    return tasks[0].result()
