"""Workers with the real SDKs of OpenTelemetry and Sentry, which export to a local server."""

import asyncio
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
import sentry_sdk
from collector import Collector, request
from conftest import WorkerProcess, eventually

from taskmesh import App, Backoff, Submission
from taskmesh.testing import TemporaryMesh

POOLS = {
    "thread": ["-c", "3"],
    "gevent": ["-c", "3"],
    "process": ["-c", "1", "--pool", "process"],
    "recycled": ["-c", "2", "--pool", "process", "--max-tasks-per-child", "1"],
}
StartWorker = Callable[[str], AbstractContextManager[WorkerProcess]]


@pytest.fixture
def app(taskmesh_mesh: TemporaryMesh) -> Iterator[App]:
    with closing(App(taskmesh_mesh.nodes)) as app:
        yield app


@pytest.fixture
def collector() -> Iterator[Collector]:
    with Collector() as collector:
        yield collector


@pytest.fixture
def running(
    app: App, collector: Collector, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> StartWorker:
    """The worker has exited after the block, so the collector has all that it will get."""
    for name, value in {**collector.variables, "TASKMESH_NODES": app.nodes[0]}.items():
        monkeypatch.setenv(name, value)

    @contextmanager
    def start(pool: str) -> Iterator[WorkerProcess]:
        module = "observed_gevent" if pool == "gevent" else "taskmesh"
        log = tmp_path / "observed.log"
        with WorkerProcess(log, *POOLS[pool], app="observed", module=module) as worker:
            yield worker
            worker.process.terminate()
            worker.process.wait(60)

    return start


@pytest.mark.parametrize("pool", POOLS)
def test_each_dead_task_is_reported_once_with_its_user(
    app: App, collector: Collector, running: StartWorker, pool: str
) -> None:
    handles: list[tuple[Any, str | None]] = []

    def submit(type: str, user: str | None, **options: Any) -> None:
        handles.append((app.submit(type, {"user": user}, **{"max_attempts": 1, **options}), user))

    with running(pool):
        if "process" in POOLS[pool]:
            handles.append((app.submit("crash", max_attempts=1, metadata={"user": "fay"}), "fay"))
        submit("hang", "ada", timeout=2)
        submit("ahang", "bob", timeout=1)
        submit("roll_back", "cy")
        submit("fail", "dan", max_attempts=2, backoff=Backoff(delay=0.01))
        for user in ("eve", None):
            submit("afail", user)
            submit("fail", user)
        assert {handle.wait(60).status for handle, _ in handles} == {"dead"}
        # Both of these are sent although the worker stops immediately.
        submit("afail", None)
        submit("fail", "gus")
        assert {handle.wait(60).status for handle, _ in handles} == {"dead"}

    assert collector.users() == sorted((handle.id, user) for handle, user in handles)
    for handle, _ in handles:
        failed = [one for one in collector.attempts(handle.id) if one.has_failed]
        assert [one.events for one in failed] == [["exception"]] * handle.info().attempts


@pytest.mark.parametrize(("pool", "type"), [("thread", "ahang"), ("process", "hang")])
def test_a_missed_deadline_is_reported(
    app: App, collector: Collector, running: StartWorker, pool: str, type: str
) -> None:
    with running(pool):
        app.submit("notify").result(60)
        handle = app.submit(type, {"user": "ada"}, deadline=4)
        assert handle.wait(60).status == "dead"
        eventually("the error is reported", lambda: collector.events)

    assert collector.users() == [(handle.id, "ada")]
    assert [span.has_failed for span in collector.attempts(handle.id)] == [True]


def test_each_error_has_the_trace_of_its_task(
    app: App, collector: Collector, running: StartWorker
) -> None:
    with running("thread"):
        with request() as (trace_id, _):
            app.submit("fail", {"user": "ada"}, max_attempts=1).wait(60)
        for type in ("fail", "afail"):
            app.submit(type, {"user": type}, max_attempts=1).wait(60)

    traces = {one["user"]["id"]: one["contexts"]["trace"]["trace_id"] for one in collector.events}
    assert traces["ada"] == trace_id
    assert len(set(traces.values())) == 3


@pytest.mark.skipif(not sentry_sdk.VERSION.startswith("2."), reason="only Sentry 2 captures logs")
def test_the_defaults_of_sentry_name_no_other_user(
    app: App, collector: Collector, running: StartWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TEST_SENTRY_SETUP", "import sentry_sdk; sentry_sdk.init()")
    calls = [(type, user) for user in ("ada", "bob", None) for type in ("afail", "fail", "ahang")]

    with running("thread"):
        handles = [
            app.submit(type, {"user": user}, max_attempts=1, timeout=1) for type, user in calls
        ]
        for handle in handles:
            handle.wait(60)

    assert collector.users() == [
        (one.id, user) for one, (_, user) in zip(handles, calls, strict=True)
    ]


@pytest.mark.parametrize("pool", ["thread", "gevent", "process"])
def test_a_workflow_stays_in_the_trace_of_its_request(
    app: App, collector: Collector, running: StartWorker, pool: str
) -> None:
    traces = {}
    with running(pool):
        for type in ("order", "aorder"):
            with request() as ids:
                traces[ids] = app.submit(type)
        for handle in traces.values():
            handle.result(60)

    for (trace_id, span_id), handle in traces.items():
        runs = collector.attempts(handle.id)
        assert [one for one in collector.tree(span_id) if one != "process default"] == [
            "process default > process mail",
            "process default > process mail > query",
            "process default > step charge",
            "process default > step charge > query",
            "process default > step ship",
            "process default > step ship > query",
        ]
        assert {(one.trace, one.parent, one.state, one.is_consumer) for one in runs} == {
            (trace_id, span_id, "shop=1", True)
        }
        # The other runs have suspended or completed.
        assert [one.attributes for one in runs if one.has_failed] == [
            {
                "messaging.system": "taskmesh",
                "messaging.system.name": "taskmesh",
                "messaging.operation.name": "process",
                "messaging.operation.type": "process",
                "messaging.destination.name": "default",
                "messaging.message.id": handle.id,
                "taskmesh.task.type": handle.info().type,
                "taskmesh.attempt": 1,
                "error.type": "ConnectionError",
            }
        ]


def test_every_kind_of_submission_takes_the_active_span(
    app: App, collector: Collector, running: StartWorker
) -> None:
    task = Submission("notify")
    with running("thread"):
        with request() as (_, span_id):
            handles = [
                app.submit("notify"),
                asyncio.run(app.asubmit("notify")),
                *app.submit_many([task]),
                *app.submit_many([task], atomic=True),
                *asyncio.run(app.asubmit_many([task])),
            ]
        with request(is_sampled=False) as (trace_id, unsampled_id):
            unsampled = app.submit("notify")
        untraced = app.submit("notify")
        for handle in (*handles, untraced):
            handle.result(60)
        assert unsampled.result(60) == f"00-{trace_id}-{unsampled_id}-00"

    assert collector.tree(span_id) == ["process mail"] * 5 + ["process mail > query"] * 5
    assert [one.parent for one in collector.attempts(untraced.id)] == [""]
    assert len(collector.spans) == 12


@pytest.mark.parametrize("pool", ["thread", "process"])
def test_an_attempt_inherits_no_context(app: App, running: StartWorker, pool: str) -> None:
    with running(pool):
        handles = app.submit_many(Submission(type) for type in ["litter", "alitter"] * 10)
        assert {handle.result(60) for handle in handles} == {""}


def test_killing_a_process_loses_no_attempt(
    app: App, collector: Collector, running: StartWorker
) -> None:
    with running("process") as worker:
        earlier, cancelled = app.submit("notify"), app.submit("hang", {"user": None})
        eventually("the earlier span is exported", lambda: collector.attempts(earlier.id))
        worker.wait_for_log("hanging")
        cancelled.cancel()

    assert [one.has_failed for one in collector.attempts(cancelled.id)] == [False]
    assert collector.events == []


WITHOUT_TELEMETRY = """
import asyncio, sys
from taskmesh import App, Worker, current_task

app = App(sys.argv[1:])
task = app.workflow(name="plain")(lambda: current_task().step("one", int))

async def main():
    worker = Worker(app)
    running = asyncio.create_task(worker.run())
    await task.submit().aresult(60)
    worker.stop()
    await running

asyncio.run(main())
assert not [name for name in sys.modules if name.startswith(("opentelemetry", "sentry_sdk"))]
"""


WITH_SAMPLER = """
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from taskmesh import tracing
from taskmesh.gen.external_worker_service_pb2 import TaskToRun

trace.set_tracer_provider(TracerProvider())
with trace.get_tracer("shop").start_as_current_span("request"):
    has_decision = tracing.active_trace_context()[0] != ""
task = TaskToRun(traceparent=f"00-{'1' * 32}-{'2' * 16}-01")
with tracing.activated(tracing.start_attempt_span(task)):
    leaves_trace = tracing.active_trace_context()[0].endswith("-00")
print(tracing.records_spans(), has_decision, leaves_trace)
"""


@pytest.mark.parametrize(
    ("sampler", "records"), [("parentbased_always_off", True), ("always_off", False)]
)
def test_a_provider_that_records_nothing_leaves_the_trace_to_the_mesh(
    sampler: str, records: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OTEL_TRACES_SAMPLER", sampler)

    output = subprocess.check_output([sys.executable, "-c", WITH_SAMPLER], text=True)

    assert output == f"{records} {records} False\n"


def test_neither_sdk_is_imported_for_the_application(app: App) -> None:
    subprocess.run([sys.executable, "-c", WITHOUT_TELEMETRY, *app.nodes], check=True)
