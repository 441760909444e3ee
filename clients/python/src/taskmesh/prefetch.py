"""Decides how long a prefetched task may wait. See "Prefetch" in docs/reference/worker-protocol.md."""

from __future__ import annotations

import math
from collections import deque

MAX_TASKS = 1_000
MAX_WAITING_BYTES = 16 * 1_048_576
START_SECONDS = 0.1
PERMIT_SECONDS = 0.8


class Permit:
    """The leader's permission to start prefetched tasks. Times are on the monotonic clock.

    The leader recalls prefetched tasks before it acknowledges a pause or a cancellation. It waits
    for the worker's confirmation or, if the worker is unreachable, for the permit to expire.
    """

    def __init__(self) -> None:
        self._ends_at = self._last_start_limit = -math.inf
        self._recall_index = 0
        self._recalled_index: int | None = None
        #: Recall indexes, each with the time from which it can be confirmed.
        self._unconfirmed: deque[tuple[int, float]] = deque()

    def renew(self, recall_index: int, asked_at: float) -> float | None:
        """For a new recall, returns the time from which it can be confirmed."""
        self._ends_at = max(self._ends_at, asked_at + PERMIT_SECONDS)
        if recall_index <= self._recall_index:
            return None
        self._recall_index = recall_index
        self._unconfirmed.append((recall_index, self._last_start_limit))
        return self._last_start_limit

    def admit(self, fence: int, now: float) -> float | None:
        """Returns the start limit of an arriving task, or None if it must be returned."""
        if now >= self._ends_at or fence <= self._recall_index:
            return None
        self._last_start_limit = min(now + START_SECONDS, self._ends_at)
        return self._last_start_limit

    def recalled_index(self, now: float) -> int | None:
        """The highest recall index whose tasks can no longer start."""
        while self._unconfirmed and self._unconfirmed[0][1] <= now:
            self._recalled_index, _ = self._unconfirmed.popleft()
        return self._recalled_index
