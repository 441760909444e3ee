"""Tries to prove that a handler's asyncio tasks await only steps, waits and timers.

Before Python 3.14 there is no public API for this, so this module reads the frames and private
attributes of asyncio. Whatever it does not recognize counts as I/O, which costs only time.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import threading
import traceback
from collections.abc import Collection, Iterator
from inspect import isasyncgen, iscoroutine
from types import FrameType
from typing import Any

from .introspection import callbacks_of, module_of
from .replay.branches import Branch, Branches

#: The attribute that holds what a coroutine, async generator or generator awaits, by prefix.
AWAITED_ATTRIBUTES = {"cr": "await", "ag": "await", "gi": "yieldfrom"}
PROXY_TYPES = ("async_generator_asend", "async_generator_athrow", "coroutine_wrapper")


class Idleness:
    """A snapshot of what the handler awaits. Create it in the handler's event loop.

    :param waits: futures that only the SDK resolves
    """

    def __init__(self, branches: Branches, waits: Collection[asyncio.Future[Any]]) -> None:
        #: Whether only one of the waits or a timer can make the handler continue.
        self.is_proven = all(
            timer.cancelled() or not timer._scheduled  # type: ignore[attr-defined]
            for timer in branches.foreign_timers
        )
        #: Whether the handler appears unable to continue before some I/O has finished.
        self.needs_io = False
        self._tasks, self._waits = branches.tasks, waits
        self._seen: set[asyncio.Future[Any]] = set()
        self._waiters: dict[asyncio.Future[Any], list[asyncio.Future[Any]]] = {}
        self._awaits_signal = False
        for task, branch in self._tasks.items():
            if task is branch.task is branches.root.task or _is_main(task):
                self._visit(task, is_required=True)
        #: The tasks that the handler awaits, directly or not.
        self.awaited = set(self._seen)
        self.needs_io |= bool(self._seen) and not self._awaits_signal
        for task in self._tasks:
            self._visit(task, is_required=False)
        self.needs_io &= not self.is_proven

    def dependents(self) -> list[asyncio.Task[Any]]:
        """The tasks that await one of the waits, directly or not."""
        found = list(self._waits)
        for future in found:
            found += self._waiters.pop(future, ())
        return [one for one in dict.fromkeys(found) if isinstance(one, asyncio.Task)]

    def _visit(self, root: asyncio.Future[Any], is_required: bool) -> None:
        stack = [(root, is_required)]
        while stack:
            future, is_required = stack.pop()
            if future in self._seen or future.done():
                continue
            self._seen.add(future)
            if future in self._waits:
                self._awaits_signal = True
                continue
            frames = list(frames_of(future)) if future in self._tasks else []
            if children := _awaited_by(future, frames, self._tasks, self._waits):
                is_required = is_required and not any(map(_is_race, frames))
                for child in children:
                    self._waiters.setdefault(child, []).append(future)
                    stack.append((child, is_required))
            elif _is_sleeping(future, frames):
                self._awaits_signal = True
            else:
                self.is_proven = False
                if _is_synchronizing(frames):
                    self._awaits_signal = True
                else:
                    self.needs_io |= is_required


def awaited_from(branch: Branch, waits: Collection[Any] = ()) -> Iterator[tuple[Any, bool]]:
    """Yields what the branch awaits, directly or not, and whether that is I/O or a timer."""
    tasks, seen = branch.branches.tasks, set()
    stack: list[Any] = [branch.task] if branch.task else list(filter(_is_main, tasks))
    while stack:
        if (future := stack.pop()) not in seen and future not in waits and not future.done():
            seen.add(future)
            frames = list(frames_of(future)) if future in tasks else []
            stack += (children := _awaited_by(future, frames, tasks, waits))
            yield future, not children and not _is_synchronizing(frames)


def is_busy(branch: Branch, waits: Collection[Any]) -> bool:
    return any(is_io for _, is_io in awaited_from(branch, waits))


def awaits_lock(task: object) -> bool:
    """Whether the task, or one that it awaits, is acquiring a lock or semaphore, also in a step."""
    stack: list[Any] = [task] if isinstance(task, asyncio.Task) else []
    seen = set()
    while stack:
        if (future := stack.pop()) not in seen:
            seen.add(future)
            frames = list(frames_of(future)) if isinstance(future, asyncio.Task) else []
            if any(frame.f_code.co_name == "acquire" for frame in frames):
                return True
            stack += _awaited_by(future, frames, (), ())
    return False


def is_blocked(thread: threading.Thread | None) -> bool:
    """Whether the thread waits for other threads, without a timeout or a race."""
    top = sys._current_frames().get((thread and thread.ident) or 0)
    if top is None or module_of(top) != "threading":
        return False
    return top.f_locals.get("timeout", 0) in (None, -1) and not any(
        frame.f_code.co_qualname == "Thread.start"
        or module_of(frame) == "taskmesh.transport.background"
        or (module_of(frame) == "concurrent.futures._base" and _returns_first(frame))
        for frame, _ in traceback.walk_stack(top)
    )


def _awaited_by(
    future: Any, frames: list[FrameType], tasks: Collection[Any], waits: Collection[Any]
) -> list[Any]:
    """The unfinished tasks, groups and waits that `future` is blocked on."""
    if not frames:
        return [one for one in _wrapped_by(future) if not one.done()]
    waiter = getattr(future, "_fut_waiter", None)
    if waiter is None or waiter.done():
        return []
    if waiter in waits or isinstance(waiter, asyncio.Task) or _wrapped_by(waiter):
        return [waiter]
    found: Any = ()
    for frame in frames[-2:]:
        match module_of(frame), frame.f_code.co_name:
            case "asyncio.tasks", "_wait":
                found = frame.f_locals.get("fs", ())
            case "asyncio.tasks", "wait_for":
                found = [frame.f_locals.get("fut")]
            case "asyncio.tasks", "_wait_for_one":
                queue = frames[-1].f_locals.get("self")
                found = [task for task in tasks if _completes_into(task, queue)]
            case "asyncio.taskgroups", "__aexit__" | "_aexit":
                found = getattr(frame.f_locals.get("self"), "_tasks", ())
    return [one for one in found if asyncio.isfuture(one) and not one.done()]


def frames_of(task: Any) -> Iterator[FrameType]:
    """Outermost first."""
    call = task.get_coro()
    while kind := next(
        (kind for kind in AWAITED_ATTRIBUTES if getattr(call, f"{kind}_frame", None)), None
    ):
        yield getattr(call, f"{kind}_frame")
        # An executing coroutine awaits nothing, and reading the attribute can crash CPython 3.11.
        if kind != "ag" and getattr(call, f"{kind}_running", False):
            return
        call = getattr(call, f"{kind}_{AWAITED_ATTRIBUTES[kind]}")
        if type(call).__name__ in PROXY_TYPES:
            found = gc.get_referents(call)
            call = next((one for one in found if isasyncgen(one) or iscoroutine(one)), None)


def _captured(function: Any, name: str) -> Any:
    cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
    return cells[name].cell_contents if name in cells else None


def _is_main(task: Any) -> bool:
    return "_run_until_complete_cb" in callbacks_of(task)


def _wrapped_by(future: Any) -> list[Any]:
    """The arguments of the `gather` or `shield` that returned this future."""
    shield = callbacks_of(future).get("_outer_done_callback")
    inner = shield and _captured(shield, "inner")
    return [inner] if inner else getattr(future, "_children", [])


def _completes_into(task: Any, queue: Any) -> bool:
    """Whether the task was passed to the `as_completed` that reads this queue."""
    callbacks = callbacks_of(task)
    if method := callbacks.get("_handle_completion"):  # Python 3.13 and later.
        return getattr(method.__self__, "_done", None) is queue
    function = callbacks.get("_on_completion")
    return function is not None and _captured(function, "done") is queue


def _is_synchronizing(frames: list[FrameType]) -> bool:
    """Whether the application awaits a lock, event or queue. Libraries use them to await I/O."""
    modules = set(map(module_of, frames))
    packages = {module.partition(".")[0] for module in modules} - {
        "asyncio",
        "contextlib",
        "taskmesh",
    }
    return len(packages) <= 1 and not modules.isdisjoint(("asyncio.locks", "asyncio.queues"))


def _is_race(frame: FrameType) -> bool:
    return frame.f_code is asyncio.wait.__code__ and _returns_first(frame)


def _returns_first(frame: FrameType) -> bool:
    return frame.f_locals.get("return_when") == asyncio.FIRST_COMPLETED


def _is_sleeping(task: Any, frames: list[FrameType]) -> bool:
    is_in_sleep = bool(frames) and frames[-1].f_code is asyncio.sleep.__code__
    waiter = getattr(task, "_fut_waiter", None)
    return is_in_sleep and waiter is not None and not waiter.done()
