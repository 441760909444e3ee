"""A worker that the leader of a large fleet slows down."""

import asyncio
import re
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
from conftest import WorkerProcess, eventually
from scripted_node import scripted_node

from taskmesh import App, Worker, current_task

NEVER_MS = 3_600_000
WINDOW_SECONDS = 5


@pytest.fixture
def node(monkeypatch):
    with scripted_node(monkeypatch) as node:
        node.permit = {"permit_ms": 8_000}
        yield node


@contextmanager
def running(app):
    worker = Worker(app, stop_grace=0)
    with ThreadPoolExecutor(1) as thread:
        thread.submit(asyncio.run, worker.run())
        try:
            yield worker
        finally:
            worker.stop()
    app.close()


def wakeups_of(pid):
    """A thread gives up the CPU voluntarily each time that it goes to sleep."""
    statuses = (path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/status"))
    return sum(int(re.findall(r"\nvoluntary_ctxt_switches:\s+(\d+)", one)[0]) for one in statuses)


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_an_idle_process_sends_under_one_message_and_wakes_under_three_times_a_second(
    node, tmp_path
):
    node.idle_ms = 5_000
    with WorkerProcess(tmp_path / "worker.log") as worker:
        eventually("the witness has ended its silent stream", lambda: node.silent_streams)
        messages, wakeups = node.keepalives + node.pings, wakeups_of(worker.process.pid)
        started_at = time.monotonic()
        time.sleep(WINDOW_SECONDS)
        wakeups = wakeups_of(worker.process.pid) - wakeups
        seconds = time.monotonic() - started_at

        assert (node.keepalives + node.pings - messages) / seconds < 1
        assert wakeups / seconds < 3


def test_a_task_waits_for_a_witness_on_the_old_connection(node, monkeypatch):
    monkeypatch.setattr("taskmesh.worker.presence.WAKE_SECONDS", 600)
    node.idle_ms, app = NEVER_MS, App()

    @app.task
    def count():
        return node.pings

    with running(app):
        eventually("the witness has ended its silent stream", lambda: node.silent_streams)
        pings = node.pings
        node.assign("task", "count")
        result = node.report("task").result
        node.end("task")

    assert int(result) > pings
    assert len(node.witnessed_peers) == 2
    assert len(set(node.witnessed_peers)) == 1


def test_a_long_task_keeps_its_witness_and_sends_progress_without_keepalives(node):
    node.idle_ms, app, proceed = NEVER_MS, App(), threading.Semaphore(0)

    @app.task
    def wait():
        proceed.acquire(timeout=60)
        current_task().progress(50)
        proceed.acquire(timeout=60)

    with running(app) as worker:
        worker._registered.result(60)
        node.assign("task", "wait")
        eventually(
            "it has slowed down",
            lambda: worker._session.is_resting and worker._assignments.attempts,
        )
        keepalives, pings = node.keepalives, node.pings
        proceed.release()
        eventually("the progress has arrived", lambda: node.progress == [50])
        eventually("two more pings have arrived", lambda: node.pings >= pings + 2)
        assert node.keepalives == keepalives

        proceed.release()
        node.report("task")
        node.end("task")


def test_a_worker_rests_after_a_lone_task_but_not_after_two_in_a_row(node, monkeypatch):
    monkeypatch.setattr("taskmesh.worker.session.STEADY_AFTER_SECONDS", 600)
    node.idle_ms, app = NEVER_MS, App()
    app.task(name="noop")(lambda: None)

    def run(id):
        node.assign(id, "noop")
        node.report(id)
        node.end(id)

    with running(app) as worker:
        eventually("it has slowed down", lambda: worker._session.is_resting)
        run("first")
        eventually("it has slowed down again", lambda: worker._session.is_resting)
        run("second")
        node.round_trips()
        node.round_trips()

        assert not worker._session.is_resting


def test_an_idle_worker_waits_for_its_turn_to_reconnect_unless_its_status_changes(
    node, monkeypatch
):
    waits = []
    monkeypatch.setattr("random.uniform", lambda _, limit: waits.append(limit) or limit)
    node.idle_ms = node.reconnect_ms = NEVER_MS
    app = App()
    app.task(name="noop")(lambda: None)

    with running(app) as worker:
        eventually("it has slowed down", lambda: worker._session.is_resting)
        first = node.outbox
        first.put(None)
        eventually("it waits", lambda: waits)
        assert (waits, node.outbox) == ([NEVER_MS / 1000], first)

        worker.pause()
        eventually("it has reconnected", lambda: node.outbox is not first)
