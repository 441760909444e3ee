"""Recognizes the callers of earlier runs by their functions and arguments."""

from __future__ import annotations

import itertools
import math
from collections import Counter, abc
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from types import CodeType, FrameType
from typing import Any

from ..introspection import code_of
from ..replay.branches import Branches, digest
from ..step_options import step_of
from ..workflow.callers import Caller, Callers
from .fingerprints import fingerprint, inputs_of
from .worker_loops import takes_items

#: A longer path is hashed, so that a chain of tasks does not grow the records.
MAX_PATH_LENGTH = 48
#: A deploy can add one step fewer than this before a call, and its cause is still found.
MAX_CAUSES = 4


@dataclass(eq=False)
class Batch:
    """In a replay: the steps that one caller has started together, each as a task of its own."""

    functions: dict[str, list[Callable[[], Any]]] = field(default_factory=dict)
    #: The names and shapes for which one of them has the IDs of a recorded call.
    stable: set[tuple[str, str]] = field(default_factory=set)

    def add(self, arguments: Mapping[str, Any]) -> None:
        """:param arguments: those of `astep`, or of another call of the SDK"""
        if callable(function := arguments.get("function")) and "name" in arguments:
            call = partial(function, *arguments["args"], **arguments["kwargs"])
            self.functions.setdefault(str(step_of(arguments["name"]).name), []).append(call)


@dataclass(eq=False)
class Actor(Caller):
    """A caller, with what identifies it across runs."""

    code: CodeType | None = None
    #: The parent's path, plus a digest of its function and arguments.
    path: str = ""
    #: Its place in the order in which the callers started, or "" if that order can change.
    seat: str = ""
    #: The `Fingerprint.ids` of its arguments.
    ids: tuple[str, ...] = ()
    #: The outcomes that have last reached it, newest first. Each is a digest of the name, a dot,
    #: and a digest of the stored name.
    causes: tuple[str, ...] = ()
    #: The index of the last recorded identity that it has claimed, if any.
    last_identity: float = math.inf
    #: The one that it belongs to, and the one that it is starting.
    batch: Batch | None = None
    open_batch: Batch | None = None
    #: Whether its arguments may not determine its items, as in a pool that shares a queue.
    takes_any_item: bool = False
    #: The name of its first step or wait.
    first_name: str | None = None
    #: Its `causes` and `first_name` before its latest call.
    before_call: tuple[tuple[str, ...], str | None] = (), None
    #: By a counter that all callers share.
    started_at: float = 0
    finished_at: float = math.inf
    started: int = 0

    @property
    def has_called(self) -> bool:
        return self.first_name is not None

    @property
    def is_pooled(self) -> bool:
        return any(one.takes_any_item for one in self.lineage())

    def on_call(self, name: str, stored_name: str) -> None:
        """Its next call follows the outcome of this one."""
        self.before_call = self.causes, self.first_name
        self.first_name = self.first_name or name
        # The earlier outcomes of a pool's worker belong to another item.
        earlier = () if self.takes_any_item and name == self.first_name else self.causes
        self.causes = (f"{digest(name)[:4]}.{digest(stored_name)}", *earlier)[:MAX_CAUSES]
        self.open_batch = None

    def on_skipped(self) -> None:
        """A call that a rollback skips has no outcome, so it is not the cause of the next one."""
        for one in {self, self.owner}:
            one.causes, one.first_name = one.before_call

    def follows(self, other: Actor, called_at: float) -> bool:
        """Whether the program orders its next call after the one that `other` made then."""
        own = list(self.lineage())
        for ancestor in other.lineage():
            if ancestor in own:
                depth = own.index(ancestor)
                return called_at < (own[depth - 1].started_at if depth else math.inf)
            called_at = ancestor.finished_at
        return False


class Actors(Callers[Actor]):
    def __init__(self, branches: Branches, root: object, recorded_paths: set[str]) -> None:
        super().__init__(Actor, branches, root)
        self._recorded_paths, self.root.seat = recorded_paths, "0"
        self.by_path = {"": self.root}
        #: The functions for which a path of an earlier run has occurred again.
        self.recognized: set[CodeType | None] = set()
        self.clock = itertools.count(1)
        self._counts: Counter[str] = Counter()
        self._pool_functions: set[CodeType | None] = set()

    def expect_job(self, function: Any) -> None:
        """A job that earlier runs did not reach may overtake this one."""
        if self._recorded_paths and (code := code_of(function)) not in self.recognized:
            prefix, name = _name_of(
                self._parent_of_job(), code, fingerprint(inputs_of(function)).ids
            )
            if prefix + digest(f"{name} 1") in self._recorded_paths:
                self.recognized.add(code)

    def mark_as_pool(self, code: CodeType | None) -> None:
        self._pool_functions.add(code)
        for caller in self._running:
            caller.takes_any_item |= caller.code is code

    def nearest(self, path: str) -> Actor:
        """The caller with this path, or else its nearest ancestor that has started."""
        while path not in self.by_path:
            path = path[:-1]
        return self.by_path[path]

    def may_call(self, path: str, caller: Actor) -> bool:
        """Whether a caller with this path is running alongside `caller`, or may still start."""
        other = self.nearest(path)
        # A job is unknown for as long as it waits in the queue of its pool.
        is_queued = caller.is_job and caller.code in self.recognized
        return other.finished_at == math.inf and (
            other.path == path
            or (is_queued and len(path) == len(caller.path))
            or other not in caller.lineage()
        )

    def _on_job(self, caller: Actor, function: Any) -> None:
        self._identify(caller, code_of(function), inputs_of(function))

    def _on_task(
        self, caller: Actor, parent: Actor, frame: FrameType | None, is_ordered: bool
    ) -> None:
        if is_ordered and parent.seat:
            parent.started += 1
            caller.seat = digest(f"{parent.seat} {parent.started}")
        if frame is None or caller.is_bare:
            caller.path = parent.path
            if frame and self._recorded_paths:
                caller.batch = parent.open_batch = parent.open_batch or Batch()
                caller.batch.add(frame.f_locals)
            return
        code, variables = frame.f_code, frame.f_locals
        names = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount] + code.co_freevars
        given = variables.values() if is_ordered else map(variables.get, names)
        self._identify(caller, code, [one for value in given for one in _unwrapped(value)])

    def _start(self, parent: Actor) -> Actor:
        caller = super()._start(parent)
        caller.causes, caller.started_at = parent.causes, next(self.clock)
        return caller

    def _identify(self, caller: Actor, code: CodeType | None, inputs: list[Any]) -> None:
        caller.code, caller.ids = code, fingerprint(inputs).ids
        prefix, name = _name_of(caller.parent or self.root, code, caller.ids)
        self._counts[name] += 1
        caller.path = prefix + digest(f"{name} {self._counts[name]}")
        self.by_path[caller.path] = caller
        caller.takes_any_item = takes_items(code, inputs) or not (caller.seat or caller.ids)
        caller.takes_any_item |= code in self._pool_functions
        if self._counts[name] > 1 and not caller.seat:
            caller.takes_any_item = self.by_path[prefix + digest(f"{name} 1")].takes_any_item = True
        if caller.path in self._recorded_paths:
            self.recognized.add(code)

    def _finish(self, caller: Actor) -> None:
        super()._finish(caller)
        caller.finished_at = next(self.clock)


def _name_of(parent: Actor, code: CodeType | None, ids: tuple[str, ...]) -> tuple[str, str]:
    """The start of a caller's path, and the text that determines the rest."""
    prefix = parent.path if len(parent.path) < MAX_PATH_LENGTH else digest(parent.path)
    return prefix, f"{prefix} {code and code.co_name} {ids}"


def _unwrapped(value: Any) -> list[Any]:
    """A wrapper such as `limited(send(customer))` has its item in another coroutine."""
    if issubclass(type(value), abc.Coroutine) and (frame := getattr(value, "cr_frame", None)):
        return [one for part in frame.f_locals.values() for one in inputs_of(part)]
    return inputs_of(value)
