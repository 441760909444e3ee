"""Finds out what the asyncio tasks of a handler are waiting for.

Before Python 3.14 there is no public API for this, so this module reads the frames and private
attributes of asyncio. Whatever it does not recognize counts as I/O.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
from collections.abc import Callable, Collection, Iterator
from contextvars import Context
from functools import cached_property
from types import FrameType, MethodType
from typing import Any

ASYNC_GENERATOR_CALLS = ("async_generator_asend", "async_generator_athrow")


class Branches:
    """A snapshot. Create it in the handler's event loop.

    :param owner: the handler's own task, unless the handler has started this loop
    :param waits: the futures of the durable waits that are not over
    :param is_member: whether a task with this context belongs to the handler
    :param durable: the timers that a durable sleep already stands for
    """

    def __init__(
        self,
        owner: asyncio.Task[Any] | None,
        waits: Collection[asyncio.Future[Any]],
        is_member: Callable[[Context], bool],
        durable: Collection[asyncio.TimerHandle],
    ) -> None:
        #: Whether the handler awaits one of the waits, or a signal that might follow one.
        self.needs_wait = False
        #: Whether it cannot continue before some I/O has finished.
        self.needs_io = False
        #: Whether any branch, awaited or not, may continue by itself.
        self.is_busy = False
        #: The other timers that race against a wait, with the name of the code that set each.
        self.timers: dict[asyncio.TimerHandle, str] = {}
        #: Whether one of them belongs to an event loop whose timers cannot be inspected.
        self.has_opaque_timer = False
        self._durable = durable
        self._waits, self._is_member = waits, is_member
        self._seen: set[asyncio.Future[Any]] = set()
        self._waiters: dict[asyncio.Future[Any], list[asyncio.Future[Any]]] = {}
        self._awaits_signal = False
        is_here = owner is not None and owner.get_loop() is asyncio.get_running_loop()
        roots = [owner] if owner and is_here else list(filter(_is_main, self._tasks))
        for task in roots or self._tasks:
            self._visit(task, is_awaited=True, is_required=bool(roots))
        if not self.needs_io:
            self._visit_others()
            self.needs_wait |= self._awaits_signal and any(map(self._may_signal, self._tasks))

    def dependents(self) -> list[asyncio.Task[Any]]:
        """The tasks that await one of the waits, directly or not."""
        self._visit_others()
        found = list(self._waits)
        for future in found:
            found += self._waiters.pop(future, ())
        return [one for one in dict.fromkeys(found) if isinstance(one, asyncio.Task)]

    @cached_property
    def _tasks(self) -> list[asyncio.Task[Any]]:
        """Lazy, because it scans the tasks of every handler."""
        return [task for task in asyncio.all_tasks() if self._is_member(_context_of(task))]

    def _visit_others(self) -> None:
        for task in self._tasks:
            self._visit(task, is_awaited=False, is_required=False)

    def _visit(self, root: asyncio.Future[Any], is_awaited: bool, is_required: bool) -> None:
        stack: list[tuple[asyncio.Future[Any], bool, dict[Any, str]]] = [(root, is_required, {})]
        while stack:
            future, is_required, timers = stack.pop()
            if future in self._seen or future.done():
                continue
            self._seen.add(future)
            if future in self._waits:
                self.needs_wait |= is_awaited
                self._add_timers(timers)
                continue
            calls = dict(_calls_of(future))
            frames = list(calls.values())
            own = dict(_timers_of(calls))
            if (frames and _module(frames[-1]) == f"{__package__}.turns") or _is_withheld(frames):
                self._add_timers(timers | own)
            elif children := self._awaited_by(future, frames):
                is_required = is_required and not any(map(_is_race, frames))
                for child in children:
                    self._waiters.setdefault(child, []).append(future)
                    stack.append((child, is_required, timers | own))
            elif is_awaited and not is_required and _is_sleeping(frames):
                self._add_timers(own)
                self.is_busy |= any(timer not in self._durable for timer in own)
            elif not (
                _is_sleeping(frames)
                and any(timer in self._durable for timer in own)
                and not is_required
            ):
                self.is_busy = True
                if not _is_synchronizing(frames):
                    self.needs_io |= is_required
                elif frames[-1].f_code.co_name != "acquire":
                    self._awaits_signal |= is_awaited

    def _add_timers(self, timers: dict[Any, str]) -> None:
        for timer, site in timers.items():
            if not isinstance(timer, asyncio.TimerHandle):
                self.has_opaque_timer = True
            elif timer not in self._durable and not timer.cancelled():
                self.timers[timer] = site

    def _awaited_by(self, future: Any, frames: list[FrameType]) -> list[Any]:
        """The unfinished tasks, groups and waits that `future` is blocked on."""
        if not frames:
            return [one for one in _wrapped_by(future) if not one.done()]
        waiter = future._fut_waiter
        if waiter is None or waiter.done():
            return []
        if waiter in self._waits or isinstance(waiter, asyncio.Task) or _wrapped_by(waiter):
            return [waiter]
        found: Any = ()
        for frame in frames:
            match _module(frame), frame.f_code.co_name:
                case "asyncio.tasks", "_wait":
                    found = frame.f_locals["fs"]
                case "asyncio.tasks", "wait_for":
                    found = [frame.f_locals["fut"]]
                case "asyncio.tasks", "_wait_for_one":
                    queue = frames[-1].f_locals.get("self")
                    found = [task for task in self._tasks if _completes_into(task, queue)]
                case _ if frame.f_code.co_qualname == "TaskGroup.__aexit__":
                    found = getattr(frame.f_locals.get("self"), "_tasks", ())
        return [one for one in found if asyncio.isfuture(one) and not one.done()]

    def _may_signal(self, task: Any) -> bool:
        """Whether any code would run after the task's wait."""
        frames = [frame for _, frame in _calls_of(task)]
        return task._fut_waiter in self._waits and bool(_callbacks(task) or _packages(frames))


def held_by_gather(error: Exception) -> Callable[[], bool]:
    """Returns a test of whether `error` has ended the current task, unseen outside its `gather`."""
    task: Any = asyncio._get_running_loop() and asyncio.current_task()
    callbacks = _callbacks(task)
    if callbacks.keys() != {"_done_callback"}:
        return bool
    outer = _captured(callbacks["_done_callback"], "outer")
    return lambda: outer is not None and not outer.done() and task._exception is error


def is_raced(task: Any) -> bool:
    """Whether an `asyncio.wait` is waiting for the task."""
    return "_on_completion" in _callbacks(task)


def _context_of(task: Any) -> Context:
    # Python 3.11 has no get_context.
    found = [task.get_context()] if hasattr(task, "get_context") else gc.get_referents(task)
    contexts = (one for one in found if isinstance(one, Context))
    return next(contexts, None) or getattr(task, "_context", Context())


def _calls_of(future: Any) -> Iterator[tuple[Any, FrameType]]:
    """A task's coroutines and their frames, outermost first."""
    call = future.get_coro() if hasattr(future, "get_coro") else None
    while frame := getattr(call, "cr_frame", None) or getattr(call, "ag_frame", None):
        yield call, frame
        call = getattr(call, "cr_await", None) or getattr(call, "ag_await", None)
        if type(call).__name__ in ASYNC_GENERATOR_CALLS:
            call = next(filter(inspect.isasyncgen, gc.get_referents(call)), None)


def _callbacks(future: Any) -> dict[str, Any]:
    pairs = getattr(future, "_callbacks", None) or ()
    return {getattr(callback, "__name__", ""): callback for callback, _ in pairs}


def _captured(function: Any, name: str) -> Any:
    cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
    return cells[name].cell_contents if name in cells else None


def _is_main(task: Any) -> bool:
    return "_run_until_complete_cb" in _callbacks(task)


def _wrapped_by(future: Any) -> list[Any]:
    """The arguments of the `gather` or `shield` that returned this future."""
    shield = _callbacks(future).get("_outer_done_callback")
    inner = shield and _captured(shield, "inner")
    return [inner] if inner else getattr(future, "_children", [])


def _completes_into(task: Any, queue: Any) -> bool:
    """Whether the task was passed to the `as_completed` that reads this queue."""
    callbacks = _callbacks(task)
    if method := callbacks.get("_handle_completion"):  # Python 3.13 and later.
        return getattr(method.__self__, "_done", None) is queue
    function = callbacks.get("_on_completion")
    return function is not None and _captured(function, "done") is queue


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _packages(frames: list[FrameType]) -> set[str]:
    return {_module(frame).partition(".")[0] for frame in frames} - {"asyncio", __package__}


def _is_synchronizing(frames: list[FrameType]) -> bool:
    """Whether the application awaits a lock, event or queue. Libraries use them to await I/O."""
    return len(_packages(frames)) <= 1 and any(
        _module(frame) in ("asyncio.locks", "asyncio.queues") for frame in frames
    )


def _is_race(frame: FrameType) -> bool:
    is_wait = frame.f_code is asyncio.wait.__code__
    return is_wait and frame.f_locals["return_when"] == asyncio.FIRST_COMPLETED


def _is_sleeping(frames: list[FrameType]) -> bool:
    return bool(frames) and frames[-1].f_code is asyncio.sleep.__code__


def _is_withheld(frames: list[FrameType]) -> bool:
    return any(_module(frame) == f"{__package__}.call_record" for frame in frames)


def _timers_of(calls: dict[Any, FrameType]) -> Iterator[tuple[Any, str]]:
    """A task's timers. Each is named without a line number, which a deploy would change."""
    caller = ""
    for call, frame in calls.items():
        if _module(frame) in (f"{__package__}.steps", f"{__package__}.family"):
            return
        if _module(frame) == "asyncio.tasks":
            if timer := frame.f_locals.get("timeout_handle") or frame.f_locals.get("h"):
                yield timer, caller or "asyncio"
        else:
            caller = frame.f_code.co_qualname
        # `async with` keeps its manager, or the bound __aexit__, on the coroutine's stack.
        for one in gc.get_referents(call):
            held = one.__self__ if type(one) is MethodType else one
            if type(held) is asyncio.Timeout and (timer := vars(held).get("_timeout_handler")):
                yield timer, caller or "asyncio"
