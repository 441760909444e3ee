"""The Python counterpart of application.mjs. See replace-nodes.ts."""

import asyncio
import json
import os
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any

import taskmesh

CHECK_TIMEOUT_SECONDS = 40
SUBMIT_INTERVAL_SECONDS = 0.5

Checks = dict[str, Callable[[], object]]

app = taskmesh.App()
replaced = threading.Event()
threads = ThreadPoolExecutor(16)


@app.task
def pooled() -> int:
    return taskmesh.current_task().step("first", lambda: 1)


def serve(served: taskmesh.App, **options: Any) -> None:
    started = taskmesh.Worker(served, **options)
    threads.submit(asyncio.run, started.run())
    started._registered.result()


def busy() -> None:
    client = taskmesh.App(timeout=600)
    runs: list[int] = []
    has_started = threading.Event()

    @client.task
    def count(number: int) -> None:
        runs.append(number)
        if number == 0:
            has_started.set()
            replaced.wait()
            taskmesh.current_task().step("after", lambda: 1)

    def produce() -> None:
        while not replaced.wait(SUBMIT_INTERVAL_SECONDS):
            handles.append(count.submit(len(handles)))

    def each_ran_once() -> None:
        producer.result()
        for handle in handles:
            handle.result()
        assert sorted(runs) == list(range(len(handles))), runs

    serve(client, lease=600, fast_takeover=False)
    handles = [count.submit(0)]
    has_started.wait()
    producer = threads.submit(produce)
    report({"busy client": producer.result, "busy worker and running task": each_ran_once})


def worker() -> None:
    serve(app, pool="process", concurrency=1, max_tasks_per_child=1)
    report({"idle worker and its pool process": lambda: pooled.submit().result()})


def waits() -> None:
    handle = app.submit("process", delay=3600)
    changes = taskmesh.App().watch(ids=[handle.id]).ready()
    cancellation = threads.submit(lambda: next(one for one in changes if one.status == "cancelled"))
    finish = threads.submit(handle.wait)
    report(
        {"cancel": handle.cancel, "result wait": finish.result, "event stream": cancellation.result}
    )


def idle() -> None:
    import django
    from celery import Celery
    from django.conf import settings

    import taskmesh.celery
    from taskmesh.django import shared_task

    settings.configure(INSTALLED_APPS=["taskmesh.django"])
    django.setup()
    publisher = Celery(broker="taskmesh://")

    @shared_task(name="process")
    def process() -> None: ...

    checks: Checks = {
        "idle client": lambda: app.submit("process"),
        "idle Django": process.delay,
        "idle Celery publisher": lambda: publisher.send_task("unserved", queue="unserved"),
    }
    for check in checks.values():
        check()
    report(checks | {"later client": lambda: taskmesh.App().submit("process")})


def celery() -> None:
    from celery import Celery, signals

    import taskmesh.celery  # noqa: F401

    shop = Celery(broker="taskmesh://", backend="taskmesh://")
    shop.conf.worker_redirect_stdouts = False

    @shop.task(name="invoice")
    def invoice() -> int:
        return 1

    def stores_result() -> None:
        result = invoice.delay()
        while not result.successful():
            time.sleep(SUBMIT_INTERVAL_SECONDS)

    checks = {"Celery worker and its idle prefork child": stores_result}
    signals.worker_ready.connect(lambda **_: threads.submit(report, checks), weak=False)
    shop.worker_main(["--quiet", "worker", "--concurrency=1", "--without-mingle"])


def report(checks: Checks) -> None:
    print("ready", flush=True)
    os.read(0, 1)
    replaced.set()
    futures = {kind: threads.submit(check) for kind, check in checks.items()}
    wait(futures.values(), CHECK_TIMEOUT_SECONDS)
    outcomes = {
        f"Python {kind}": str(one.exception() or "ok") if one.done() else "timed out"
        for kind, one in futures.items()
    }
    print(json.dumps(outcomes), flush=True)


if __name__ == "__main__":
    globals()[sys.argv[1]]()
