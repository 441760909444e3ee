"""Celery's workers and the SDK's own drain a full Redis. All of them start after it is full."""

import asyncio
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from queue import SimpleQueue

import drainers
import pytest
import redis
from celery import chord, group
from test_transport import TOKEN, WAIT_SECONDS, Site, eventually, http, kill, mesh, url_with

from taskmesh import Store, TaskmeshError
from taskmesh.gen.transaction_pb2 import Transaction
from taskmesh.worker.consumer import Consumer
from taskmesh.worker.worker import Worker

QUIET = ["--without-mingle", "--without-gossip"]


@pytest.fixture
def site(tmp_path):
    site = Site(tmp_path, url_with(TOKEN, f"?lease={WAIT_SECONDS}"), url_with(TOKEN))
    yield site
    for process in site.processes:
        kill(process)
    for queue in ("celery", "sink"):
        mesh.cancel_many(queue=queue)
        mesh.delete_many(queue=queue)


def error_of(call, *args):
    try:
        call(*args)
    except TaskmeshError as error:
        return error
    return None


@contextmanager
def full_redis():
    """Redis holds far more than its maxmemory."""
    server, probe = (
        redis.Redis.from_url(os.environ["TASKMESH_TEST_MESH_REDIS"]),
        mesh.handle("0" * 26),
    )
    server.setrange("ballast", 48 << 20, "x")
    server.config_set("maxmemory", 32 << 20)
    try:
        eventually(lambda: "maxmemory" in str(error_of(probe.send_event, "probe")))
        yield
    finally:
        server.config_set("maxmemory", 0)
        server.delete("ballast")
        eventually(lambda: error_of(probe.send_event, "probe").code == "not_found")


@contextmanager
def exhausted_reserve():
    drainers.app.submit("drain.leaf", queue="hog")
    inbox = SimpleQueue()
    consumer = Consumer(mesh, ["hog"], inbox.put, inbox.put, lease=WAIT_SECONDS)
    held = inbox.get(timeout=WAIT_SECONDS)

    def is_exhausted():
        changes = [Store.submit_change("unhandled", "x" * 1_000_000) for _ in range(7)]
        writer = {"task_id": held.id, "fence": held._writer.fence}
        error = error_of(
            mesh.store.transact, Transaction(queue="sink", changes=changes, writer=writer)
        )
        return error and error.field == "writer"

    try:
        with full_redis():
            eventually(is_exhausted)
            yield
    finally:
        held.complete()
        consumer.stop()


def start_drainer(site, pool):
    command = ["-m", "taskmesh", "worker", "-Adrainers:app", f"--pool={pool}", f"--queues={pool}"]
    site.processes.append(
        subprocess.Popen(
            [sys.executable, *command, "-c2", f"--lease={WAIT_SECONDS}"],
            env=os.environ | site.env,
            process_group=0,
        )
    )


@pytest.mark.parametrize("pool", ["prefork", "threads", "solo", "gevent"])
def test_retries_and_canvases_finish(site, pool):
    add, note, total = (site.app.tasks[name] for name in ("shop.add", "shop.note", "process"))
    expected = [
        (site.send("flaky"), 2),
        (site.send("busy"), 6),
        ((add.s(1, 2) | add.s(3) | group(add.s(1), add.s(2)) | total.s()).delay(), 15),
        (chord([add.s(n, n) for n in range(5)], total.s()).delay(), 20),
    ]
    site.send("add", 1, 1, link=note.si("link"))
    site.send("add", 1, "", link_error=note.si("link_error"))
    site.send("note_from_thread", "thread")
    entries = ["link", "link_error", "later", "large", "thread"]
    if pool == "prefork":
        site.send("crash", "crash", link_error=note.si("lost"))
        entries.append("lost")
    queues = ["celery", *(f"extra{n}" for n in range(70 if pool == "solo" else 0))]

    with full_redis():
        site.worker(f"--pool={pool}", "-Q" + ",".join(queues), *QUIET)
        assert [result.get(WAIT_SECONDS) for result, _ in expected] == [one for _, one in expected]
        site.wait_for(*entries)
    bindings = mesh.store.scan
    eventually(lambda: all(f'"{one}"]' in "".join(bindings("celery", "kombu:")) for one in queues))


@pytest.mark.parametrize("pool", ["thread", "process"])
def test_a_handler_can_make_every_write_from_any_thread(site, pool):
    names = ("drain.busy", *drainers.THREADED)
    handles = [drainers.app.submit(name, queue=pool, max_attempts=1) for name in names]
    with full_redis():
        start_drainer(site, pool)
        for handle in handles:
            assert handle.wait(WAIT_SECONDS).status == "completed"
            assert "Redis is full" not in str(http("GET", f"/tasks/{handle.id}"))


def test_an_embedded_worker_drains_tasks_that_write_from_other_threads(site):
    app = drainers.app
    handles = [app.submit(name, queue="embedded", max_attempts=1) for name in drainers.THREADED]
    worker = Worker(app, queues=["embedded"], concurrency=1, lease=WAIT_SECONDS)
    with full_redis(), ThreadPoolExecutor() as pool:
        pool.submit(asyncio.run, worker.run())
        try:
            assert {one.wait(WAIT_SECONDS).status for one in handles} == {"completed"}
            assert error_of(app.submit, "drain.leaf").code == "overloaded"
        finally:
            worker.stop()


def test_past_the_reserve_no_task_fails_or_times_out(site, capfd):
    limit, pools = 10, ["prefork", "gevent"]
    limits = {"soft_time_limit": limit - 1, "time_limit": limit}
    quick = [site.send("forward", pool, queue=pool, **limits) for pool in pools]
    stuck = [site.send("forward", f"{one} 2", 3_600, queue=one, time_limit=limit) for one in pools]
    submit, names = drainers.app.submit, ("drain.parent", "drain.async_parent", "drain.step")
    handles = [submit(name, queue="thread", max_attempts=1) for name in names]
    for pool in ("thread", "process"):
        handles.append(submit("drain.busy", queue=pool, max_attempts=1, timeout=limit))
    handles.append(submit("drain.threaded", queue="process", max_attempts=1, timeout=limit))

    with exhausted_reserve():
        for pool in pools:
            site.worker(f"--pool={pool}", f"-Q{pool},celery", *QUIET)
        site.wait_for(*pools, *(f"{pool} 2" for pool in pools))
        expiry = time.monotonic() + limit
        for pool in ("thread", "process"):
            start_drainer(site, pool)
        eventually(
            lambda: all("Redis is full" in str(http("GET", f"/tasks/{one.id}")) for one in handles)
        )
        assert time.monotonic() > expiry
        assert len(site.journal()) == 4
        assert f"task {handles[-1].id} waits for memory" in capfd.readouterr().err

    assert [one.result(WAIT_SECONDS) for one in handles] == [1, 1, None, None, None, None]
    assert [one.get(WAIT_SECONDS) for one in quick] == [None, None]
    errors = [type(one.get(WAIT_SECONDS, propagate=False)).__name__ for one in stuck]
    assert errors == ["TimeLimitExceeded"] * 2
    eventually(lambda: len(set(site.journal())) == 8)
    assert len(site.journal()) == 8
