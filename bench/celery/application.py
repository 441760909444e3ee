"""The Celery application of the benchmark. Run as a script, it is the producer.

Tasks append the time to the file BENCH_LOG, so that progress is measured without the broker.
"""

import json
import os
import sys
import threading
import time
import warnings
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from typing import NoReturn

import taskmesh.celery  # noqa: F401
from celery import Celery
from celery.worker.consumer import Consumer

STEADY_INTERVAL_SECONDS = 0.05
PUBLISH_OPTIONS: dict[str, float] = json.loads(os.environ["BENCH_PUBLISH_OPTIONS"])

# Otherwise every worker in a container prints it.
warnings.filterwarnings("ignore", ".*superuser privileges")

# With quorum queues, this step declares 28 more on every node before a worker consumes, and retries
# a frozen node. That would slow RabbitMQ's failover, and no task here has an ETA.
Consumer.Blueprint.default_steps = [
    step for step in Consumer.Blueprint.default_steps if not step.endswith(":DelayedDelivery")
]

app = Celery(broker=os.environ["CELERY_BROKER_URL"])
app.conf.update(json.loads(os.environ["BENCH_CONFIG"]))
app.conf.task_acks_late = os.environ.get("BENCH_ACKS_LATE") == "true"


@cache
def log_descriptor() -> int:
    return os.open(os.environ["BENCH_LOG"], os.O_WRONLY | os.O_APPEND)


def log_time() -> None:
    os.write(log_descriptor(), b"%.3f\n" % (time.time() * 1000))


@app.task(name="noop")
def noop() -> None:
    log_time()


@app.task(name="sleep_10ms")
def sleep_10ms() -> None:
    time.sleep(0.01)
    log_time()


@app.task(name="hold", acks_late=True)
def hold() -> None:
    log_time()
    threading.Event().wait()


def submit(type: str, queue: str, tasks: int, threads: int) -> list[float]:
    """Returns the duration of each call in milliseconds."""
    task = app.tasks[type]

    def call(_: int) -> float:
        started_at = time.perf_counter()
        # This is delay() with a queue.
        task.apply_async(queue=queue, **PUBLISH_OPTIONS)
        return (time.perf_counter() - started_at) * 1000

    with ThreadPoolExecutor(threads) as pool:
        return list((map if threads == 1 else pool.map)(call, range(tasks)))


def submit_steadily(queue: str) -> NoReturn:
    """Makes one call at a time, and logs the time of each failure."""
    while True:
        next_at = time.monotonic() + STEADY_INTERVAL_SECONDS
        try:
            noop.apply_async(queue=queue, **PUBLISH_OPTIONS)
        except Exception as error:  # noqa: BLE001
            print(f"a call failed: {error!r}", file=sys.stderr)
            log_time()
        time.sleep(max(0, next_at - time.monotonic()))


if __name__ == "__main__":
    if len(sys.argv) > 1:
        submit_steadily(sys.argv[1])
    for line in sys.stdin:
        print(json.dumps(submit(**json.loads(line))), flush=True)
