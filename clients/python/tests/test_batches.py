"""Batch handlers: in a worker with each runner, in the test helpers, and on a real mesh."""

import asyncio
import itertools
import json
import signal
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from batch_handlers import Page, Receipt, aembed, app, embed, index
from conftest import WorkerProcess, eventually
from scripted_node import Node, scripted_node

from taskmesh import App, BatchItem, NonRetryableError, RefusedError, Worker, current_task
from taskmesh.gen.external_worker_service_pb2 import WorkResponse
from taskmesh.gen.worker_service_pb2 import TaskReport
from taskmesh.testing import FakeContext, Snoozed, TemporaryMesh, eager, run_batch

RUNNERS = {
    "thread": ("thread", "embed"),
    "asyncio": ("thread", "aembed"),
    "process": ("process", "embed"),
}
FENCE = 2
numbers = itertools.count(1)


class Batched:
    """A worker with one slot, and the node that gives it batches."""

    def __init__(self, node: Node, worker: WorkerProcess, type: str, pool: str) -> None:
        self.node, self.worker, self.type, self.pool = node, worker, type, pool

    def assign(self, *tasks: str | dict[str, Any], **batch: int) -> list[str]:
        """A task is its text, or fields of its data and assignment. By default the batch is full."""
        batch = {"id": next(numbers), "size": len(tasks)} | batch
        assigned = []
        for task in tasks:
            fields = {"text": task} if isinstance(task, str) else task.copy()
            data = {name: fields.pop(name) for name in fields.keys() & {"text", "price", "gate"}}
            own = {"task_id": f"t{next(numbers)}", "type": self.type, "data": json.dumps(data)}
            assigned.append(own | {"fence": FENCE, "attempt": 1, "batch": batch} | fields)
        self.node.outbox.put(WorkResponse(assignments={"tasks": assigned}))
        return [one["task_id"] for one in assigned]

    def reports(self, ids: list[str]) -> list[TaskReport]:
        reports = list(map(self.node.report, ids))
        for id in ids:
            self.node.end(id, FENCE)
        return reports

    def run(self, *tasks: str | dict[str, Any]) -> list[TaskReport]:
        return self.reports(self.assign(*tasks))

    def wait_for_call(self, ids: list[str]) -> None:
        self.worker.wait_for_log(f"began {' '.join(ids)}\n")


@contextmanager
def start_worker(runner: str, folder: Path, *options: str) -> Iterator[Batched]:
    pool, type = RUNNERS[runner]
    options = ("-c", "1", "-P", pool, *options)
    with ExitStack() as stack:
        node = stack.enter_context(scripted_node(stack.enter_context(pytest.MonkeyPatch.context())))
        worker = WorkerProcess(folder / "worker.log", *options, app="batch_handlers")
        yield Batched(node, stack.enter_context(worker), type, pool)


@pytest.fixture(scope="module", params=RUNNERS)
def batched(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Batched]:
    folder = tmp_path_factory.mktemp("batched")
    with start_worker(request.param, folder, "--no-fast-takeover") as batched:
        yield batched


@pytest.fixture
def stopping(tmp_path: Path) -> Iterator[Batched]:
    with start_worker("asyncio", tmp_path, "--no-fast-takeover", "--stop-grace", "0") as batched:
        yield batched


def batch_of(report: TaskReport) -> list[str]:
    return json.loads(report.result)["batch"]


def test_each_task_gets_its_own_outcome(batched: Batched) -> None:
    good, bad, also_bad, invalid, blocked = batched.run(
        {"text": "good", "price": "1.50"},
        "bad",
        "bad",
        {"price": "no text"},
        {"text": "blocked", "metadata": {"blocked": "yes"}},
    )

    assert json.loads(good.result) == {"price": "1.50", "batch": ["good", "bad", "bad"]}
    assert (bad.failure.error.message, bad.failure.retryable) == ("bad page", True)
    assert also_bad.failure.error == bad.failure.error
    assert invalid.failure.error.name == "InvalidDataError"
    assert blocked.failure.error.message == "blocked by middleware"
    assert {4, 3} <= set(batched.node.progress)
    assert f"middleware {bad.task_id} ValueError False" in batched.worker.log.read_text()
    declared = [(one.type, one.size, one.wait_ms) for one in batched.node.hello.batch_types.items]
    assert declared == [("embed", 4, 60_000), ("aembed", 4, 60_000), ("index", 4, 50)]


@pytest.mark.parametrize(
    ("text", "name", "is_retryable"),
    [
        ("flaky", "ConnectionError", True),
        ("poison", "NonRetryableError", False),
        ("short", "UnusableResult", False),
    ],
)
def test_a_failed_call_fails_an_attempt_of_each_task(
    batched: Batched, text: str, name: str, is_retryable: bool
) -> None:
    *shared, invalid = batched.run("a", text, {})

    failures = [(one.failure.error.name, one.failure.retryable) for one in shared]
    assert failures == [(name, is_retryable)] * 2
    assert invalid.failure.error.name == "InvalidDataError"


def test_a_delay_or_snooze_applies_to_every_task(batched: Batched) -> None:
    assert [one.failure.retry_after_ms for one in batched.run("a", "limited")] == [30_000] * 2
    assert [one.suspended.snooze_ms for one in batched.run("a", "snooze")] == [5_000] * 2


def test_a_call_has_the_shortest_timeout_of_its_tasks(batched: Batched, tmp_path: Path) -> None:
    slow = {"text": "slow", "gate": str(tmp_path / "never"), "timeout_ms": 50}

    shared = batched.run({"text": "a", "timeout_ms": 600_000}, slow, "b")

    assert [one.failure.timed_out for one in shared] == [True] * 3


def test_a_crash_fails_every_task(batched: Batched) -> None:
    if batched.pool == "process":
        names = [one.failure.error.name for one in batched.run("a", "crash")]
        assert names == ["ProcessExited"] * 2


def test_a_task_that_ends_early_counts_but_is_left_out(batched: Batched) -> None:
    id = next(numbers)
    kept, cancelled = batched.assign("kept", "cancelled", id=id, size=3)
    batched.node.end(cancelled, FENCE)
    last = batched.assign("last", id=id, size=3)

    assert list(map(batch_of, batched.reports([kept, *last]))) == [["kept", "last"]] * 2


def test_a_batch_keeps_its_slot_until_every_task_has_ended(
    batched: Batched, tmp_path: Path
) -> None:
    first = batched.assign({"text": "a", "gate": str(tmp_path / "never")}, "b")
    second = batched.assign({"text": "c", "gate": str(tmp_path / "open")}, "d")
    batched.wait_for_call(first)

    batched.node.end(first[0], FENCE)
    batched.node.round_trips()
    assert f"began {second[0]}" not in batched.worker.log.read_text()
    batched.node.end(first[1], FENCE)
    batched.wait_for_call(second)
    batched.node.end(second[0], FENCE)
    batched.node.round_trips()
    (tmp_path / "open").touch()

    assert batch_of(*batched.reports(second[1:])) == ["c", "d"]
    assert batched.node.reports.keys().isdisjoint([*first, second[0]])


def test_a_recall_returns_a_task_that_waits_for_its_batch(batched: Batched) -> None:
    id = next(numbers)
    recalled, kept = batched.assign({"text": "recalled", "fence": 1}, "kept", id=id, size=3)
    batched.node.recall_index = 1
    assert batched.node.report(recalled).handed_back == "unstarted"
    batched.node.end(recalled)
    last = batched.assign("last", id=id, size=3)

    assert batch_of(batched.reports([kept, *last])[0]) == ["kept", "last"]


@pytest.mark.parametrize("runner", RUNNERS)
def test_a_lost_lease_stops_the_call(runner: str, tmp_path: Path) -> None:
    with start_worker(runner, tmp_path) as batched:
        ids = batched.assign({"text": "a", "gate": str(tmp_path / "never")}, "b")
        batched.wait_for_call(ids)
        eventually("a node witnesses the worker", lambda: batched.node.pings)

        batched.node.breaks_presence = True

        assert all(one.handed_back for one in batched.reports(ids))


def test_shutdown_hands_back_every_batch(stopping: Batched, tmp_path: Path) -> None:
    running = stopping.assign({"text": "a", "gate": str(tmp_path / "never")}, "b")
    waiting = [*stopping.assign("c", "d"), *stopping.assign("forming", size=2)]
    stopping.wait_for_call(running)

    stopping.worker.process.send_signal(signal.SIGTERM)

    reports = stopping.reports(running + waiting)
    assert all(one.handed_back for one in reports)
    assert [one.started_at_ms > 0 for one in reports] == [True, True, False, False, False]
    assert stopping.worker.process.wait(timeout=60) == 0


def test_one_poison_task_dies_alone(taskmesh_mesh: TemporaryMesh) -> None:
    texts = ["a", "b", "flaky", "c", "d", "e"]
    with taskmesh_mesh.run(app, concurrency=1):
        twice = index.with_options(max_attempts=2)
        handles = app.submit_many(twice.submission(Page(text, Decimal("0.1"))) for text in texts)
        tasks = [one.wait(timeout=60) for one in handles]

        assert [one.status == "dead" for one in tasks] == [text == "flaky" for text in texts]
        assert tasks[0].data == {"text": "a", "price": "0.1", "gate": ""}
        assert handles[-1].result().price == Decimal("0.1")
        assert max(one.attempts for one in tasks) == 2


def test_run_batch_returns_each_outcome_and_raises_the_error_of_the_call() -> None:
    for task in (embed, aembed):
        receipt, error = run_batch(task, [Page("a", Decimal(2)), Page("bad")])
        assert receipt == Receipt(Decimal(2), ["a", "bad"]) and isinstance(error, ValueError)
        with pytest.raises(NonRetryableError, match="poison"):
            run_batch(task, [Page("a"), Page("poison")])


def test_a_handler_cannot_reorder_its_tasks() -> None:
    @App().batch(size=2)
    def reversing(items: Sequence[BatchItem[int]]) -> list[int]:
        items.reverse()
        return [item.data for item in items]

    with pytest.raises(AttributeError, match="tuple"):
        run_batch(reversing, [1, 2])


def test_a_call_and_the_other_helpers_run_a_batch_of_one() -> None:
    expected = Receipt(Decimal(1), ["a"])
    page = Page("a", Decimal(1))

    assert embed(page) == asyncio.run(aembed(page)) == FakeContext().run(embed, page) == expected
    with eager(app):
        assert aembed.submit(page).result() == expected
    with pytest.raises(Snoozed):
        FakeContext().run(embed, Page("snooze"))


def test_a_batch_has_no_steps_and_submits_no_children() -> None:
    app = App()
    note = app.task(name="note")(lambda: None)

    @app.batch(size=2)
    def stepping(items: Sequence[BatchItem[str]]) -> None:
        note.submit()
        task = items[0].task if items[0].data == "item" else current_task()
        task.step("first", print)

    for subject in ("item", "batch"):
        with eager(app) as mesh:
            with pytest.raises(NonRetryableError, match="no steps"):
                stepping.submit(subject)
            assert [one.parent for one in mesh.tasks] == [None, None]


@pytest.mark.parametrize(
    ("field", "options"),
    [
        ("size", {"size": 0}),
        ("size", {"size": 1_001}),
        ("size", {"size": True}),
        ("wait", {"size": 2, "wait": 61}),
        ("wait", {"size": 2, "wait": "1s"}),
        ("name", {"size": 2, "name": "*"}),
        ("wait_ms", {"size": 2, "wait_ms": 5}),
    ],
)
def test_an_invalid_declaration_names_its_field(field: str, options: dict[str, Any]) -> None:
    with pytest.raises(RefusedError) as rejection:
        App().batch(**options)(lambda items: None)
    assert rejection.value.field == field


def test_slots_times_size_is_limited() -> None:
    app = App()
    app.batch(size=1_000, name="large")(lambda items: None)

    with pytest.raises(RefusedError, match="at most 10000, not 11 x 1000"):
        Worker(app, concurrency=11)
    with pytest.raises(RefusedError, match="at most 10000"):
        Worker(app, concurrency=10).set_concurrency(11)
