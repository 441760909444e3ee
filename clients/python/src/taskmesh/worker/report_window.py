"""Limits the large results that are sent but not yet in the log.

Keepalives share their stream, and a worker whose keepalives wait too long reconnects and sends
everything again. A proxy may also limit the size of the stream.
"""

from collections import Counter
from collections.abc import Iterable

from ..gen.worker_service_pb2 import TaskReport

MAX_UNCONFIRMED_BYTES = 1_048_576
#: Smaller reports are held back only after a reset.
LARGE_REPORT_BYTES = 2_048
#: A report is undeliverable after this many resets of streams where it was the only large one.
MAX_RESETS = 4


class ReportWindow:
    def __init__(self) -> None:
        #: Reports that wait for capacity, by task ID and oldest first.
        self._queued: dict[str, TaskReport] = {}
        #: Sizes of the reports that were sent within the window, by task ID.
        self._sent_bytes: dict[str, int] = {}
        #: Limits their sum, except that one report may always be sent.
        self._window_bytes = MAX_UNCONFIRMED_BYTES
        self._resets: Counter[str] = Counter()

    def admit(self, reports: Iterable[TaskReport] = ()) -> list[TaskReport]:
        """Returns the reports to send now, including queued ones that now fit."""
        admitted = []
        is_fully_open = self._window_bytes == MAX_UNCONFIRMED_BYTES
        for report in reports:
            if is_fully_open and report.ByteSize() < LARGE_REPORT_BYTES:
                admitted.append(report)
            elif report.task_id not in self._sent_bytes:
                self._queued[report.task_id] = report
        while self._queued:
            report = next(iter(self._queued.values()))
            size = report.ByteSize()
            if self._sent_bytes and sum(self._sent_bytes.values()) + size > self._window_bytes:
                break
            self._sent_bytes[report.task_id] = size
            admitted.append(self._queued.pop(report.task_id))
        return admitted

    def forget(self, task_id: str) -> None:
        """The task's attempt has ended."""
        self._queued.pop(task_id, None)
        self._resets.pop(task_id, None)
        widened = self._window_bytes + self._sent_bytes.pop(task_id, 0)
        self._window_bytes = min(MAX_UNCONFIRMED_BYTES, widened)

    def clear(self) -> None:
        """Call it on a new stream, because the reports that were sent may have been lost."""
        self._queued.clear()
        self._sent_bytes.clear()

    def on_stream_reset(self) -> str | None:
        """Makes the next stream start with one report at a time.

        :returns: the ID of the task whose report is undeliverable, if there is one
        """
        self._window_bytes = 0
        if len(self._sent_bytes) != 1 or max(self._sent_bytes.values()) < LARGE_REPORT_BYTES:
            return None
        (task_id,) = self._sent_bytes
        self._resets[task_id] += 1
        if self._resets[task_id] < MAX_RESETS:
            return None
        del self._resets[task_id]
        return task_id
