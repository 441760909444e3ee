"""The lease under which this worker owns its tasks."""

from __future__ import annotations

import math
import time

#: The most unanswered keepalives to track. Late responses to older ones are ignored.
MOST_ASKED = 64
#: The factor by which the slowest response time decays with each faster response.
FORGETTING = 0.9


class Lease:
    """Counts from when a keepalive was sent. The leader counts from its response, which is later,
    so this worker's lease always expires first, however long the response was delayed.
    """

    def __init__(self) -> None:
        self._sequence = 0
        self._asked_at: dict[int, float] = {}
        #: By the monotonic clock. Handlers' threads read it, too.
        self.ends_at = -math.inf
        #: The slowest recent response time, in seconds.
        self.slowest_answer = 0.0

    @property
    def is_held(self) -> bool:
        return time.monotonic() < self.ends_at

    def revoke(self) -> None:
        """Ends the lease now. Grants that are still in flight do not renew it."""
        self.ends_at = -math.inf
        self._asked_at.clear()

    def ask(self) -> int:
        """Returns the sequence number for a keepalive that is sent now."""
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
        # Earlier keepalives can only grant an earlier expiry.
        self._asked_at = {at: when for at, when in self._asked_at.items() if at > sequence}
        self.ends_at = max(self.ends_at, asked_at + seconds)
        return asked_at

    def answered(self, asked_at: float) -> None:
        """:param asked_at: by the monotonic clock"""
        took = time.monotonic() - asked_at
        self.slowest_answer = max(took, self.slowest_answer * FORGETTING)
