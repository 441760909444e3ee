"""Tracks the asyncio tasks and timers that a handler starts outside its steps.

Each gets a key that is the same in every run, so that a replay can repeat the order in which
timers fired and tasks finished. asyncio has no hook for timers, so `observe` wraps the methods of
the handler's loop. Calls from any other context pass straight through.
"""

from __future__ import annotations

import asyncio
import dataclasses
import hashlib
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar, copy_context
from itertools import islice
from types import FrameType
from typing import Any, Protocol
from uuid import UUID

#: With more open tasks and timers than this, races among them alone are not recorded.
MAX_UNLISTED = 1_000
MAX_NAME_PARTS = 20
#: How many nested timeouts count their calls.
MAX_TIMEOUTS = 20

_branch: ContextVar[Branch | None] = ContextVar("taskmesh_branch", default=None)


class Sequencer(Protocol):
    """Decides when the handler learns that a timer is due or a task has finished."""

    def timer_set(self, timer: Timer) -> None: ...
    def timer_due(self, timer: Timer) -> None: ...
    async def task_finished(self, branch: Branch) -> None: ...
    def release(self) -> None: ...


class Branch:
    """The handler itself, or one of its asyncio tasks."""

    def __init__(self, branches: Branches, parent: Branch | None = None, key: str = "") -> None:
        self.branches, self.parent, self.key = branches, parent, key
        self.task: asyncio.Task[Any] | None = None
        #: The open calls of this branch and its descendants.
        self.open_calls = 0
        #: Whether one of them was cancelled since this branch's last call.
        self.has_cancelled = False
        #: Whether its task has raised an exception.
        self.has_failed = False
        #: Whether an ancestor had an open or cancelled call when it started this branch.
        self.follows_race: bool = parent is not None and parent.has_raced
        #: Its pending timers other than sleeps, and those of its ancestors when they started it.
        self.timeouts: dict[str, Timer] = {} if parent is None else parent.timeouts.copy()
        self._counts: dict[str, int] = {}

    @property
    def has_raced(self) -> bool:
        """Whether the branch continues without the outcome of a call that it has started."""
        return self.open_calls > 0 or self.has_cancelled or self.follows_race

    def lineage(self) -> Iterator[Branch]:
        """This branch and its ancestors."""
        branch: Branch | None = self
        while branch is not None:
            yield branch
            branch = branch.parent

    def next_key(self, name: str) -> str:
        """Counts by name, so that the tasks and timers of libraries do not shift other keys."""
        count = self._counts[name] = self._counts.get(name, 0) + 1
        return digest(f"{self.key} {name} {count}")


class Timer(asyncio.TimerHandle):
    def __init__(
        self,
        branch: Branch,
        when: float,
        callback: Callable[..., object],
        args: tuple[Any, ...],
        loop: asyncio.AbstractEventLoop,
        context: Context,
    ) -> None:
        super().__init__(when, callback, args, loop, context)
        self.branch, self.loop = branch, loop
        #: The code that set the timer. The key omits the line, which a deploy would change.
        self.frame = _caller()
        self.line = self.frame.f_lineno
        self.key = branch.next_key(f"timer {self.frame.f_code.co_qualname}")
        self.is_sleep = getattr(callback, "__name__", "") == "_set_result_unless_cancelled"
        self.native: asyncio.Handle | None = None
        self.is_finished = self.is_due = False
        #: The number of calls that were made under this timeout.
        self.calls = 0
        if not self.is_sleep and len(branch.timeouts) < MAX_TIMEOUTS:
            branch.timeouts[self.key] = self

    def cancel(self) -> None:
        unlisted = self.branch.branches.unlisted
        # A timeout that lost to I/O must lose in a replay too, so the next marker lists it.
        if self.is_sleep or len(unlisted) > MAX_UNLISTED:
            unlisted.pop(self.key, None)
        self.branch.branches.has_cancelled_timeout |= self.key in unlisted
        self._finish()
        asyncio.Handle.cancel(self)

    def fire(self) -> None:
        if not self.is_finished:
            self.branch.branches.unlisted.pop(self.key, None)
            self._finish()
            self._run()

    def shorten(self, seconds: float) -> None:
        """Makes the timer due within this many seconds."""
        if (when := self.loop.time() + seconds) < self.when() and self.native is not None:
            self.native.cancel()
            self._when = when
            with branch_scope(None):
                self.native = self.loop.call_at(when, self.become_due)

    def become_due(self) -> None:
        self.is_due = True
        if (sequencer := self.branch.branches.sequencer_for(self)) is None:
            self.fire()
        else:
            sequencer.timer_due(self)

    def _finish(self) -> None:
        self.is_finished = True
        self.branch.timeouts.pop(self.key, None)
        self.branch.branches.timers.pop(self.key, None)
        if self.native is not None:
            self.native.cancel()


class Branches:
    """The unfinished tasks and timers of one run."""

    def __init__(self) -> None:
        self.root = Branch(self)
        self.tasks: dict[asyncio.Task[Any], Branch] = {}
        self.timers: dict[str, Timer] = {}
        #: The keys of the tasks, timers and open calls that the call record does not list yet.
        self.unlisted: dict[str, None] = {}
        #: Whether `unlisted` includes a cancelled timeout.
        self.has_cancelled_timeout = False
        self.sequencer: Sequencer | None = None
        #: Sets `sequencer`, if the record is available.
        self.start_sequencer: Callable[[], object] = bool
        #: Timers that the handler's own loop had before it was observed.
        self.foreign_timers: list[asyncio.TimerHandle] = []
        self.is_closed = False

    def may_decide_race(self, timer: Timer | None) -> bool:
        """Whether this timer's firing, or with None a task's completion, may decide a race."""
        if timer is None:
            return len(self.tasks) > 2 or bool(self.timers)
        return not timer.is_sleep or len(self.tasks) > 1 or len(self.timers) > 1

    def sequencer_for(self, timer: Timer | None) -> Sequencer | None:
        if self.sequencer is None and not self.is_closed and self.may_decide_race(timer):
            self.start_sequencer()
        return self.sequencer

    def enter(self) -> None:
        """Attributes the caller's tasks and timers to the handler, until `leave`."""
        self._token = _branch.set(self.root)

    def leave(self) -> None:
        _branch.reset(self._token)

    def current(self) -> Branch:
        """A thread that lacks the handler's context counts as the handler itself."""
        branch = _branch.get()
        return branch if branch is not None and branch.branches is self else self.root

    def adopt_running_loop(self) -> None:
        """Observes a loop that the handler has started itself, as with `asyncio.run`."""
        loop = asyncio.get_running_loop()
        if observe(loop):
            self.foreign_timers += getattr(loop, "_scheduled", ())
            for task in asyncio.all_tasks():
                self.add(task, self.root)

    def add(self, task: asyncio.Task[Any], branch: Branch) -> None:
        def remove(_: object) -> None:
            del self.tasks[task]
            if not task.cancelled() or len(self.unlisted) > MAX_UNLISTED:
                self.unlisted.pop(branch.key, None)

        self.tasks[task] = branch
        task.add_done_callback(remove)

    def close(self) -> None:
        """Tasks that outlive the run, such as those of a connection pool, are left alone."""
        if self.sequencer is not None:
            self.sequencer.release()
        self.is_closed, self.sequencer, self.start_sequencer = True, None, bool
        for timer in list(self.timers.values()):
            if timer.is_due:
                with suppress(RuntimeError):  # The handler has closed its own loop.
                    timer.loop.call_soon_threadsafe(timer.fire)


@contextmanager
def branch_scope(branch: Branch | None) -> Iterator[None]:
    """Attributes new tasks and timers to the branch. With None, they are not observed."""
    token = _branch.set(branch)
    try:
        yield
    finally:
        _branch.reset(token)


def observe(loop: Any) -> bool:
    """Returns False if the loop is already observed."""
    if "_is_observed_by_taskmesh" in vars(loop):
        return False
    loop._is_observed_by_taskmesh = True
    call_at, call_later, create_task = loop.call_at, loop.call_later, loop.create_task

    def observed_call_at(when: float, callback: Any, *args: Any, context: Any = None) -> Any:
        if (branch := _observed_branch(context)) is None:
            return call_at(when, callback, *args, context=context)
        timer = Timer(branch, when, callback, args, loop, context or copy_context())
        branches = branch.branches
        with branch_scope(None):
            timer.native = call_at(when, timer.become_due)
        branches.timers[timer.key], branches.unlisted[timer.key] = timer, None
        if branches.sequencer is not None:
            branches.sequencer.timer_set(timer)
        return timer

    def observed_call_later(delay: float, callback: Any, *args: Any, context: Any = None) -> Any:
        if _observed_branch(context) is None:
            return call_later(delay, callback, *args, context=context)
        return observed_call_at(loop.time() + delay, callback, *args, context=context)

    def observed_create_task(coro: Any, **options: Any) -> Any:
        parent = _observed_branch(options.get("context"))
        if parent is None or not asyncio.iscoroutine(coro):
            return create_task(coro, **options)
        name = _name_of(coro, _is_in_as_completed())
        branch = Branch(parent.branches, parent, parent.next_key(f"task {name}"))
        parent.branches.unlisted[branch.key] = None
        wrapper: Any = _run_branch(branch, coro)
        wrapper.__qualname__ = getattr(coro, "__qualname__", "")
        task = branch.task = create_task(wrapper, **options)
        # A task that is cancelled before it starts never awaits its coroutine.
        task.add_done_callback(lambda _: coro.close())
        parent.branches.add(task, branch)
        return task

    loop.call_at, loop.call_later = observed_call_at, observed_call_later
    loop.create_task = observed_create_task
    return True


def digest(text: str) -> str:
    return hashlib.blake2s(text.encode(errors="replace"), digest_size=6).hexdigest()


def _observed_branch(context: Context | None) -> Branch | None:
    branch = _branch.get() if context is None else context.get(_branch)
    return None if branch is None or branch.branches.is_closed else branch


async def _run_branch(branch: Branch, coro: Coroutine[Any, Any, Any]) -> Any:
    _branch.set(branch)
    try:
        result = await coro
    except Exception:
        branch.has_failed = True
        await _finish(branch)
        raise
    await _finish(branch)
    return result


async def _finish(branch: Branch) -> None:
    if (sequencer := branch.branches.sequencer_for(None)) is not None:
        await sequencer.task_finished(branch)


def _name_of(value: Any, has_arguments: bool, depth: int = 4) -> str:
    """Distinguishes a coroutine from its siblings, whose order may differ between runs.

    Arguments may differ too, so only the name of a step or wait is always included.
    """
    if depth == 0:
        return ""
    if (frame := _frame_of(value)) is not None:
        package, arguments = frame.f_globals.get("__package__"), frame.f_locals
        if package == __package__ and (name := arguments.get("name")) is not None:
            return f"{value.__qualname__}({getattr(name, 'name', name)})"
        parts = [one for one in arguments.values() if has_arguments or _frame_of(one)]
        return f"{value.__qualname__}{_name_of(parts, has_arguments, depth)}"
    if dataclasses.is_dataclass(value):
        value = [getattr(value, field.name, None) for field in dataclasses.fields(value)]
    if isinstance(value, list | tuple | dict):
        parts = list(islice(value.values() if isinstance(value, dict) else value, MAX_NAME_PARTS))
        return f"({','.join(_name_of(one, has_arguments, depth - 1) for one in parts)})"
    return str(value) if isinstance(value, str | int | UUID) else ""


def _frame_of(coroutine: Any) -> FrameType | None:
    """Checks the type, because a proxy or mock has every attribute."""
    frame = getattr(coroutine, "cr_frame", None)
    return frame if isinstance(frame, FrameType) else None


def _is_in_as_completed() -> bool:
    """`as_completed` starts its coroutines in the order of a set."""
    frame: FrameType | None = sys._getframe(2)
    while frame is not None and frame.f_globals.get("__name__") == "asyncio.tasks":
        if frame.f_code.co_qualname.startswith(("as_completed", "_AsCompleted")):
            return True
        frame = frame.f_back
    return False


def _caller() -> FrameType:
    """The innermost frame outside asyncio and the timer's own code."""
    frame = sys._getframe(3)
    while frame.f_back is not None and frame.f_code is not _run_branch.__code__:
        module = str(frame.f_globals.get("__name__"))
        if module != __name__ and not module.startswith("asyncio."):
            break
        frame = frame.f_back
    return frame
