"""Decides when tasks may start. See "Start permits" in docs/reference/worker-protocol.md."""

import math
from collections import deque
from collections.abc import Iterable

MAX_TASKS = 1_000
MAX_WAITING_BYTES = 16 * 1_048_576
START_SECONDS = 0.1
PERMIT_SECONDS = 0.8
MAX_PERMIT_SECONDS = 8.0
#: A permit must outlast its own round trip and the wait for the next one.
PERMIT_SLACK_SECONDS = 0.5


class Permit:
    """The leader's permission to start tasks. Times are on the monotonic clock.

    The leader recalls tasks before it acknowledges a pause or a cancellation. It waits for the
    worker's confirmation or, if the worker is unreachable, for the permit to expire.
    """

    def __init__(self) -> None:
        #: Handlers' threads read it too.
        self.starts_until = -math.inf
        #: The length to request. A permit that expires in transit would idle a distant worker.
        self.needed_seconds = PERMIT_SECONDS
        self._expires_at = self._last_start_limit = -math.inf
        self._last_round_trip = 0.0
        self._recall_index = 0
        #: The tasks up to the recall index that may still start.
        self._kept: frozenset[str] = frozenset()
        self._recalled_index: int | None = None
        #: Recall indexes, each with the time from which it can be confirmed.
        self._unconfirmed: deque[tuple[int, float]] = deque()

    def renew(self, sent_at: float, now: float, seconds: float) -> None:
        self.starts_until = self._expires_at = sent_at + seconds
        # One slow round trip is a stall. It must not lengthen the wait of a later pause or cancel.
        round_trip = min(now - sent_at, self._last_round_trip)
        self._last_round_trip = now - sent_at
        needed = 2 * round_trip + PERMIT_SLACK_SECONDS
        self.needed_seconds = min(max(needed, PERMIT_SECONDS), MAX_PERMIT_SECONDS)

    def recall(self, index: int, kept: Iterable[str]) -> float | None:
        """For a new recall, returns the time from which it can be confirmed."""
        if index <= self._recall_index:
            return None
        self._recall_index = index
        self._kept = frozenset(kept)
        self._unconfirmed.append((index, self._last_start_limit))
        return self._last_start_limit

    def is_recalled(self, task_id: str, fence: int) -> bool:
        return fence <= self._recall_index and task_id not in self._kept

    def admit(self, fence: int, now: float) -> float | None:
        """Returns the start limit of an arriving prefetched task, or None if it must be returned."""
        if now >= self._expires_at or fence <= self._recall_index:
            return None
        return self._cap_start_limit(now + START_SECONDS)

    def admit_to_process(self, deferrals: int, now: float) -> float:
        """Returns the start limit for a pool process, which cannot see a recall. The limit doubles
        each time that the task misses it, so that a starved process still makes progress."""
        return self._cap_start_limit(now + START_SECONDS * 2 ** min(deferrals, 10))

    def recalled_index(self, now: float) -> int | None:
        """The highest recall index whose tasks can no longer start."""
        while self._unconfirmed and self._unconfirmed[0][1] <= now:
            self._recalled_index, _ = self._unconfirmed.popleft()
        return self._recalled_index

    def _cap_start_limit(self, requested: float) -> float:
        limit = min(requested, self._expires_at)
        self._last_start_limit = max(self._last_start_limit, limit)
        return limit
