"""Tasks for the Celery worker. Run as a script, this is a producer like program.mjs."""

import json
import sys
import time

from celery import Celery

app = Celery()


@app.task(name="noop")
def noop(text: str) -> None:
    pass


@app.task(name="sleep_10ms")
def sleep_10ms(text: str) -> None:
    time.sleep(0.01)


if __name__ == "__main__":
    with app.producer_or_acquire() as producer:
        for line in sys.stdin:
            load = json.loads(line)
            data = {"text": "x" * load["bytes"]}
            for _ in range(load["tasks"]):
                app.send_task(load["type"], kwargs=data, queue=sys.argv[1], producer=producer)
            print(flush=True)
