"""Retries the steps of a workflow that runs without a mesh. Nothing is stored or delayed."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from ...errors import SoftTimeoutError, UndoFailedError, message_of, sources_of
from ..step_function import awaited
from ..step_options import Step, reject_undo
from .policy import Policy
from .undos import blocking

#: The ID of the task that is in a call of `invoke`, or "" outside a task.
invoked_from: ContextVar[str | None] = ContextVar("taskmesh_invoked_from", default=None)
_inside: ContextVar[LocalSteps | None] = ContextVar("taskmesh_local_step", default=None)


class LocalSteps:
    """Serves all attempts of a task. Each runs the steps again, and so adds their undos again."""

    def __init__(self, policy: Policy) -> None:
        self._policy = policy
        self._final_errors: list[Exception] = []
        self.undos: list[tuple[Step, Callable[[], Any]]] = []
        self._problems: list[str] = []

    @contextmanager
    def trying(self, step: Step, attempt: int) -> Iterator[None]:
        """Suppresses an error that another try follows."""
        if _inside.get() is self:
            reject_undo(step)
        token = _inside.set(self)
        try:
            yield
        except SoftTimeoutError:
            raise
        except Exception as error:
            if self.ends_task(error) or self._policy.delay_ms(step, attempt, error) is None:
                self.add_final(error)
                raise
        finally:
            _inside.reset(token)

    def add_final(self, error: Exception) -> None:
        self._final_errors.append(error)

    def roll_back(self) -> None:
        for step, undo in reversed(self.undos):
            with self._undoing(step):
                for attempt in itertools.count(1):
                    with self.trying(step, attempt):
                        blocking(undo)()
                        break
        self._require_undone()

    async def aroll_back(self) -> None:
        for step, undo in reversed(self.undos):
            with self._undoing(step):
                for attempt in itertools.count(1):
                    with self.trying(step, attempt):
                        await awaited(undo())
                        break
        self._require_undone()

    @contextmanager
    def _undoing(self, step: Step) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            self._problems.append(f"the undo of step {step.name!r} failed ({message_of(error)})")

    def _require_undone(self) -> None:
        if self._problems:
            raise UndoFailedError("; ".join(self._problems))

    def ends_task(self, error: BaseException) -> bool:
        return any(one is final for one in sources_of(error) for final in self._final_errors)
