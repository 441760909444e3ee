"""The shop's Celery tasks. As a script, it runs the functions that its arguments name."""

import sys
from datetime import UTC, datetime, timedelta

from celery import Celery, chain, chord
from services import is_outage, record, repeat_until_stopped

app = Celery("shop", broker="taskmesh://", backend="taskmesh://")
app.conf.broker_transport = "taskmesh.celery.transport:Transport"


@app.task(name="send", bind=True, acks_late=True)
def send(self, name, text):
    record(f"celery {name}", text, self.request.id)


@app.task(name="remind")
def remind(name, at):
    record(f"celery {name}", f"remind on {at.date()}")


@app.task(name="count", bind=True, max_retries=None, acks_late=True)
def count(self, rows, needs_service):
    if needs_service and is_outage():
        raise self.retry(countdown=3)
    return rows


@app.task(name="total")
def total(rows, name):
    record(f"celery {name}", f"{sum(rows) if isinstance(rows, list) else rows} rows")


def open_shop():
    now = datetime.now(UTC)
    remind.apply_async(("eta", datetime(2030, 1, 31, 9, tzinfo=UTC)), eta=now + timedelta(hours=1))
    chain(count.s(7, False), count.s(True), total.s("chain")).delay()
    chord([count.s(3, False), count.s(4, True)], total.s("chord")).delay()
    count.apply_async((7, False), task_id="stored").get(timeout=60)


def serve():
    def request(name):
        send.delay(name, "sent")
        record(f"celery {name}", "acknowledged")

    repeat_until_stopped(request)


def close_shop():
    total.delay(app.AsyncResult("stored").get(timeout=60), "result").get(timeout=60)


if __name__ == "__main__":
    for action in sys.argv[1:]:
        {"open": open_shop, "serve": serve, "close": close_shop}[action]()
