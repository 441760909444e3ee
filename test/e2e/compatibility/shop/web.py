"""Submits the tasks of tasks.py, as web.mjs does. The arguments name the functions to run."""

import sys
from datetime import UTC, datetime
from decimal import Decimal

import tasks
from services import record, repeat_until_stopped
from tasks import app

from taskmesh import Debounce, PerKey

HOUR = 3600


def submit(task, name, *args, **options):
    return task.with_options(**options).submit(f"py {name}", *args)


def submit_with_keys(text):
    submit(tasks.email, "idempotent", text, idempotency_key="py-request")
    submit(tasks.email, "unique", text, unique_key="py-user", delay=HOUR)
    submit(tasks.email, "debounced", text, debounce=Debounce("py-page", delay=HOUR))


def remind(name, **options):
    submit(tasks.remind, name, datetime(2030, 1, 31, 9, tzinfo=UTC), **options)


def open_shop():
    app.queues.limit("py-ledger", per_key=PerKey(ordered=True))
    app.queues.limit("py-exports", concurrency=1)
    app.queues.pause("py-paused")
    submit_with_keys("first")
    remind("delayed", delay=HOUR)
    submit(tasks.webhook, "backoff")
    submit(tasks.invoice, "dead")
    submit(tasks.email, "cancelled", "sent", delay=HOUR).cancel()
    running = submit(tasks.export, "running")
    submit(tasks.export, "pending")
    submit(tasks.summary, "dependent", after=[running.id])
    submit(tasks.email, "paused", "sent", queue="py-paused")
    for amount in ["100.00", "-30.00", "-20.00"]:
        submit(tasks.post, "ledger", Decimal(amount), concurrency_key="ada")
    for name in ["approved", "rejected", "withdrawn"]:
        submit(tasks.order, name)
    submit(tasks.trip, "trip")
    submit(tasks.subscription, "subscription")
    submit(tasks.trial, "trial")
    submit(tasks.album, "album", ["a.png", "bb.png"])
    submit(tasks.avatar, "avatar", "ccc.png")


def serve():
    def request(name):
        submit(tasks.order, name).send_event("approval", True)
        record(f"py {name}", "acknowledged")

    app.schedules.put("py-rates", 2, "py.email", {"id": "py schedule", "text": "tick"})
    repeat_until_stopped(request)


def close_shop():
    submit_with_keys("second")
    remind("reminder")
    submit(tasks.post, "ledger", Decimal("5.00"), concurrency_key="ada")
    app.queues.resume("py-paused")


for action in sys.argv[1:]:
    {"open": open_shop, "serve": serve, "close": close_shop}[action]()
