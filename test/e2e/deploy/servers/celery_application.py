"""A Celery application whose tasks are delayed and fail once. Run it to publish them."""

import json
import os
import time
import uuid

from celery import Celery

import taskmesh.celery  # noqa: F401

app = Celery("shop", broker=f"taskmesh://?tls={os.environ['CERTS']}")


def record(event, data, **details):
    entry = {"kind": "Celery", "event": event, **data, "atMs": time.time() * 1000, **details}
    with open("journal.jsonl", "a") as journal:
        journal.write(json.dumps(entry) + "\n")


@app.task(name="invoice", bind=True)
def invoice(self, data):
    if self.request.retries == 0:
        raise self.retry(countdown=0.1)
    record("finished", data)


if __name__ == "__main__":
    while True:
        data = {"id": str(uuid.uuid4()), "sentAtMs": time.time() * 1000}
        try:
            invoice.apply_async([data], countdown=0.1)
            record("acknowledged", data)
        except Exception as error:
            record("failed", data, error=repr(error))
        time.sleep(0.5)
