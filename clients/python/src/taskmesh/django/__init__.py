"""The Django integration. See docs/guide/django.md.

Importing it reads no settings, so settings.py can import `crontab`.
"""

from ..errors import SoftTimeoutError as SoftTimeLimitExceeded
from .celery_app import celery_app
from .celery_result import AsyncResult
from .celery_task import MaxRetriesExceededError, Retry, SharedTask, shared_task
from .crontab import crontab
from .deferred import submission_failed
from .registry import DjangoTask, app, task
from .unsupported import UnsupportedFeatureError

__all__ = [
    "AsyncResult",
    "DjangoTask",
    "MaxRetriesExceededError",
    "Retry",
    "SharedTask",
    "SoftTimeLimitExceeded",
    "UnsupportedFeatureError",
    "app",
    "celery_app",
    "crontab",
    "shared_task",
    "submission_failed",
    "task",
]
