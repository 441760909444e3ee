"""A worker's slots and the attempts that wait for them. Used only in the background loop."""

from collections import OrderedDict

from .attempt import Attempt


class Slots:
    def __init__(self, count: int) -> None:
        self.count = count
        self._occupied: set[Attempt] = set()
        #: In order of arrival, with their sizes in bytes.
        self.waiting: OrderedDict[Attempt, int] = OrderedDict()
        self.waiting_bytes = 0

    @property
    def is_full(self) -> bool:
        """Whether one more attempt would have to wait for a slot."""
        return len(self._occupied) + len(self.waiting) >= self.count

    def awaited_children(self) -> dict[Attempt, str]:
        """Empty unless every slot has a workflow that waits for the handle of a child."""
        occupied = self._occupied
        if len(occupied) < self.count or not all(one.current._awaited_child for one in occupied):
            return {}
        return {one: one.current._awaited_child for one in occupied}

    def enqueue(self, attempt: Attempt) -> None:
        size = self.waiting[attempt] = sum(one.assigned.ByteSize() for one in attempt.members)
        self.waiting_bytes += size

    def put_back(self, attempt: Attempt) -> None:
        """Makes the attempt the next to get a slot."""
        self.enqueue(attempt)
        self.waiting.move_to_end(attempt, last=False)

    def take_next(self) -> Attempt | None:
        """Gives a free slot, if there is one, to the attempt that has waited longest."""
        if not self.waiting or len(self._occupied) >= self.count:
            return None
        attempt, size = self.waiting.popitem(last=False)
        self.waiting_bytes -= size
        self._occupied.add(attempt)
        return attempt

    def release(self, attempt: Attempt) -> None:
        """Frees the attempt's slot, or removes it from the waiting list."""
        if attempt.batch is not None and attempt.batch.is_released_by(attempt):
            attempt = attempt.batch
        self._occupied.discard(attempt)
        self.waiting_bytes -= self.waiting.pop(attempt, 0)
