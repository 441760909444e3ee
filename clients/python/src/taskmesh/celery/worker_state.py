"""What the transport knows about the Celery worker of its process."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from .message import Message


@dataclass
class CeleryWorker:
    """The Celery worker that this process, or its parent, runs."""

    pid: int = 0
    name: str = "kombu"
    types: Sequence[str] = ()
    #: Added to the prefetch count, which does not cover running tasks that are acknowledged.
    extra_slots: int = 0
    controller: Any = None
    heartbeat_seconds: float = 2.0
    #: The slots of skipped requests that the pool has yet to get back.
    slots_to_free: int = 0

    def sees_start_of(self, message: Message) -> bool:
        """Another strategy may run the task without its request."""
        task = self.controller and self.controller.app.tasks.get(str(message.headers.get("task")))
        return bool(task and task.Strategy == "celery.worker.strategy:default")


celery_worker = CeleryWorker()
