"""Stops the redelivery of a message that kills its workers before it becomes a request.

The mesh's count of lost workers cannot do that: it is reset for a task that has not started, and a
worker that exits with an exception returns its messages.
"""

from contextlib import suppress

from ..client.store import Store
from ..errors import TaskmeshError
from ..gen.transaction_pb2 import Change, IncrementChange, Transaction
from ..transport.writer import writing_as
lazy from ..worker.consumer import HeldTask

#: More than the five workers that a running task can kill while another message is being decoded.
MAX_INTERRUPTIONS = 6
COUNTER_TTL_MS = 30 * 86_400_000


class Decoding:
    """Counts a message's consecutive decodings that began but did not finish."""

    def __init__(self, store: Store, task: HeldTask) -> None:
        self._store, self._task = store, task
        self._key = f"kombu:decoding:{task.id}"
        self._count = 0

    def begin(self) -> bool:
        """Returns False if it has made the task a dead letter."""
        # Counting takes a commit, which must not slow a first delivery or block during an outage.
        if self._task.is_redelivered and self._task.is_connected:
            change = Change(increment=IncrementChange(key=self._key, ttl_ms=COUNTER_TTL_MS))
            with suppress(TaskmeshError), writing_as(self._task._writer):
                self._count = self._store.transact(self._transaction_of(change)).number
        if self._count <= MAX_INTERRUPTIONS:
            return True
        self.finish()
        reason = "workers repeatedly exited while decoding it: check its body and its serializer"
        self._task.fail("WorkerLostError", reason)
        return False

    def finish(self) -> None:
        count, self._count = self._count, 0
        if count == 0:
            return
        reset = self._transaction_of(Store.set_change(self._key, None))
        if count == 1:
            self._store.start(reset)
        else:
            # The next message may kill the worker, and lost resets must not add up.
            with suppress(TaskmeshError):
                self._store.transact(reset)

    def _transaction_of(self, change: Change) -> Transaction:
        return Transaction(queue=self._task.queue, changes=[change])
