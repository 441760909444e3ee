"""The Celery and native tasks of the soak test.

Run as a script, it submits them, and prints the rounds that it has completed for each line that it
reads.
"""

import itertools
import json
import sys
import threading
import time
import warnings
from collections.abc import Callable
from typing import Any, NoReturn

import taskmesh.celery  # noqa: F401
from celery import Celery, chord
from taskmesh import App, current_task

TIMEOUT_SECONDS = 120
STEADY_WORKER = "celery@steady"
TEXT = "x" * 1_000
PHOTOS = 3

# Otherwise every worker in a container prints it.
warnings.filterwarnings("ignore", ".*superuser privileges")

celery = Celery("application", broker="taskmesh://", backend="taskmesh://")
celery.conf.update(task_acks_late=True, worker_send_task_events=True, result_expires=120)
app = App()
progress: dict[str, dict[str, int]] = {}


@celery.task(name="echo")
def echo(value: object) -> object:
    time.sleep(0.02)
    return value


@celery.task(name="fails_once", bind=True)
def fails_once(self: Any) -> None:
    if self.request.retries == 0:
        raise self.retry(countdown=1)


@app.task(queue="albums", uses={"storage": 1})
def resize(photo: int) -> int:
    current_task().stream(TEXT)
    return photo


@app.workflow(queue="albums")
def album(photos: int) -> int:
    ctx = current_task()
    ctx.step("list", str, TEXT)
    ctx.sleep("settle", 0.5)
    app.submit_many(resize.with_options(key=str(at)).submission(at) for at in range(photos))
    return sum(child.result for child in ctx.wait_for_children().results())


def run_celery_tasks(at: int) -> None:
    fails_once.apply_async(ignore_result=True)
    header = [echo.s(TEXT) for _ in range(5)]
    chord(header, echo.si(at) | echo.s()).delay().get(TIMEOUT_SECONDS)


def use_celery_queue(at: int) -> None:
    """The remote control has a reply queue of its own for each caller."""
    queue, options = f"export-{at}", {"destination": [STEADY_WORKER], "reply": True}
    with Celery(broker="taskmesh://", set_as_current=False) as caller:
        caller.control.add_consumer(queue, timeout=TIMEOUT_SECONDS, **options)
        echo.apply_async([at], queue=queue).get(TIMEOUT_SECONDS)
        caller.control.cancel_consumer(queue, timeout=TIMEOUT_SECONDS, **options)
        with caller.connection_for_write() as connection:
            # As on Redis, a connection deletes only the bindings that it has declared.
            declared = caller.amqp.queues[queue](connection.default_channel)
            declared.declare()
            declared.delete()


def run_workflow(_: int) -> None:
    handle = album.submit(PHOTOS)
    streamed = {item.task_id for item in handle.stream(descendants=True) if item.type == "chunk"}
    handle.result(timeout=TIMEOUT_SECONDS)
    if len(streamed) != PHOTOS:
        raise RuntimeError(f"{len(streamed)} of {PHOTOS} children of {handle.id} have streamed")


def repeat(name: str, interval_seconds: float, run_round: Callable[[int], None]) -> NoReturn:
    counts = progress[name] = {"rounds": 0, "failures": 0}
    rounds = itertools.count()
    while True:
        next_at = time.monotonic() + interval_seconds
        try:
            run_round(next(rounds))
            counts["rounds"] += 1
        except Exception as error:  # noqa: BLE001
            counts["failures"] += 1
            print(f"{name}: {error!r}", file=sys.stderr)
        time.sleep(max(0, next_at - time.monotonic()))


if __name__ == "__main__":
    while not celery.control.ping([STEADY_WORKER]):
        pass
    app.limits.set("storage", concurrency=2)
    for load in (
        ("Celery tasks", 2, run_celery_tasks),
        ("Celery queues", 10, use_celery_queue),
        ("Python workflows", 2, run_workflow),
    ):
        threading.Thread(target=repeat, args=load, daemon=True).start()
    for _ in sys.stdin:
        print(json.dumps(progress), flush=True)
