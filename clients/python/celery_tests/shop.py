"""A Celery application that runs unchanged on Redis and on a mesh. Its tasks write to a journal."""

import json
import os
import signal
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from celery import Celery, Task, chord, signals
from celery.exceptions import Reject
from celery.worker.request import Request
from kombu import Exchange, Queue
from kombu.common import Broadcast

import taskmesh.celery  # noqa: F401


def create(broker, backend):
    app = Celery("shop", broker=broker, backend=backend, set_as_current=False)
    app.conf.update(
        accept_content=["json", "pickle"],
        task_queues=[
            Queue("celery"),
            Queue("build:large", routing_key="build:large"),
            Queue("orders", Exchange("shop", type="topic"), "order.#"),
            Broadcast("everyone"),
        ],
        beat_schedule={"tick": {"task": "shop.note", "schedule": 1, "args": ["tick"]}},
        worker_proc_alive_timeout=60,
        worker_lost_wait=1,
    )
    return app


app = create(os.environ.get("SHOP_BROKER"), os.environ.get("SHOP_BACKEND"))


def write(entry):
    with open("journal", "a") as journal:
        journal.write(json.dumps(entry) + "\n")


class Audited(Task):
    def on_failure(self, error, *_):
        write(type(error).__name__)


@app.task(base=Audited)
def add(a, b):
    return a + b


# The nodes have an example handler of this name.
@app.task(name="process")
def total(numbers):
    return sum(numbers)


@app.task(acks_late=True)
def note(entry, seconds=0):
    time.sleep(seconds)
    write(entry)


@app.task(bind=True)
def flaky(self):
    if self.request.retries < 2:
        raise self.retry(countdown=0.1)
    return self.request.retries


@app.task(bind=True)
def route(self):
    return self.request.delivery_info["routing_key"]


@app.task(bind=True, acks_late=True)
def requeue(self):
    if not self.request.delivery_info["redelivered"]:
        raise Reject(requeue=True)
    return "redelivered"


@app.task
def crash(entry):
    write(entry)
    os.kill(os.getpid(), signal.SIGKILL)


def settle_directly(task, app, consumer):
    """A strategy that, like those for batches, announces requests without executing them."""

    def receive(message, body, ack, reject, callbacks):
        request = Request(message, on_ack=ack, on_reject=reject, app=app, task=task)
        signals.task_received.send(sender=consumer, request=request)
        owner, method = request.args
        getattr({"request": request, "message": message}[owner], method)()

    return receive


@app.task(Strategy="shop:settle_directly")
def settled(owner, method):
    raise AssertionError("its strategy does not run it")


class SecondChance(Request):
    def on_failure(self, *args, **kwargs):
        if not self.delivery_info["redelivered"]:
            self.message.requeue()
            self.acknowledged = True
        super().on_failure(*args, **kwargs)


@app.task(bind=True, acks_late=True, Request=SecondChance)
def fails_first(self):
    assert self.request.delivery_info["redelivered"]


@app.task
def digest(data):
    return zlib.crc32(data.encode() if isinstance(data, str) else data)


@app.task
def hold(entry):
    """Runs until a file of this name exists."""
    write(entry)
    while not Path(entry).exists():
        time.sleep(0.02)


@app.task(acks_late=True)
def hold_late(entry):
    hold(entry)


@app.task(bind=True, max_retries=1)
def doomed(self, entry):
    write(f"{entry} {self.request.retries}")
    raise self.retry(countdown=3600)


@app.task(bind=True, acks_late=True, autoretry_for=[KeyError], default_retry_delay=0)
def busy(self):
    """Makes every kind of write, and returns 6."""
    self.update_state(state="PROGRESS", meta={"text": "x" * 2_000})
    if not self.request.retries:
        raise KeyError
    note.apply_async(["later"], countdown=0.1)
    (digest.s("x" * 1_100_000) | note.si("large")).delay()
    return self.replace(chord([add.s(n, n) for n in range(3)], total.s()))


@app.task
def note_from_thread(entry):
    with ThreadPoolExecutor() as pool:
        pool.submit(note.delay, entry).result()


@app.task
def forward(entry, seconds=0):
    write(entry)
    note.delay(f"{entry} forwarded")
    time.sleep(seconds)
