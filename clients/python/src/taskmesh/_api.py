"""The exports of the package."""

from .client.app import App, Task
from .client.batch import BatchItem
from .client.handle import Handle
from .client.limits import KeyInfo, KeyRemoval, KeySettings, Limit
from .client.options import Submission
from .client.preview import BulkPreview, BulkResult
from .client.queues import PerKey, Queue, QueueRetention, Rate
from .client.schedules import Schedule, ScheduleSpec, SyncResult
from .client.store import Store, Subscription
from .client.stream import StreamItem
from .client.watch import EndedAttempt, TaskChange, Watch
from .errors import (
    ChildFailedError,
    InvalidDataError,
    InvalidEventError,
    NonRetryableError,
    RefusedError,
    RetryAfterError,
    SoftTimeoutError,
    StepTimeoutError,
    TaskFailedError,
    TaskmeshError,
    TaskStoppedError,
    TimedOutError,
    UnavailableError,
)
from .listing import Listing
from .steps.current_task import CurrentTask, current_task
from .steps.family import Children, TaskResult
from .steps.loop import new_event_loop
from .steps.step_options import Step
from .task_info import (
    AttemptInfo,
    Backoff,
    ChildCounts,
    Debounce,
    ErrorCause,
    JobInfo,
    Retention,
    RollbackInfo,
    StepFailure,
    StepInfo,
    SuspensionInfo,
    TaskInfo,
)
from .transport.tls import Tls
from .worker.consumer import Consumer, HeldTask
from .worker.worker import Worker

__all__ = [
    "App",
    "AttemptInfo",
    "Backoff",
    "BatchItem",
    "BulkPreview",
    "BulkResult",
    "ChildCounts",
    "ChildFailedError",
    "Children",
    "Consumer",
    "CurrentTask",
    "Debounce",
    "EndedAttempt",
    "ErrorCause",
    "Handle",
    "HeldTask",
    "InvalidDataError",
    "InvalidEventError",
    "JobInfo",
    "KeyInfo",
    "KeyRemoval",
    "KeySettings",
    "Limit",
    "Listing",
    "NonRetryableError",
    "PerKey",
    "Queue",
    "QueueRetention",
    "Rate",
    "RefusedError",
    "Retention",
    "RetryAfterError",
    "RollbackInfo",
    "Schedule",
    "ScheduleSpec",
    "SoftTimeoutError",
    "Step",
    "StepFailure",
    "StepInfo",
    "StepTimeoutError",
    "Store",
    "StreamItem",
    "Submission",
    "Subscription",
    "SuspensionInfo",
    "SyncResult",
    "Task",
    "TaskChange",
    "TaskFailedError",
    "TaskInfo",
    "TaskResult",
    "TaskStoppedError",
    "TaskmeshError",
    "TimedOutError",
    "Tls",
    "UnavailableError",
    "Watch",
    "Worker",
    "current_task",
    "new_event_loop",
]
