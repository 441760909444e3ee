"""Synchronous tasks in supervised processes."""

import signal
import socket
import subprocess
import threading

import pytest
from conftest import WorkerProcess, eventually, http
from handlers import app, crash, fail_as, greet, hold_gil, process_id, report_progress, run_forever

from taskmesh import App, RefusedError, TaskFailedError, Worker
from taskmesh.gen.external_worker_service_pb2 import TaskToRun
from taskmesh.worker.attempt import current_task_of
from taskmesh.worker.attempt_scope import AttemptScope
from taskmesh.worker.pool_child import MAX_UNSENT_CHUNKS, Updates


def pool_worker(tmp_path, *options):
    return WorkerProcess(tmp_path / "pool.log", "--pool", "process", *options)


def is_alive(pid):
    state = subprocess.run(["ps", "-o", "stat=", "-p", pid], capture_output=True, check=False)
    return state.stdout.strip()[:1] not in (b"", b"Z")


def test_outcomes_progress_and_logs_reach_the_mesh(tmp_path):
    with pool_worker(tmp_path) as worker:
        with pytest.raises(TaskFailedError, match=r"ProcessExited: .* code 7"):
            crash.submit().result(timeout=60)
        with pytest.raises(TaskFailedError, match="NonRetryableError: never"):
            fail_as.submit("permanently").result(timeout=60)
        assert greet.submit("Ada").result(timeout=60) == "Hello Ada"
        handle = report_progress.submit()
        handle.result(timeout=60)
        assert eventually("progress is reported", lambda: handle.info().progress) == 40
        (line,) = eventually(
            "the log line is stored", lambda: http("GET", f"/tasks/{handle.id}/logs")["lines"]
        )
        assert line["fields"] == {"rows": 20}

        worker.process.terminate()
        assert worker.process.wait(timeout=60) == 0


def test_processes_are_recycled_by_task_count_and_memory(tmp_path):
    with pool_worker(tmp_path, "--max-tasks-per-child", "2", "--max-memory-per-child-mb", "150"):
        pids = [process_id.submit(mb).result(timeout=60) for mb in (0, 0, 150, 0)]

    assert [pids.index(pid) for pid in pids] == [0, 0, 2, 3]


def test_the_lease_does_not_depend_on_the_gil(tmp_path):
    with pool_worker(tmp_path, "--lease", "3"):
        assert hold_gil.submit(5).result(timeout=60) == 5


@pytest.mark.parametrize("cause", ["timeout", "cancel", "SIGKILL", "SIGSTOP"])
def test_a_task_and_its_subprocess_are_killed(tmp_path, cause):
    with pool_worker(tmp_path, "--lease", "3" if cause == "SIGSTOP" else "600") as worker:
        task = run_forever.with_options(timeout=3 if cause == "timeout" else 600)
        handle = task.submit(str(tmp_path / "pids"))
        worker.wait_for_log(f"began {handle.id}")
        pids = (tmp_path / "pids").read_text().split()

        if cause.startswith("SIG"):
            worker.process.send_signal(signal.Signals[cause])
        if cause != "timeout":
            handle.cancel()

        eventually("both processes have exited", lambda: not any(map(is_alive, pids)))
        with pytest.raises(TaskFailedError, match="3000 ms" if cause == "timeout" else "cancelled"):
            handle.result(timeout=60)


@pytest.mark.parametrize(
    "options",
    [
        {"lease": 30_000},
        {"lease": "30"},
        {"pool": "prefork"},
        {"prefetch": 4},
        {"max_tasks_per_child": 5},
        {"max_memory_per_child_mb": 0, "pool": "process"},
    ],
)
def test_the_error_names_the_invalid_option(options):
    with pytest.raises(RefusedError) as rejection:
        Worker(app, **options)
    assert rejection.value.field == next(iter(options))


def test_an_app_that_cannot_be_imported_is_rejected():
    local = App()
    local.task(name="nothing")(lambda: None)

    with pytest.raises(RefusedError, match="global variable"):
        Worker(local, pool="process")


def test_a_pool_process_drops_the_chunks_of_a_finished_task() -> None:
    assigned = TaskToRun(task_id="a")
    finished, following = current_task_of(assigned), current_task_of(assigned)

    def keep_streaming() -> None:
        for number in range(MAX_UNSENT_CHUNKS + 1):
            finished.stream(number)

    own, other = socket.socketpair()
    with own, other:
        updates = Updates(own)
        updates.begin([(AttemptScope(assigned), finished)])
        updates.finish([{"result": "null"}])
        updates.begin([(AttemptScope(assigned), following)])
        (thread := threading.Thread(target=keep_streaming, daemon=True)).start()
        thread.join(30)
        is_blocked = thread.is_alive()
        updates.finish([{"result": "null"}])

    assert not is_blocked
