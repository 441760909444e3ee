"""The lease under which this worker owns its tasks."""

import math
import time

#: The limit on keepalives that await a response. Late responses to older ones are ignored.
MAX_PENDING_KEEPALIVES = 64
#: The factor by which the slowest response time decays with each faster response.
DECAY_FACTOR = 0.9


class Lease:
    """Starts when a keepalive was sent. The leader starts it at its response, which is later,
    so this worker's lease always expires first, however long the response was delayed.
    """

    def __init__(self) -> None:
        self._sequence = 0
        self._sent_at: dict[int, float] = {}
        #: By the monotonic clock. Handlers' threads read it, too.
        self.expires_at = -math.inf
        #: The slowest recent response time, in seconds.
        self.slowest_response_seconds = 0.0

    @property
    def is_held(self) -> bool:
        return time.monotonic() < self.expires_at

    def revoke(self) -> None:
        """Ends the lease now. Grants that are still in flight do not renew it."""
        self.expires_at = -math.inf
        self._sent_at.clear()

    def begin_renewal(self) -> int:
        """Returns the sequence number for a keepalive that is sent now."""
        self._sequence += 1
        self._sent_at[self._sequence] = time.monotonic()
        self._sent_at.pop(self._sequence - MAX_PENDING_KEEPALIVES, None)
        return self._sequence

    def grant(self, sequence: int, seconds: float) -> float | None:
        """Returns when the keepalive was sent, or None if it is no longer pending."""
        sent_at = self._sent_at.get(sequence)
        if sent_at is None:
            return None
        self.record_response(sent_at)
        # Earlier keepalives can only grant an earlier expiry.
        self._sent_at = {number: at for number, at in self._sent_at.items() if number > sequence}
        self.expires_at = max(self.expires_at, sent_at + seconds)
        return sent_at

    def record_response(self, sent_at: float) -> None:
        """:param sent_at: by the monotonic clock"""
        response_seconds = time.monotonic() - sent_at
        self.slowest_response_seconds = max(
            response_seconds, self.slowest_response_seconds * DECAY_FACTOR
        )
