"""Python client and worker for taskmesh. See docs/guide/python.md."""

import sys as _sys

from .app import App, Task
from .consumer import Consumer, HeldTask
from .current_task import CurrentTask, current_task
from .errors import (
    InvalidEventError,
    NonRetryableError,
    RefusedError,
    ReplayDivergedError,
    RetryAfterError,
    SoftTimeoutError,
    StepTimeoutError,
    TaskFailedError,
    TaskmeshError,
    TimedOutError,
    UnavailableError,
)
from .family import Children, TaskResult
from .handle import Handle
from .listing import Listing
from .options import Submission
from .queues import PerKey, Queue, QueueRetention, Rate
from .schedules import Schedule, ScheduleSpec, SyncResult
from .step_options import Step
from .store import Store, Subscription
from .task_info import (
    AttemptInfo,
    Backoff,
    ChildCounts,
    Debounce,
    ErrorCause,
    JobInfo,
    Retention,
    StepFailure,
    StepInfo,
    SuspensionInfo,
    TaskInfo,
)
from .tls import Tls
from .watch import EndedAttempt, TaskChange, Watch
from .worker import Worker

__all__ = [
    "App",
    "AttemptInfo",
    "Backoff",
    "ChildCounts",
    "Children",
    "Consumer",
    "CurrentTask",
    "Debounce",
    "EndedAttempt",
    "ErrorCause",
    "Handle",
    "HeldTask",
    "InvalidEventError",
    "JobInfo",
    "Listing",
    "NonRetryableError",
    "PerKey",
    "Queue",
    "QueueRetention",
    "Rate",
    "RefusedError",
    "ReplayDivergedError",
    "Retention",
    "RetryAfterError",
    "Schedule",
    "ScheduleSpec",
    "SoftTimeoutError",
    "Step",
    "StepFailure",
    "StepInfo",
    "StepTimeoutError",
    "Store",
    "Submission",
    "Subscription",
    "SuspensionInfo",
    "SyncResult",
    "Task",
    "TaskChange",
    "TaskFailedError",
    "TaskInfo",
    "TaskResult",
    "TaskmeshError",
    "TimedOutError",
    "Tls",
    "UnavailableError",
    "Watch",
    "Worker",
    "current_task",
]

# Earlier releases had these modules at the top level.
for _name in ("branches", "call_record", "step_failures", "timeouts", "turns"):
    globals()[_name] = _sys.modules[f"{__name__}.{_name}"] = _sys.modules[
        f"{__name__}.replay.{_name}"
    ]
