"""A Celery application, with the key prefix in PREFIX. Its task prints its argument.

As a program, it publishes the messages in its argument: a list of `apply_async` options, in JSON.
"""

import json
import os
import sys

from celery import Celery

import taskmesh.celery  # noqa: F401

PREFIX = os.environ["PREFIX"]

app = Celery(f"{PREFIX}app", broker=f"taskmesh://{os.environ['TASKMESH_NODES'].split(',')[0]}")
app.conf.task_default_queue = os.environ["QUEUE"]
app.conf.worker_redirect_stdouts = False
if PREFIX:
    app.conf.broker_transport_options = {"global_keyprefix": PREFIX}


@app.task(name="echo")
def echo(text: str) -> None:
    print(f"ran {text}", flush=True)


if __name__ == "__main__":
    for options in json.loads(sys.argv[1]):
        if (following := options.pop("then", None)) is not None:
            options["link"] = echo.si(following)
        echo.apply_async(**options)
