"""Identifies who makes a call: the handler or step itself, an asyncio task, or a thread's job."""

from __future__ import annotations

import asyncio
import threading
import traceback
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from types import FrameType
from typing import Any, Generic, Self, TypeVar
from weakref import WeakKeyDictionary

from ..introspection import is_sdk_frame, module_of
from ..replay.branches import Branches
from ..run import current_branch
from .threads import function_of


@dataclass(eq=False)
class Group:
    """The callers between two moments at which the root had no others."""

    is_parallel: bool = False
    has_calls: bool = False


@dataclass(eq=False)
class Caller:
    parent: Self | None = None
    group: Group | None = None
    #: The position of the last recorded call that it has made again.
    cursor: float = -1
    #: Whether an earlier run had delivered its last outcome.
    is_replaying: bool = True
    #: Whether it only awaits one call of the SDK, as in `gather(ctx.astep(...))`.
    is_bare: bool = False
    #: Whether it runs in another thread.
    is_job: bool = False
    #: How many callers it has started in any way, and its own number among those of its parent.
    children: int = 0
    number: int = 0

    @property
    def owner(self) -> Self:
        """The caller whose code has made the call."""
        return self.parent.owner if self.is_bare and self.parent else self

    @property
    def is_pooled(self) -> bool:
        """Whether it is known to take its items from a shared queue."""
        return False

    @property
    def is_sequential(self) -> bool:
        return self.group is None or not self.group.is_parallel

    def lineage(self) -> Iterator[Self]:
        caller: Self | None = self
        while caller is not None:
            yield caller
            caller = caller.parent

    def on_skipped(self) -> None:
        """A rollback has skipped its latest call."""


C = TypeVar("C", bound=Caller)


class Callers(Generic[C]):
    """Those of the handler, or of one try of a step. Hold the run's lock."""

    def __init__(self, kind: type[C], branches: Branches, root: object) -> None:
        self._kind, self._branches, self._root_key = kind, branches, root
        self.root, self._group = kind(), Group()
        self._known: WeakKeyDictionary[Any, C] = WeakKeyDictionary()
        self._running: set[C] = set()
        #: Whether each has finished. A thread has no callback for that.
        self._jobs: dict[C, Callable[[], bool]] = {}

    @property
    def is_alone(self) -> bool:
        for caller in [one for one, is_done in self._jobs.items() if is_done()]:
            del self._jobs[caller]
            self._finish(caller)
        return not self._running

    def current(self) -> C:
        key: Any = current_branch()
        if key is self._root_key:
            return self.root
        if isinstance(key, asyncio.Task):
            return self._known.get(key) or self.add_task(self.root, key, key.get_coro(), False)
        key, function, is_done = _job_of(key)
        if key not in self._known:
            caller = self._known[key] = self._start(self._parent_of_job())
            self._jobs[caller], caller.is_job = is_done, True
            self._on_job(caller, function)
        return self._known[key]

    def add_task(self, parent: C, task: asyncio.Task[Any], coroutine: Any, is_ordered: bool) -> C:
        caller = self._known[task] = self._start(parent)
        task.add_done_callback(lambda _: self._finish(caller))
        frame = getattr(coroutine, "cr_frame", None)
        while frame and frame.f_code is asyncio.wait_for.__code__:
            frame = getattr(frame.f_locals.get("fut"), "cr_frame", None)
        caller.is_bare = frame is None or is_sdk_frame(frame)
        self._on_task(caller, parent, frame, is_ordered)
        return caller

    def expect_job(self, function: Any) -> None: ...
    def _on_job(self, caller: C, function: Any) -> None: ...
    def _on_task(self, caller: C, parent: C, frame: FrameType | None, is_ordered: bool) -> None: ...

    def _parent_of_job(self) -> C:
        task = self._branches.current().task
        return self._known.get(task, self.root) if task else self.root

    def _start(self, parent: C) -> C:
        if self.is_alone:
            self._group = Group()
        caller = self._kind(parent, self._group, parent.cursor, parent.is_replaying)
        caller.number = parent.children = parent.children + 1
        self._running.add(caller)
        self._group.is_parallel |= len(self._running) >= len(list(caller.lineage()))
        return caller

    def _finish(self, caller: C) -> None:
        self._running.discard(caller)
        if parent := caller.parent:
            parent.cursor = max(parent.cursor, caller.cursor)
            parent.is_replaying &= caller.is_replaying


def _job_of(thread: threading.Thread) -> tuple[object, Any, Callable[[], bool]]:
    """A key for what the thread is running, its function, and whether it has finished."""
    for frame, _ in traceback.walk_stack(None):
        if module_of(frame) == "concurrent.futures.thread" and frame.f_code.co_name == "run":
            fields = getattr(frame.f_locals.get("self"), "__dict__", {})
            if future := fields.get("future"):
                # Python 3.14 has one field for all three.
                call, args, kwargs = fields.get("task") or map(fields.get, ("fn", "args", "kwargs"))
                return future, partial(call or bool, *args or (), **kwargs or {}), future.done
    return thread, function_of(thread), lambda: not thread.is_alive()
