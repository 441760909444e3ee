"""Sends the outcomes, progress and logs of a worker's attempts. Used only in the background loop."""

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from ..gen.worker_service_pb2 import (
    TaskLog,
    TaskLogs,
    TaskProgress,
    TaskProgresses,
    TaskReport,
    TaskReports,
)
from .attempt import Attempt
from .node_stream import NodeStream
from .report_window import ReportWindow

#: Small, so that a stream that a proxy resets still delivers some. A larger item is sent alone.
MAX_MESSAGE_BYTES = 65_536
MAX_LINES_PER_LOG = 100
#: How long reports are collected while tasks wait for a slot. Larger batches cost the mesh less.
REPORT_BATCH_SECONDS = 0.005


class Reporter:
    """:param attempts: the worker's current attempts, by task ID"""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, stream: NodeStream, attempts: Mapping[str, Attempt]
    ) -> None:
        self._loop, self._stream, self._attempts = loop, stream, attempts
        self.window = ReportWindow()
        self.has_progress_and_logs = True
        self._unsent: list[TaskReport] = []
        self._report_timer: asyncio.TimerHandle | None = None

    def add(self, report: TaskReport, may_wait: bool) -> None:
        self._unsent.append(report)
        if not may_wait:
            self._loop.call_soon(self.flush)
        elif self._report_timer is None:
            self._report_timer = self._loop.call_later(REPORT_BATCH_SECONDS, self.flush)

    def flush(self) -> None:
        if self._report_timer is not None:
            self._report_timer.cancel()
            self._report_timer = None
        if not self._unsent:
            return
        unsent, self._unsent = self._unsent, []
        self.send_reports(report for report in unsent if self._is_unconfirmed(report))

    def _is_unconfirmed(self, report: TaskReport) -> bool:
        attempt = self._attempts.get(report.task_id)
        return attempt is not None and attempt.assigned.fence == report.fence

    def resend_reports(self) -> None:
        self.send_reports(
            one.report
            for one in self._attempts.values()
            if one.report is not None and one.pending_abort is None and one.chunk_wait is None
        )

    def send_reports(self, new_reports: Iterable[TaskReport] = ()) -> None:
        """Needs no lease: the leader accepts a report unless the log has ended its attempt."""
        reports = self.window.admit(new_reports)
        if reports:
            # Send progress and logs first, because the mesh ignores them after the report.
            self.send_progress_and_logs()
        for batch in in_batches(reports):
            self._stream.send(reports=TaskReports(reports=batch))

    def send_progress_and_logs(self) -> None:
        if not (self.has_progress_and_logs and self._stream.is_open):
            return
        progress, logs = [], []
        for id, attempt in self._attempts.items():
            current = attempt.current
            latest = current._take_progress()
            if latest is None and not current.lines:
                continue
            key: dict[str, Any] = {"task_id": id, "fence": attempt.assigned.fence}
            if latest is not None:
                progress.append(TaskProgress(**key, percent=latest.percent, data=latest.data))
            while current.lines:
                count = min(len(current.lines), MAX_LINES_PER_LOG)
                lines = [current.lines.popleft() for _ in range(count)]
                logs.append(TaskLog(**key, lines=lines))
        for progress_batch in in_batches(progress):
            self._stream.send(progress=TaskProgresses(tasks=progress_batch))
        for log_batch in in_batches(logs):
            self._stream.send(logs=TaskLogs(tasks=log_batch))


def in_batches[T: (TaskLog, TaskProgress, TaskReport)](items: Iterable[T]) -> Iterator[list[T]]:
    """Splits the items into groups that each fit in one message."""
    batch: list[T] = []
    size = 0
    for item in items:
        size += item.ByteSize() + 8
        if batch and size > MAX_MESSAGE_BYTES:
            yield batch
            batch, size = [], item.ByteSize()
        batch.append(item)
    if batch:
        yield batch
