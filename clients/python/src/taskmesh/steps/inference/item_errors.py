"""Finds the errors that a sequential loop has collected, so that a retry can run those steps."""

from __future__ import annotations

import re
from collections import Counter

from .interface import FailedItems

STEM = re.compile(r"child:.*:|(?:[^\W\d]|[ -])*")


class ItemErrors(FailedItems):
    """Sees the handler's own steps, by their stored names. Hold the run's lock."""

    def __init__(self) -> None:
        self._stems: Counter[str] = Counter()
        #: The failed steps since the last wait, each with the count of its stem.
        self._failed: dict[str, int] = {}
        #: Those that were followed by a call which not every item makes.
        self._diverted: set[str] = set()
        self._latest: str | None = None

    def on_error(self, step: str) -> None:
        self._failed[step], self._latest = self._stems[stem_of(step)], step

    def on_call(self, label: str) -> None:
        kind, _, quoted = label.partition(" ")
        # `invoke` submits its child before its step.
        stem = stem_of(quoted[1:-1]) if kind == "step" else label
        if self._latest and self._stems[stem] < self._failed[self._latest]:
            self._diverted.add(self._latest)
        self._stems[stem] += 1
        self._latest = None
        if kind not in ("step", "submit"):
            self._failed.clear()

    def alongside(self, raised: list[str]) -> set[str]:
        """The failed items of the loops of these steps, or else of the last loop that had any."""
        items = [
            step
            for step, count in self._failed.items()
            # The last item is followed by the code after the loop, such as an alert.
            if (total := self._stems[stem_of(step)]) > 1
            and (step not in self._diverted or count == total)
        ]
        stems = set(map(stem_of, raised or items[-1:]))
        return {step for step in items if stem_of(step) in stems}


def stem_of(name: str) -> str:
    """What the steps of different items have in common, such as `send` in `send#2` or `send:17`."""
    return match[0] if (match := STEM.match(name)) else ""
