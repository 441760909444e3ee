"""Python client and worker for taskmesh. See docs/guide/python.md."""

from .app import App, Task
from .current_task import CurrentTask, current_task
from .errors import (
    NonRetryableError,
    RefusedError,
    RetryAfterError,
    TaskFailedError,
    TaskmeshError,
    TimedOutError,
    UnavailableError,
)
from .handle import Handle
from .listing import Listing
from .queues import PerKey, Queue, Rate
from .schedules import Schedule
from .task_info import AttemptInfo, Backoff, TaskInfo
from .tls import Tls
from .worker import Worker

__all__ = [
    "App",
    "AttemptInfo",
    "Backoff",
    "CurrentTask",
    "Handle",
    "Listing",
    "NonRetryableError",
    "PerKey",
    "Queue",
    "Rate",
    "RefusedError",
    "RetryAfterError",
    "Schedule",
    "Task",
    "TaskFailedError",
    "TaskInfo",
    "TaskmeshError",
    "TimedOutError",
    "Tls",
    "UnavailableError",
    "Worker",
    "current_task",
]
