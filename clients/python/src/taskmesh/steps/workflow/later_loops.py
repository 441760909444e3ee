"""Checks the loops that follow a retried step, whose item may have joined their lists.

If the first step of such a loop does not show its item, the records may have gone to other items.
That is harmless only as long as the loop makes no new call.
"""

from __future__ import annotations

from .call_sites import UNKNOWN_LOOP


class LaterLoops:
    """A call's `loops` are those of its site, outermost first, and then its parallel group."""

    def __init__(self) -> None:
        #: The loops around the retried steps, and the innermost one of each.
        self._enclosing: set[object] = set()
        self._retried: set[object] = set()
        #: By loop: the name of its first step.
        self._first: dict[object, str] = {}
        self._unproven: set[object] = set()

    def on_retried(self, loops: list[object]) -> None:
        self._enclosing |= set(loops) - {UNKNOWN_LOOP}
        self._retried |= set(loops[-1:]) - {UNKNOWN_LOOP}

    def is_retried(self, loops: list[object]) -> bool:
        return not self._retried.isdisjoint(loops)

    def leave_others(self, loops: list[object]) -> None:
        self._unproven.intersection_update(loops)

    def on_recorded(self, name: str, loops: list[object], is_proven: bool) -> None:
        for loop in loops:
            if self._first.setdefault(loop, name) == name and not is_proven:
                self._unproven.add(loop)

    def on_recognized(self, name: str, loops: list[object]) -> None:
        """The call shows a retried item, so the earlier ones were not that item's."""
        self._unproven -= {one for one in loops if self._first.get(one) == name}

    def unproven_step(self, loops: list[object]) -> str | None:
        found = (one for one in loops if one in self._unproven and one not in self._enclosing)
        return None if self.is_retried(loops) else next(map(self._first.get, found), None)
