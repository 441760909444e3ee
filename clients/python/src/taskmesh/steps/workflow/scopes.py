"""Gives the handler, and each try of a step, its own names and callers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakKeyDictionary, ref

from ..inference.interface import Inference
from ..replay.branches import spawn_scope
from ..run import Run, Scope, current_branch, step_scope
from ..step_function import awaited
from .names import Names
from .rejections import require_read


class Scopes:
    def __init__(self, run: Run, inference: Inference) -> None:
        self._run, self.inference = run, inference
        self.top = self.inference.names(None, run.owner or run.thread or current_branch())
        self._nested: WeakKeyDictionary[Scope, Names] = WeakKeyDictionary()
        #: The asyncio task or thread that runs the function of the latest step.
        self.latest_branch: object = None

    @property
    def names(self) -> Names:
        """Those of the caller's scope."""
        if (scope := step_scope.get()) is None:
            return self.top
        with self._run.lock:
            if scope not in self._nested:
                self._nested[scope] = self.inference.names(scope.step, current_branch())
            return self._nested[scope]

    def expect_job(self, function: Any) -> None:
        if step_scope.get() is None:
            with self._run.lock:
                self._run.scope.jobs += 1
                self.top.callers.expect_job(function)

    def call(self, function: Callable[[], Any]) -> Any:
        """Calls the handler, or the function of a step."""
        with self._entered():
            return function()

    async def acall(self, function: Callable[[], Any]) -> Any:
        with self._entered():
            return await awaited(function())

    @contextmanager
    def _entered(self) -> Iterator[None]:
        # A library's background task keeps this context, and must not keep the callers.
        run, reference, is_open = self._run, ref(self.names.callers), True

        def on_spawn(
            task: asyncio.Task[Any],
            coroutine: Any,
            is_ordered: bool,
            gate: asyncio.Future[None] | None,
        ) -> None:
            def add(_: object = None) -> None:
                with run.lock:
                    if callers:
                        callers.add_task(parent, task, coroutine, is_ordered)

            if is_open and (callers := reference()):
                with run.lock:
                    parent = callers.current()
                gate.add_done_callback(add) if gate else add()

        self.latest_branch = current_branch()
        try:
            with spawn_scope(on_spawn):
                yield
        finally:
            is_open = False
        require_read(step_scope.get() or run.scope)
