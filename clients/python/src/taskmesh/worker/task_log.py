"""The bridge from `logging` to the running task's log."""

import json
import logging

from ..gen.task_log_pb2 import TaskLogLine
from ..log_text import MAX_CHARACTERS, sanitize_text
from ..steps.current_task import running_task


class TaskLogHandler(logging.Handler):
    """Collects a handler's log records for `GET /tasks/{id}/logs`, with `extra` as fields."""

    OWN_FIELDS = frozenset(logging.makeLogRecord({}).__dict__) | {"message", "asctime", "taskName"}

    def emit(self, record: logging.LogRecord) -> None:
        task = running_task()
        if task is None:
            return
        try:
            extra = {key: record.__dict__[key] for key in record.__dict__.keys() - self.OWN_FIELDS}
            fields = json.dumps(extra, default=str) if extra else ""
            line = TaskLogLine(
                at_ms=round(record.created * 1000),
                attempt=task.attempt,
                level=level_of(record.levelno),
                message=sanitize_text(self.format(record), MAX_CHARACTERS),
                fields=fields if len(fields) <= MAX_CHARACTERS else "",
            )
            task.lines.append(line)
        except Exception:
            self.handleError(record)


def level_of(number: int) -> str:
    if number >= logging.ERROR:
        return "error"
    if number >= logging.WARNING:
        return "warn"
    return "info" if number >= logging.INFO else "debug"
