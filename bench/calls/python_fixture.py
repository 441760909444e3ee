"""The queues, tasks and worker that the cases of the Python SDK use."""

import asyncio
import logging
import threading
import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

from serve import new_name

from taskmesh import App, CurrentTask, Handle, NonRetryableError, Submission, Worker, current_task

HOUR_SECONDS = 3600
DATA = {"to": "ada@example.com"}
YEARLY = "0 0 1 1 *"
#: No worker has this label, so the task stays pending.
UNSERVED: dict[str, Any] = {"requires": ["nobody"]}
#: The tasks of a batch, and those that a bulk action selects among the others.
FEW = 20
BATCH = 5_000
POLL_SECONDS = 0.005

# A worker logs each task that fails.
logging.disable()

app = App()

#: The task `call` runs the one that its argument names.
HANDLER_CALLS: dict[str, Callable[[CurrentTask], object]] = {
    "progress": lambda task: task.progress(50),
    "stream": lambda task: task.stream("chunk"),
    "step": lambda task: task.step("step", int),
    "each": lambda task: task.each("each", [1, 2], lambda _: task.step("step", int), key=str),
    "now": lambda task: task.now(),
    "patched": lambda task: task.patched("patch"),
    "sleep": lambda task: task.sleep("sleep", 0.001),
    "sleep_until": lambda task: task.sleep_until("sleep", datetime(2000, 1, 1, tzinfo=UTC)),
    "wait_for_event": lambda task: task.wait_for_event("event", 0.001),
    "invoke": lambda _: succeed.invoke(),
    "wait_for_children": lambda task: (succeed.submit(), task.wait_for_children()),
    "results": lambda task: task.results(),
}


@app.task(name="succeed")
def succeed(to: str = "") -> int:
    return 1


@app.task(name="fail")
def fail(to: str) -> None:
    raise NonRetryableError("failed")


@app.workflow(name="call")
def call(name: str) -> None:
    HANDLER_CALLS[name](_running_task())


@app.workflow(name="stop")
def stop(to: str) -> None:
    # A result that cannot be stored stops its task.
    _running_task().step("step", object)


def _running_task() -> CurrentTask:
    task = current_task()
    assert task is not None
    return task


class Fixture:
    """A queue of `jobs` tasks. A tenth each is completed, dead and scheduled."""

    def __init__(self, jobs: int) -> None:
        self.queue, tenth = new_name(), jobs // 10
        worker = Worker(app, queues=[self.queue, "default"])
        threading.Thread(target=asyncio.run, args=[worker.run()], daemon=True).start()
        self.task = self.pending(unique_key="known")
        self.submit_all(tenth, "succeed")
        self.submit_all(tenth, "fail")
        while (app.queues.get(self.queue).counts or {}).get("dead", 0) < tenth:
            time.sleep(POLL_SECONDS)
        self.submit_all(tenth, "succeed", delay=HOUR_SECONDS)
        self.submit_all(7 * tenth, "succeed", **UNSERVED)
        self.workflow = self.finished("call", {"name": "each"})
        app.keys.limit("known", concurrency=10)
        app.limits.set("known", concurrency=10)
        app.schedules.put("known", YEARLY, "succeed")
        app.store.set(self.queue, "known", "1")

    def submit_all(self, count: int, type: str, **options: Any) -> None:
        for left in range(count, 0, -BATCH):
            task = Submission(type, DATA, {"queue": self.queue, **options})
            app.submit_many([task] * min(left, BATCH))

    def pending(self, **options: Any) -> Handle[Any]:
        return app.submit("succeed", DATA, queue=self.queue, **UNSERVED, **options)

    def cancelled(self) -> Handle[Any]:
        task = self.pending()
        task.cancel()
        return task

    def finished(self, type: str, data: Any = DATA) -> Handle[Any]:
        task = app.submit(type, data, queue=self.queue)
        task.wait()
        return task

    def stopped(self) -> Handle[Any]:
        return self.finished("stop")

    def few_pending(self) -> dict[str, Any]:
        """Returns a filter for a few new tasks among the others."""
        key = new_name()
        self.submit_all(FEW, "succeed", concurrency_key=key, **UNSERVED)
        return {"queue": self.queue, "concurrency_key": key}

    def few_cancelled(self) -> dict[str, Any]:
        filters = self.few_pending()
        app.cancel_many(**filters)
        return {**filters, "status": "cancelled"}
