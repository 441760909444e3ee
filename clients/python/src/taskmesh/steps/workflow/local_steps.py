"""Runs steps without a mesh. Nothing is stored or delayed."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple, NoReturn
from uuid import uuid4

from ...errors import (
    SoftTimeoutError,
    UndoFailedError,
    UnstorableResultError,
    message_of,
    sources_of,
)
from ...values import annotation_of
from ..mode import Mode
from ..run import Interrupted
from ..step_function import awaited
from ..step_options import Step, reject_undo
from ..step_values import reject_coroutine, step_json, step_result, storing_problem
from .names import numbered
from .policy import Policy
from .undos import undo_function

#: The ID of the task that is in a call of `invoke`, or "" outside a task.
invoked_from: ContextVar[str | None] = ContextVar("taskmesh_invoked_from", default=None)
#: That call, as a step with the name of the child's type.
current_invoke: ContextVar[Step | None] = ContextVar("taskmesh_invoke", default=None)
local_try: ContextVar[LocalTry | None] = ContextVar("taskmesh_local_step", default=None)


class LocalTry(NamedTuple):
    steps: LocalSteps
    name: str
    #: Of the names of its inner steps.
    counts: Counter[str]


class LocalSteps:
    """Serves all attempts of a task. Each runs the steps again, and so adds their undos again.

    :param policy: None unless the task is a workflow
    """

    def __init__(self, task_id: str, policy: Policy | None) -> None:
        self._task_id, self.policy = task_id, policy
        self.final_errors: list[Exception] = []
        #: Each step with the function that returns its result.
        self.undos: list[tuple[Step, Callable[[], Any]]] = []
        self._problems: list[str] = []
        self.key_seed, self._counts = task_id or uuid4().hex, Counter[str]()
        self._unstored: UnstorableResultError | None = None

    @contextmanager
    def attempt(self) -> Iterator[None]:
        self._counts.clear()
        try:
            yield
        finally:
            if self._unstored:
                raise self._unstored from None

    async def step(self, step: Step, call: Callable[[], Any], mode: Mode) -> Any:
        if self._unstored:
            raise Interrupted("the attempt has failed")
        outer = one if (one := local_try.get()) and one.steps is self else None
        if self._task_id and (outer or not self.policy):
            reject_undo(step)
        counts = outer.counts if outer else self._counts
        counts[step.name] += 1
        name = numbered(step.name, counts[step.name])
        step = replace(step, name=f"{outer.name}/{name}" if outer else name)
        value, annotation = await self._retry(step, call, mode), annotation_of(call, "return")
        reject_coroutine(name, value)
        try:
            text = step_json(name, value, annotation)
        except Exception as error:
            if self.policy is None:
                raise
            self.stop_unstored(step, storing_problem(name, error))
        result = partial(step_result, step.name, text, annotation)
        if step.undo:
            self.undos.append((step, result))
        return result()

    def stop_unstored(self, step: Step, cause: str) -> NoReturn:
        self._unstored = UnstorableResultError(cause)
        self._problems += [cause] if step.undo else []
        raise Interrupted("the attempt has failed") from None

    async def _retry(self, step: Step, call: Callable[[], Any], mode: Mode) -> Any:
        for attempt in itertools.count(1):
            token = local_try.set(LocalTry(self, step.name, Counter()))
            try:
                return call() if mode is Mode.BLOCKING else await awaited(call())
            except Exception as error:
                if self.policy is None or isinstance(error, SoftTimeoutError):
                    raise
                if self.ends_task(error) or self.policy.delay_ms(step, attempt, error) is None:
                    self.final_errors.append(error)
                    raise
            finally:
                local_try.reset(token)

    async def roll_back(self, mode: Mode) -> None:
        self._unstored = None  # An undo may have steps of its own.
        for step, result in reversed(self.undos):
            undo = replace(step, name=f"undo:{step.name}")
            try:
                await self._retry(undo, undo_function(step, result, mode), mode)
            except Exception as error:
                self._problems.append(
                    f"the undo of step {step.name!r} failed ({message_of(error)})"
                )
        if self._problems:
            raise UndoFailedError("; ".join(self._problems))

    def ends_task(self, error: BaseException) -> bool:
        return any(one is final for one in sources_of(error) for final in self.final_errors)
