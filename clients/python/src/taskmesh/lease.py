"""How long this worker may believe that its tasks are its own."""

from __future__ import annotations

import math
import time

#: Keepalives whose answer is awaited; past it the oldest is forgotten, and its late answer ignored.
MOST_ASKED = 64
#: What is left of a slow answer with each quicker one.
FORGETTING = 0.9


class Lease:
    """Counts from when a keepalive was sent. The leader counts from when it has answered, which is later: so
    this worker always gives up first, however long the answer was on its way."""

    def __init__(self) -> None:
        self._sequence = 0
        self._asked_at: dict[int, float] = {}
        #: By the monotonic clock. Handlers' threads read it, too.
        self.ends_at = -math.inf
        #: How long a node took of late, in seconds.
        self.slowest_answer = 0.0

    @property
    def is_held(self) -> bool:
        return time.monotonic() < self.ends_at

    def revoke(self) -> None:
        """Ends the lease now. Grants that are still in flight do not renew it."""
        self.ends_at = -math.inf
        self._asked_at.clear()

    def ask(self) -> int:
        """The number of a keepalive that leaves now."""
        self._sequence += 1
        self._asked_at[self._sequence] = time.monotonic()
        self._asked_at.pop(self._sequence - MOST_ASKED, None)
        return self._sequence

    def grant(self, sequence: int, seconds: float) -> float | None:
        """Returns when the keepalive was sent, or None if it was already answered or forgotten."""
        asked_at = self._asked_at.get(sequence)
        if asked_at is None:
            return None
        self.answered(asked_at)
        # Earlier ones can only grant less.
        self._asked_at = {at: when for at, when in self._asked_at.items() if at > sequence}
        self.ends_at = max(self.ends_at, asked_at + seconds)
        return asked_at

    def answered(self, asked_at: float) -> None:
        """:param asked_at: by the monotonic clock"""
        took = time.monotonic() - asked_at
        self.slowest_answer = max(took, self.slowest_answer * FORGETTING)
