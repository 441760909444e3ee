"""Decides which try of a step a chunk of live output belongs to.

A listener keeps the context of the step that started it, whichever step it reports on.
"""

from collections.abc import Callable

from .scope import Scope, current_branch


class RunningTries:
    """Hold the run's lock to use it."""

    def __init__(self) -> None:
        #: Called if a try is repeated although its chunks may be among those of another.
        self.on_mixed_retry: Callable[[], object] = bool
        #: Each with the number of guesses at its start.
        self._running: dict[Scope, int] = {}
        #: The chunks whose owner was not certain.
        self._guesses = 0

    def add(self, scope: Scope) -> None:
        self._running[scope] = self._guesses

    def remove(self, scope: Scope, is_retried: bool) -> None:
        if self._running.pop(scope) != self._guesses and is_retried:
            self.on_mixed_retry()

    def is_replaced(self, context: Scope) -> bool:
        """Whether it is a try that has failed or timed out, whose output must not continue."""
        has_ended = context.is_nested and context not in self._running
        return context.is_aborted or (has_ended and not context.has_succeeded)

    def owner_of(self, context: Scope) -> Scope | None:
        """Returns None if the chunk may belong to any of several tries."""
        is_live = context in self._running
        if (is_live or not context.is_nested) and context.owner is current_branch():
            return context
        enclosing = {one.parent for one in self._running}
        tries = [one for one in self._running if one not in enclosing and not one.is_aborted]
        if not tries:
            return next(one for one in context.lineage() if not one.is_nested)
        self._guesses += tries != [context]
        return context if is_live else tries[0] if len(tries) == 1 else None
