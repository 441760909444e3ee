"""Retries the steps of a workflow that runs without a mesh. Nothing is stored or delayed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from ...errors import SoftTimeoutError, sources_of
from ..step_options import Step
from .policy import Policy


class LocalSteps:
    def __init__(self, policy: Policy) -> None:
        self._policy = policy
        self._final_errors: list[Exception] = []

    @contextmanager
    def trying(self, step: Step, attempt: int) -> Iterator[None]:
        """Suppresses an error that another try follows."""
        try:
            yield
        except SoftTimeoutError:
            raise
        except Exception as error:
            if self.ends_task(error) or self._policy.delay_ms(step, attempt, error) is None:
                self._final_errors.append(error)
                raise

    def ends_task(self, error: BaseException) -> bool:
        return any(one is final for one in sources_of(error) for final in self._final_errors)
