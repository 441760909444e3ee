"""A Celery application on default settings, which records its calls in a journal.

Run it to publish tasks: celery_application.py workflows|plain INTERVAL_MS
With workflows, every task is delayed and fails once.
"""

import json
import os
import sys
import time
import uuid

from celery import Celery

import taskmesh.celery  # noqa: F401

options = f"?tls={os.environ['CERTS']}" if "CERTS" in os.environ else ""
app = Celery("shop", broker=f"taskmesh://{options}")


def record(event, data, **details):
    entry = {"kind": "Celery", "event": event, **data, "atMs": time.time() * 1000, **details}
    with open(os.environ["JOURNAL"], "a") as journal:
        journal.write(json.dumps(entry) + "\n")


@app.task(name="invoice", bind=True)
def invoice(self, data, fails_once):
    if fails_once and self.request.retries == 0:
        raise self.retry(countdown=0.1)
    record("finished", data)


if __name__ == "__main__":
    has_workflows = sys.argv[1] == "workflows"
    while True:
        data = {"id": str(uuid.uuid4()), "sentAtMs": time.time() * 1000}
        try:
            invoice.apply_async([data, has_workflows], countdown=0.1 if has_workflows else None)
            record("acknowledged", data)
        except Exception as error:
            record("failed", data, error=repr(error))
        time.sleep(int(sys.argv[2]) / 1000)
