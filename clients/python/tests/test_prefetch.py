"""The worker's side of prefetch, start permits and ordered keys."""

import asyncio
import os
import signal
import time
from contextlib import ExitStack
from itertools import pairwise

import pytest
from conftest import WorkerProcess, eventually
from handlers import wait_for_file
from scripted_node import scripted_node

from taskmesh import App
from taskmesh.gen.external_worker_service_pb2 import TaskToRun
from taskmesh.steps.journal import Journal
from taskmesh.worker.attempt import Attempt
from taskmesh.worker.lease import Lease
from taskmesh.worker.prefetch import Permit
from taskmesh.worker.runners import LoopRunner

each_runner = pytest.mark.parametrize(
    ("pool", "sleep"),
    [("thread", "ignore"), ("thread", "hold"), ("process", "ignore")],
    ids=["thread", "asyncio", "process"],
)


@pytest.fixture
def node(monkeypatch):
    with scripted_node(monkeypatch) as node:
        yield node


@pytest.fixture
def start(node, tmp_path, monkeypatch):
    def start(*options, start_seconds=600, slots=1):
        monkeypatch.setenv("START_SECONDS", str(start_seconds))
        options = ("-c", str(slots), "--no-fast-takeover", *options)
        worker = WorkerProcess(tmp_path / "worker.log", *options, app="prefetch_handlers")
        return stack.enter_context(worker)

    with ExitStack() as stack:
        yield start


def assert_returned(node, *ids):
    for report in map(node.report, ids):
        assert (report.handed_back, report.started_at_ms) == ("unstarted", 0)


def started(worker):
    lines = worker.log.read_text().splitlines()
    return [line.removeprefix("began ") for line in lines if line.startswith("began ")]


@each_runner
def test_tasks_run_in_order_within_the_slots(node, start, pool, sleep):
    worker = start("-P", pool)
    ids = [f"t{n}" for n in range(10)]
    for id in ids:
        node.prefetch(id, sleep, seconds=0.01)

    for earlier, later in pairwise(map(node.report, ids)):
        # Times are rounded to milliseconds.
        assert later.started_at_ms >= earlier.finished_at_ms - 1
    assert started(worker) == ids
    assert node.hello.prefetch == 1000


@each_runner
def test_tasks_behind_a_long_one_are_returned_and_never_start(node, start, pool, sleep):
    worker = start("-P", pool, start_seconds=0.1)
    node.assign("long", sleep, seconds=3600)
    worker.wait_for_log("began long")
    for id in ("a", "b"):
        node.prefetch(id, sleep, timeout_ms=1, seconds=0)
    assert_returned(node, "a", "b")

    node.end("long")
    node.assign("last", sleep, seconds=0)
    node.report("last")
    assert started(worker) == ["long", "last"]


def test_a_blocked_loop_does_not_keep_tasks(node, start, tmp_path):
    worker = start(start_seconds=0.1, slots=2)
    node.assign("blocker", "block_until_file", path=str(tmp_path / "done"))
    worker.wait_for_log("began blocker")
    node.prefetch("dispatched", "hold", seconds=0)
    assert_returned(node, "dispatched")

    (tmp_path / "done").touch()
    node.report("blocker")
    worker.process.terminate()
    node.end("blocker")
    node.end("dispatched")
    worker.process.wait(timeout=60)
    assert started(worker) == ["blocker"]


def test_a_timeout_frees_the_slot(node, start):
    start()
    node.assign("long", "ignore", timeout_ms=50, seconds=3600)
    node.prefetch("next", "add", a=1)

    assert node.report("next").result == "2"


def test_a_cancelled_task_never_starts(node, start):
    worker = start()
    node.assign("long", "hold", seconds=3600)
    worker.wait_for_log("began long")
    for id in ("cancelled", "next"):
        node.prefetch(id, "hold", seconds=0)
    node.end("cancelled")
    node.end("long")

    node.report("next")
    assert started(worker) == ["long", "next"]


def test_recalled_tasks_are_returned_and_not_overtaken(node, start):
    start()
    node.recall_index = 5
    eventually("the recall is confirmed", lambda: node.recalled_index == 5)
    node.prefetch("recalled", "add", fence=5, a=1)
    node.prefetch("behind", "add", fence=6, a=1)
    assert_returned(node, "recalled", "behind")

    node.end("recalled", fence=5)
    node.end("behind", fence=6)
    node.prefetch("later", "add", fence=7, a=1)
    assert node.report("later").result == "2"


def test_waiting_payloads_are_limited_and_returned_at_shutdown(node, start):
    worker = start()
    node.assign("long", "hold", seconds=3600)
    ids = [f"t{n}" for n in range(17)]
    for id in ids:
        node.prefetch(id, "greet", name="x" * 1_048_576)
    assert_returned(node, "t16")
    assert list(node.reports) == ["t16"]

    worker.process.terminate()
    assert_returned(node, *ids)


def test_returns_neither_kill_nor_multiply_starting_processes(node, start, tmp_path, monkeypatch):
    monkeypatch.setenv("IMPORT_GATE", str(tmp_path / "imported"))
    worker = start("-P", "process", start_seconds=0.1)
    for id in ("a", "b"):
        node.prefetch(id, "add", a=1)
        assert_returned(node, id)
        worker.wait_for_log("importing")
        node.end(id)
    node.assign("last", "add", a=1)
    (tmp_path / "imported").touch()

    assert node.report("last").result == "2"
    assert worker.log.read_text().count("importing") == 1


def test_a_frozen_pool_process_does_not_start_a_recalled_task(node, start):
    worker = start("-P", "process", start_seconds=0.1, slots=2)
    node.assign("pid", "process_id")
    pid = int(node.report("pid").result)
    os.kill(pid, signal.SIGSTOP)
    node.prefetch("late", "ignore", seconds=0)
    node.recall_index = 1
    eventually("the recall is confirmed", lambda: node.recalled_index == 1)
    os.kill(pid, signal.SIGCONT)

    assert_returned(node, "late")
    assert started(worker) == []


@each_runner
def test_tasks_wait_for_a_permit_and_only_recalled_ones_are_returned(node, start, pool, sleep):
    node.permit, node.delay_seconds = {"permit_ms": 1}, 0.002
    worker = start("-P", pool, slots=2)
    for id in ("recalled", "kept"):
        node.assign(id, sleep, seconds=0)
    node.round_trips()

    node.permit = {"permit_ms": 1, "kept_task_ids": ["kept"]}
    node.recall_index = 1
    assert_returned(node, "recalled")
    node.assign("late", sleep, seconds=0)
    assert_returned(node, "late")
    node.permit = {"permit_ms": 600_000}

    assert node.report("kept").HasField("result")
    assert started(worker) == ["kept"]


def test_a_task_behind_a_blocked_loop_is_recalled(node, start, tmp_path):
    worker = start(slots=2)
    node.assign("blocker", "block_until_file", path=str(tmp_path / "done"))
    worker.wait_for_log("began blocker")
    node.assign("behind", "hold", seconds=0)
    node.recall_index = 1
    eventually("the recall is confirmed", lambda: node.recalled_index == 1)
    (tmp_path / "done").touch()

    assert node.report("blocker").result == '"finished"'
    assert node.report("behind").started_at_ms == 0
    assert started(worker) == ["blocker"]


def test_an_ordered_key_is_held_until_the_handler_returns(node, start, tmp_path):
    worker = start(slots=2)
    done = tmp_path / "done"
    node.assign("cancelled", "wait_for_file", key="a", path=str(done))
    node.assign("slow", "wait_for_file", key="b", timeout_ms=1, fence=2, path=str(done))
    worker.wait_for_log("began cancelled")
    worker.wait_for_log("did not finish within 1 ms")
    node.end("cancelled")
    node.recall_index = 1
    eventually("the recall is confirmed", lambda: node.recalled_index == 1)
    node.round_trips()
    assert (node.running, node.reports) == (["cancelled"], {})

    done.touch()
    assert node.report("slow").failure.timed_out
    eventually("the cancelled handler has returned", lambda: not node.running)


def test_a_distant_worker_requests_a_longer_permit():
    permit, needed = Permit(), []
    for round_trip in (5, 0, 1, 1, 60, 60):
        permit.renew(sent_at=0, now=round_trip, seconds=0.8)
        needed.append(permit.needed_seconds)

    assert needed == [0.8, 0.8, 0.8, 2.5, 2.5, 8]


def test_prefetch_can_be_turned_off(node, start):
    start("--no-prefetch")

    assert not node.hello.HasField("prefetch")


def test_the_handlers_thread_checks_the_start_limit():
    lease = Lease()
    lease.grant(lease.begin_renewal(), 600)
    attempt = Attempt(TaskToRun(prefetched=True), lease, print, print)
    attempt.start_limit = time.monotonic()

    assert not attempt.begin()
    assert attempt.outcome == {"handed_back": "unstarted"}


@pytest.mark.parametrize("obstacle", ["recall", "start limit", "abort"])
def test_a_resumed_coroutine_has_not_started_while_its_steps_are_read(obstacle, monkeypatch):
    app, calls, lease = App("127.0.0.1:1"), [], Lease()
    lease.grant(lease.begin_renewal(), 600)

    @app.task
    async def job():
        calls.append("job")

    async def load(_):
        if obstacle == "recall":
            attempt.withdraw()
        elif obstacle == "abort":
            attempt.stop()
        else:
            attempt.start_limit = time.monotonic()

    async def run():
        loop, finished = asyncio.get_running_loop(), asyncio.Event()
        attempt._on_finish = lambda _: loop.call_soon_threadsafe(finished.set)
        LoopRunner(loop).start(job, attempt)
        await finished.wait()

    monkeypatch.setattr(Journal, "load", load)
    attempt = Attempt(TaskToRun(prefetched=True, resumed=True, data="{}"), lease, print, print)
    asyncio.run(run())

    assert (calls, attempt.outcome) == ([], {"handed_back": "unstarted"})


def test_start_limits_end_with_the_permit():
    permit = Permit()
    assert permit.admit(1, now=0) is None

    permit.renew(sent_at=0, now=0, seconds=0.8)
    assert [permit.admit(1, now) for now in (0, 0.75, 0.8)] == [0.1, 0.8, None]


def test_each_recall_is_confirmed_once_its_tasks_cannot_start():
    permit = Permit()
    permit.renew(sent_at=0, now=0, seconds=0.8)
    for index, now in ((1, 0), (2, 0.05)):
        permit.admit(index, now)
        permit.recall(index, [])

    assert [permit.recalled_index(now) for now in (0.09, 0.1, 0.2, 9)] == [None, 1, 2, 2]


def test_a_real_mesh_moves_tasks_from_behind_a_long_one(tmp_path):
    async def submit():
        # The same type, so that the mesh expects the blocking task to be short too.
        paths = [tmp_path / "start", *[tmp_path] * 300, tmp_path / "done", *[tmp_path] * 20]
        return await asyncio.gather(*(wait_for_file.asubmit(str(path)) for path in paths))

    with WorkerProcess(tmp_path / "first.log", "-c", "1") as first:
        handles = asyncio.run(submit())
        blocker = handles.pop(301)
        (tmp_path / "start").touch()
        first.wait_for_log(f"began {blocker.id}")
        with WorkerProcess(tmp_path / "second.log", "-c", "1") as second:
            for handle in handles[-20:]:
                handle.result(timeout=60)
            (tmp_path / "done").touch()
            for handle in [blocker, *handles]:
                handle.result(timeout=60)

    starts = started(first) + started(second)
    assert {starts.count(one.id) for one in [blocker, *handles]} == {1}


def test_a_stopping_worker_returns_an_assignment_in_flight(node, start):
    worker = start()
    node.in_flight = "late"

    worker.process.terminate()

    assert node.report("late").handed_back
