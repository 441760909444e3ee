"""Runs steps without a mesh. Nothing is stored or delayed."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import replace
from functools import partial
from typing import Any

from ...errors import SoftTimeoutError, UndoFailedError, message_of, sources_of
from ...values import annotation_of
from ..mode import Mode
from ..step_function import awaited
from ..step_options import Step, reject_undo
from ..step_values import step_json, step_result
from .policy import Policy
from .undos import undo_function

#: The ID of the task that is in a call of `invoke`, or "" outside a task.
invoked_from: ContextVar[str | None] = ContextVar("taskmesh_invoked_from", default=None)
_inside: ContextVar[LocalSteps | None] = ContextVar("taskmesh_local_step", default=None)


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

    async def step(self, step: Step, call: Callable[[], Any], mode: Mode) -> Any:
        if self._task_id and (_inside.get() is self or not self.policy):
            reject_undo(step)
        value, annotation = await self._retry(step, call, mode), annotation_of(call, "return")
        text = step_json(step.name, value, annotation)
        result = partial(step_result, step.name, text, annotation)
        if step.undo:
            self.undos.append((step, result))
        return result()

    async def _retry(self, step: Step, call: Callable[[], Any], mode: Mode) -> Any:
        for attempt in itertools.count(1):
            token = _inside.set(self)
            try:
                return call() if mode is Mode.BLOCKING else await awaited(call())
            except Exception as error:
                if self.policy is None or isinstance(error, SoftTimeoutError):
                    raise
                if self.ends_task(error) or self.policy.delay_ms(step, attempt, error) is None:
                    self.final_errors.append(error)
                    raise
            finally:
                _inside.reset(token)

    async def roll_back(self, mode: Mode) -> None:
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
