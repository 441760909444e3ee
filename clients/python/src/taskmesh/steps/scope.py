"""A scope: the handler, one item of `each`, or one try of a step. It names and orders its calls."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from .names import numbered, shortened


class Scope:
    """Hold the run's lock to change it.

    :param prefix: of the names of its calls, with the final "/"
    :param key: for the try of a step or an undo, returns its idempotency key
    """

    def __init__(
        self,
        run: object,
        prefix: str = "",
        parent: Scope | None = None,
        key: Callable[[], str] | None = None,
    ) -> None:
        self.run, self.prefix, self.parent, self.key = run, prefix, parent, key
        self.is_nested = key is not None
        #: For a try: whether its error would be the step's final one.
        self.is_last_try = False
        #: For a try: whether its function has returned a value.
        self.has_succeeded = False
        #: The thread or asyncio task that runs its function.
        self.owner: object = None
        #: Whether a call has followed something other than an outcome, such as I/O.
        self.is_marked = self.has_overlapped = False
        #: Whether it has received a new outcome while another call was open. After a retry or a
        #: deploy, its branches may then reach recorded calls in another order.
        self.has_raced = False
        #: Whether a timer that the engine cannot see may have cancelled one of its steps.
        self.has_unrecorded_race = False
        self.has_inserted = self.has_timeout = self.is_aborted = False
        #: The kind, subject and name of the first of its latest inserted calls.
        self.first_inserted: tuple[int, str, str] | None = None
        #: That kind and subject, if an older sleep has followed those calls.
        self.inserted_before_sleep: tuple[int, str] | None = None
        #: For an item: called before one of its calls starts.
        self.on_start: Callable[[], object] = bool
        #: The full name of its latest call, after which timers and clock readings are named.
        self.latest = f"{prefix}start"
        self.open_calls: dict[Any, None] = {}
        #: The calls whose failures it has received since its latest call.
        self.unseen: list[Any] = []
        #: The number of its children without a key, by type and data.
        self.occurrences: dict[str, int] = {}
        #: Of the children that it and its finished items have submitted.
        self.child_ids: set[str] = set()
        #: For each `submit_many`: the rejections that it has not read.
        self.rejections: list[dict[int, Any]] = []
        #: Set while a scheduler follows its turns. It learns whether a callback is part of one.
        self.on_activity: Callable[[bool], object] | None = None
        #: The loop adds to these. A cancelled timer and a finished task drop out.
        self.timers: WeakKeyDictionary[Any, object] = WeakKeyDictionary()
        self.tasks: WeakSet[Any] = WeakSet()
        self._numbers: dict[tuple[int, str], int] = {}

    @property
    def stream_step(self) -> str:
        """Names the code that runs again as a whole: a step, or what follows a call."""
        if self.is_nested:
            return self.prefix.removesuffix("/")
        return self.prefix if self.latest == f"{self.prefix}start" else f"after:{self.latest}"

    def claim(self, kind: int, name: str) -> tuple[str, bool]:
        """Returns the full name of a call, and whether it repeats a name."""
        number = self._numbers.get((kind, name), 0) + 1
        while number > 1 and (kind, numbered(name, number)) in self._numbers:
            number += 1
        self._numbers[kind, name] = number
        self._numbers.setdefault((kind, numbered(name, number)), 1)
        return shortened(self.prefix + numbered(name, number)), number > 1

    def claim_after_latest(self, kind: int, suffix: str = "") -> str:
        return self.claim(kind, self.latest.removeprefix(self.prefix) + suffix)[0]

    def lineage(self) -> Iterator[Scope]:
        scope: Scope | None = self
        while scope is not None:
            yield scope
            scope = scope.parent


current_scope: ContextVar[Scope | None] = ContextVar("taskmesh_scope", default=None)


@contextmanager
def setting(variable: ContextVar[Any], value: object) -> Iterator[None]:
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)


def is_step_aborted() -> bool:
    """Whether the caller is inside a step whose result nothing needs any more."""
    scope = current_scope.get()
    return scope is not None and any(one.is_aborted for one in scope.lineage())


def current_branch() -> object:
    """The caller's asyncio task or thread."""
    return (asyncio._get_running_loop() and asyncio.current_task()) or threading.current_thread()
