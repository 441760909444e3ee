"""The application, queues and worker that Celery's cases use.

The broker and the result backend are the Redis at BENCH_REDIS_URL, or else the mesh.
"""

import json
import os
import subprocess
import sys
import warnings
from functools import cache
from typing import Any

from celery import Celery, Task, group
from celery.result import AsyncResult, GroupResult
from kombu import Exchange, Queue
from serve import new_name

import taskmesh.celery  # noqa: F401
from taskmesh import App
from taskmesh.celery.submissions import submission_of
from taskmesh.gen.transaction_pb2 import Change, Transaction
from taskmesh.transport.writes import new_id

REDIS_URL = os.environ.get("BENCH_REDIS_URL")
WORKER = "worker@bench"
#: The tasks of a group.
FEW = 20
BATCH = 1_000

# Otherwise every worker in a container prints it.
warnings.filterwarnings("ignore", ".*superuser privileges")

app = Celery("bench", broker=REDIS_URL or "taskmesh://", backend=REDIS_URL or "taskmesh://")
app.conf.task_default_queue = "served"


@app.task(name="succeed")
def succeed(*_: Any) -> int:
    return 1


@app.task(name="retry_once", bind=True)
def retry_once(task: Task) -> None:
    if not task.request.retries:
        task.retry(countdown=0)


@app.task(name="report", bind=True)
def report(task: Task) -> None:
    task.update_state(state="PROGRESS", meta={"percent": 50})


@cache
def start_worker() -> None:
    """It serves only the default queue, and stops with this process's group."""
    options = ["--concurrency", "2", "--hostname", WORKER, "--without-mingle"]
    command = [sys.executable, "-m", "celery", "--quiet", "-A", __name__, "worker", *options]
    subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)


@cache
def mesh() -> App:
    return App()


class Fixture:
    """A queue of `jobs` waiting messages, bound to a direct and a topic exchange."""

    def __init__(self, jobs: int) -> None:
        start_worker()
        self.jobs = jobs
        self.queue = self.full_queue()
        self.direct, self.topic = new_name(), new_name()
        with app.connection_for_write() as connection:
            Queue(self.queue, Exchange(self.direct, "direct"), "mail.eu")(connection).declare()
            Queue(self.queue, Exchange(self.topic, "topic"), "mail.*")(connection).declare()
        self.result_id = self.finished().id
        self.group_id = self.saved_group().id

    def publish(self, **options: Any) -> AsyncResult:
        return succeed.apply_async(queue=self.queue, **options)

    def route(self, exchange: str) -> AsyncResult:
        return succeed.apply_async(exchange=exchange, routing_key="mail.eu")

    def full_queue(self) -> str:
        """Copies one message in bulk, because publishing 50,000 takes a minute."""
        queue = new_name()
        succeed.apply_async(queue=queue)
        for left in range(self.jobs - 1, 0, -BATCH):
            (_copy_in_redis if REDIS_URL else _copy_in_mesh)(queue, min(left, BATCH))
        return queue

    def finished(self) -> AsyncResult:
        result = succeed.delay()
        result.get()
        return result

    def saved_group(self) -> GroupResult:
        result = few_tasks().delay()
        result.get()
        return result.save()


def few_tasks() -> group:
    return group([succeed.s() for _ in range(FEW)])


def _copy_in_redis(queue: str, count: int) -> None:
    redis = app.backend.client
    redis.lpush(queue, *[redis.lindex(queue, 0)] * count)


def _copy_in_mesh(queue: str, count: int) -> None:
    original = mesh().find(queue=queue)
    assert original is not None

    def copy() -> Change:
        change = submission_of(queue, new_name())
        task = change.submit.request
        task.id, task.type, task.data = new_id(), original.type, json.dumps(original.data)
        return change

    mesh().store.transact(Transaction(queue=queue, changes=[copy() for _ in range(count)]))
