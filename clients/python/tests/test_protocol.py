"""What a worker sends to a scripted node when it is stuck or loses its lease."""

import asyncio
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from types import SimpleNamespace

import pytest
from conftest import WorkerProcess, eventually
from scripted_node import scripted_node

from taskmesh import App, Worker, current_task
from taskmesh.worker.cover import SHORT_GRACE, Cover
from taskmesh.worker.presence import Presence, Slot


@pytest.fixture
def node(monkeypatch):
    with scripted_node(monkeypatch) as node:
        yield node


def test_a_blocked_loop_returns_unstarted_tasks_without_timing_them_out(node, tmp_path):
    with WorkerProcess(tmp_path / "worker.log") as worker:
        node.assign("blocker", "block_until_file", path=str(tmp_path / "done"))
        worker.wait_for_log("began blocker")
        node.assign("queued", "hold", timeout_ms=1, seconds=0)

        assert node.report("queued").handed_back == "the worker is stuck"
        assert "blocked by block_until_file" in node.hello.stuck
        worker.wait_for_log(node.hello.stuck)
        # This assignment was already in flight.
        node.assign("later", "hold", seconds=0)
        assert node.report("later").handed_back == "the worker is stuck"

        (tmp_path / "done").touch()
        eventually("the worker is no longer stuck", lambda: node.hello.stuck == "")
        assert node.report("blocker").result == '"finished"'
        assert worker.log.read_text().count("began") == 1


def test_a_worker_that_stops_between_two_nodes_returns_an_assignment(node, monkeypatch):
    monkeypatch.setattr("taskmesh.worker.session.FINAL_REPORTS_TIMEOUT_SECONDS", 60)
    address = os.environ["TASKMESH_NODES"]
    monkeypatch.setenv("TASKMESH_NODES", f"{address},{address.replace('127.0.0.1', 'localhost')}")
    app = App()

    @app.task
    def ignore(seconds):
        pass

    worker = Worker(app, stop_grace=0, fast_takeover=False)
    with ThreadPoolExecutor(1) as thread:
        stopped = thread.submit(asyncio.run, worker.run())
        try:
            worker._registered.result(60)
            node.may_welcome, node.in_flight, first = False, "late", node.outbox
            first.put(None)
            eventually("the worker reconnects", lambda: node.outbox is not first)
        finally:
            worker.stop()
        eventually("the worker is stopping", lambda: worker._assignments.is_stopping)
        node.may_welcome = True

        assert node.report("late").handed_back
        node.end("late")
        stopped.result(60)


@pytest.mark.parametrize("cause", ["shutdown", "timeout", "blocked"])
def test_a_report_waits_until_the_coroutine_is_cancelled(node, monkeypatch, cause):
    monkeypatch.setattr("taskmesh.worker.session.FINAL_REPORTS_TIMEOUT_SECONDS", 60)
    monkeypatch.setattr(
        "taskmesh.worker.assignments.ABORT_WAIT_SECONDS", 0 if cause == "blocked" else 600
    )
    app, unblocked, started = App(), threading.Event(), []

    @app.task
    async def block():
        started.append(current_task())
        unblocked.wait(60)
        await asyncio.Event().wait()

    worker = Worker(app, stop_grace=0, fast_takeover=False)
    with ThreadPoolExecutor(1) as thread:
        thread.submit(asyncio.run, worker.run())
        try:
            worker._registered.result(60)
            node.assign("task", "block", timeout_ms=int(cause == "timeout"))
            eventually("the handler starts", lambda: started)
            if cause != "timeout":
                worker.stop()
            if cause != "blocked":
                eventually("the worker gives up the task", lambda: started[0].is_cancelled)
                node.round_trips()
                assert node.reports == {}
                unblocked.set()
            expected = "failure" if cause == "timeout" else "handed_back"
            assert node.report("task").WhichOneof("outcome") == expected
        finally:
            unblocked.set()
            node.end("task")
            worker.stop()
    app.close()


def test_threads_that_ignore_their_timeout_make_the_worker_stuck(node, tmp_path):
    with WorkerProcess(tmp_path / "worker.log", "-c", "1"):
        for id in ("first", "second"):
            node.assign(id, "wait_for_file", timeout_ms=1, path=str(tmp_path / "done"))
            assert node.report(id).failure.timed_out
        node.assign("queued", "add", timeout_ms=1, a=1)

        assert node.report("queued").handed_back == "the worker is stuck"
        assert "2 threads" in node.hello.stuck

        (tmp_path / "done").touch()
        eventually("the worker is no longer stuck", lambda: node.hello.stuck == "")


def test_losing_every_witness_aborts_tasks_but_keeps_finished_work(node, tmp_path):
    with WorkerProcess(tmp_path / "worker.log") as worker:
        node.assign("coroutine", "hold", seconds=3600)
        node.assign("polling", "spin", seconds=3600)
        node.assign("unaware", "wait_for_file", path=str(tmp_path / "done"))
        eventually(
            "all three tasks are running",
            lambda: worker.log.read_text().count("began") == 3 and node.pings,
        )

        node.breaks_presence = True

        assert node.report("coroutine").handed_back == "all connections to the mesh were closed"
        assert node.report("polling").handed_back
        (tmp_path / "done").touch()
        assert node.report("unaware").result == '"finished"'


def test_holding_the_gil_past_the_lease_keeps_the_result_and_counts_as_a_stall(node, tmp_path):
    node.lease_ms = 3_000
    with WorkerProcess(tmp_path / "worker.log") as worker:
        node.assign("aborted", "hold", seconds=3600)
        worker.wait_for_log("began aborted")
        node.assign("finished", "hold_gil", seconds=4)

        assert node.report("finished").result == "4"
        assert (
            node.report("aborted").handed_back == "the node stood still for longer than its lease"
        )


def test_large_results_wait_for_earlier_ones_to_be_confirmed(node, tmp_path):
    with WorkerProcess(tmp_path / "worker.log", "-c", "1"):
        for id in "abc":
            node.assign(id, "repeat", count=500_000)
        node.assign("small", "add", a=1)

        # A small report can overtake a large one.
        node.report("small")
        node.report("b")
        assert set(node.reports) == {"a", "b", "small"}

        node.end("a")
        assert len(node.report("c").result) == 500_002


def test_the_lease_and_fast_takeover_options_apply(node, tmp_path):
    with WorkerProcess(tmp_path / "worker.log", "--lease", "90", "--no-fast-takeover"):
        node.assign("sum", "add", a=1)

        assert node.report("sum").result == "2"
        assert (node.hello.long_lease_ms, node.pings) == (90_000, 0)


def test_presence_retries_quickly_only_during_the_reconnect_window(monkeypatch):
    now, waits = 0.0, []

    async def sleep(seconds):
        nonlocal now
        waits.append((now, seconds))
        now += seconds
        if now > 3:
            raise asyncio.CancelledError

    class Rejected(Presence):
        async def _hold(self, slot, address):
            return False

    async def reconnect():
        presence = Rejected("worker", None, lambda: ["node:1"], None, None)
        presence.stop()
        presence.cover.expose(SHORT_GRACE, now)
        with monkeypatch.context() as patch, suppress(asyncio.CancelledError):
            patch.setattr("taskmesh.worker.presence.time", SimpleNamespace(monotonic=lambda: now))
            patch.setattr("taskmesh.worker.presence.asyncio", SimpleNamespace(sleep=sleep))
            await presence._keep_open(Slot(0))

    asyncio.run(reconnect())

    assert max(seconds for at, seconds in waits if at < 0.6) == 0.05
    assert waits[-1][1] == 1


def test_an_exposed_worker_aborts_once_its_cover_has_expired():
    cover = Cover()
    cover.on_stream_closed(0, 0)
    assert not cover.must_abort(1)

    cover.extend(1, 0)
    cover.on_stream_closed(0, 5)
    cover.expose(SHORT_GRACE, 5)
    assert [cover.must_abort(now) for now in (6, 8.5, 8.7, 11)] == [False, False, True, False]
