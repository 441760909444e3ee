"""Limits the large results that are sent but not yet in the log.

Keepalives share their stream, and a worker whose keepalives wait too long reconnects and sends
everything again.
"""

from __future__ import annotations

from collections.abc import Iterable

from .gen.worker_service_pb2 import TaskReport

MAX_UNCONFIRMED_BYTES = 1_048_576
#: Smaller reports are never held back.
LARGE_REPORT_BYTES = 2_048


class ReportWindow:
    def __init__(self) -> None:
        #: Large reports that wait for room, by task ID and oldest first.
        self._held: dict[str, TaskReport] = {}
        #: Sizes of the large reports that were sent, by task ID.
        self._sent_bytes: dict[str, int] = {}

    def admit(self, reports: Iterable[TaskReport] = ()) -> list[TaskReport]:
        """Returns the reports to send now, including held ones for which there is room."""
        admitted = []
        for report in reports:
            if report.ByteSize() < LARGE_REPORT_BYTES:
                admitted.append(report)
            elif report.task_id not in self._sent_bytes:
                self._held[report.task_id] = report
        while self._held and sum(self._sent_bytes.values()) < MAX_UNCONFIRMED_BYTES:
            report = self._held.pop(next(iter(self._held)))
            self._sent_bytes[report.task_id] = report.ByteSize()
            admitted.append(report)
        return admitted

    def forget(self, task_id: str) -> None:
        """The task's attempt has ended."""
        self._held.pop(task_id, None)
        self._sent_bytes.pop(task_id, None)

    def reset(self) -> None:
        """What was sent may have been lost."""
        self._held.clear()
        self._sent_bytes.clear()
