"""A Celery application whose releases differ only in the variable BROKER."""

import json
import os

from celery import Celery
from kombu import Exchange, Queue

import taskmesh.celery  # noqa: F401


def create(broker, backend=None, **options):
    app = Celery("store", broker=broker, backend=backend, set_as_current=False)
    orders = Exchange("orders", type="topic")
    app.conf.update(
        accept_content=["json", "pickle"],
        broker_transport_options=options,
        task_queues=[
            Queue("celery"),
            Queue("mail:bulk", routing_key="mail"),
            Queue("imports", routing_key="imports"),
            Queue("exports", routing_key="exports"),
            Queue("audit", orders, "order.#"),
            Queue("billing", orders, "order.paid"),
        ],
    )
    return app


app = create(
    os.environ.get("BROKER"), os.environ.get("BACKEND"), **json.loads(os.getenv("OPTIONS", "{}"))
)


@app.task(name="note")
def note(entry):
    with open("journal", "a") as journal:
        journal.write(f"{entry}\n")


@app.task(name="note_on_retry", bind=True, acks_late=True)
def note_on_retry(self, entry):
    if not self.request.retries:
        raise self.retry(countdown=1)
    note(entry)
