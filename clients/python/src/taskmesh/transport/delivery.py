"""Tracks whether a write has left the client, so that a timeout can report whether it was accepted."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass


@dataclass(slots=True)
class Delivery:
    """The writes of one call that has a timeout. Used only in the background loop."""

    #: Attempts that may have taken effect.
    attempts: int = 0
    has_timed_out: bool = False
    #: Whether an earlier call may have stored the same submission.
    is_resend: bool = False
    #: How long it has waited behind calls that the mesh was serving.
    waited_seconds: Callable[[], float] = lambda: 0.0

    @contextmanager
    def waiting(self, seconds: Callable[[], float]) -> Iterator[None]:
        before = self.waited_seconds()
        self.waited_seconds = lambda: before + seconds()
        try:
            yield
        finally:
            total = before + seconds()
            self.waited_seconds = lambda: total

    def count(self, change: int) -> None:
        """:param change: 1 when an attempt is sent, and -1 if its node certainly did nothing"""
        self.attempts += change

    @property
    def is_withdrawn(self) -> bool:
        """Whether the caller has received "not accepted", so that the write must not be sent."""
        return self.has_timed_out and self.attempts == 0


current_delivery: ContextVar[Delivery | None] = ContextVar("taskmesh_delivery", default=None)
