"""Live output: streaming from each runner, reading and resuming, and the test helpers."""

import asyncio
import json
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest
from conftest import eventually
from stream_handlers import (
    app,
    awrite,
    echo,
    listen,
    report,
    share_listener,
    stumble,
    unsteady,
    write,
)

from taskmesh import App, Handle, RefusedError, StreamItem, UnavailableError, current_task
from taskmesh.gen.external_worker_service_pb2 import TaskToRun
from taskmesh.gen.stream_service_pb2 import AppendChunksRequest
from taskmesh.testing import FakeContext, TemporaryMesh, capture, eager
from taskmesh.transport.connection import Connection
from taskmesh.worker import chunk_sender
from taskmesh.worker.attempt import Attempt
from taskmesh.worker.lease import Lease

REPORT = ["before", "in a step", "between", "after", "last"]


@pytest.fixture
def mesh(taskmesh_mesh: TemporaryMesh) -> Iterator[TemporaryMesh]:
    with taskmesh_mesh.run(app):
        yield taskmesh_mesh


def chunks_of(items: Iterable[StreamItem]) -> list[Any]:
    return [item.chunk for item in items if item.type == "chunk"]


@pytest.mark.parametrize(
    ("pool", "task"), [("thread", write), ("thread", awrite), ("process", write)]
)
def test_chunks_arrive_in_order_while_the_task_runs(
    taskmesh_mesh: TemporaryMesh, tmp_path: Path, pool: str, task: Any
) -> None:
    chunks, items = [None, "é", {"n": [1]}, *range(2_500)], []
    with taskmesh_mesh.run(app, pool=pool):
        handle = task.submit(chunks, str(tmp_path / "read"))
        for item in handle.stream():
            items.append(item)
            if item.chunk == chunks[-1]:
                (tmp_path / "read").touch()

        assert chunks_of(items) == chunks
        assert [item.progress for item in items if item.type == "progress"] == [100]
        assert (items[-1].status, items[-1].task_id, items[-1].attempt) == (
            "completed",
            handle.id,
            1,
        )
        # The last chunks are stored before the outcome.
        assert chunks_of(task.submit(chunks).stream()) == chunks
        handles = app.submit_many(map(echo.submission, "ab"))
        assert [chunks_of(one.stream()) for one in handles] == [["a"], ["b"]]


def test_chunks_that_never_arrive_leave_a_gap(
    mesh: TemporaryMesh, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(chunk_sender.ChunkSender, "_append", lambda *_: asyncio.sleep(0))
    handle = write.submit([1, 2])
    handle.result()

    assert [item.status or item.type for item in handle.stream()][-2:] == ["gap", "completed"]


def test_a_reader_resumes_after_any_item(mesh: TemporaryMesh) -> None:
    handle = write.submit([1, 2, 3])
    items = list(handle.stream())

    async def read(after: str) -> list[StreamItem]:
        return [item async for item in handle.stream(after=after)]

    for count, item in enumerate(items, 1):
        assert asyncio.run(read(item.cursor)) == items[count:]


def output_of(handle: Handle[None]) -> list[Any]:
    """What a reader keeps that follows `restarted`."""
    kept: list[StreamItem] = []
    for item in handle.stream():
        kept = [one for one in kept if not item.restarted or one.step != item.step] + [item]
    return chunks_of(kept)


def test_a_try_replaces_the_output_of_its_step(mesh: TemporaryMesh) -> None:
    assert output_of(unsteady.submit()) == ["top", "draft", "try 2", "attempt 2"]


def test_a_listener_of_an_earlier_step_writes_for_the_running_step(mesh: TemporaryMesh) -> None:
    assert output_of(listen.submit()) == ["one", "two", "three"]


def test_a_retry_of_a_step_that_shares_a_listener_leaves_a_gap(mesh: TemporaryMesh) -> None:
    assert "gap" in [item.type for item in share_listener.submit().stream()]


def test_a_reader_can_join_characters_that_were_split(mesh: TemporaryMesh) -> None:
    own = App()

    @own.task
    def relay() -> None:
        for index, text in [(0, "Hi \ud83d"), (1, "\ud83c"), (0, "\ude00!"), (1, "\udf89")]:
            current_task().stream({"index": index, "delta": text})

    with mesh.run(own):
        assert [one["delta"] for one in output_of(relay.submit())] == ["Hi ", "", "😀!", "🎉"]


def assert_restarts(handle: Handle[None]) -> None:
    assert chunks_of(handle.stream()) == ["attempt 1", "attempt 2"]
    assert output_of(handle) == ["attempt 2"]


def assert_streams_once(handle: Handle[None]) -> None:
    assert chunks_of(handle.stream()) == REPORT
    assert output_of(handle) == REPORT
    assert not any(item.type == "gap" for item in handle.stream())
    assert chunks_of(handle.stream(descendants=True)) == [*REPORT[:3], "from a child", *REPORT[3:]]


def test_a_retry_restarts_the_output_but_a_replay_does_not(mesh: TemporaryMesh) -> None:
    assert_restarts(stumble.submit())
    assert_streams_once(report.submit())


def test_the_test_helpers_stream_like_a_mesh() -> None:
    with eager(app):
        assert_restarts(stumble.submit())
        assert_streams_once(report.submit())
    with capture(app), pytest.raises(RefusedError, match="run_all"):
        list(write.submit([1]).stream())
    (ctx := FakeContext()).run(report)
    assert ctx.streamed == REPORT


def test_a_reader_outlasts_an_outage(mesh: TemporaryMesh, tmp_path: Path) -> None:
    chunks = list(range(10))
    handle = write.submit(chunks, str(tmp_path / "healed"))
    items = iter(handle.stream())
    first = next(item for item in items if item.type == "chunk")

    mesh.restart(mesh.nodes[0])
    (tmp_path / "healed").touch()

    assert chunks_of([first, *items])[:10] == chunks


def test_a_report_waits_for_its_chunks(taskmesh_mesh: TemporaryMesh) -> None:
    own = App()

    @own.task
    def interrupted() -> None:
        taskmesh_mesh.kill_redis()
        current_task().stream("during the outage")

    with taskmesh_mesh.run(own) as worker:
        handle, attempts = interrupted.submit(), worker._assignments.attempts
        eventually("the report waits", lambda: any(one.chunk_wait for one in [*attempts.values()]))
        taskmesh_mesh.restart_redis()

        assert chunks_of(handle.stream()) == ["during the outage"]


def test_bad_input_is_rejected(mesh: TemporaryMesh) -> None:
    with pytest.raises(ValueError, match="the limit is 65536"):
        current_task().stream("x" * 65_535)
    current_task().stream(json.loads("[" * 100 + "]" * 100))
    with pytest.raises(ValueError, match="at most 100 levels"):
        current_task().stream(json.loads("[" * 101 + "]" * 101))
    with pytest.raises(ValueError, match="chunk"):
        current_task().stream(object())
    with pytest.raises(RefusedError, match="after cannot be 5"):
        app.handle("x").stream(after=5)
    for handle, after, code in [
        (app.handle("0" * 26), None, "not_found"),
        (write.submit([]), "nonsense", "invalid_cursor"),
    ]:
        with pytest.raises(RefusedError) as rejection:
            list(handle.stream(after=after))
        assert rejection.value.code == code


def test_a_full_buffer_drops_the_oldest_chunks_and_reports_the_gap(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(chunk_sender, "MAX_UNSENT_BYTES", 2 * (chunk_sender.OVERHEAD_BYTES + 1))
    errors = [UnavailableError("redis_unavailable", "", retry_after=0.001)]
    requests: list[AppendChunksRequest] = []

    class Flaky(Connection):
        async def read(self, method: Any, request: Any) -> None:
            requests.append(request)
            if errors:
                raise errors.pop()

    async def send() -> None:
        sent = asyncio.Queue[Attempt]()
        sender = chunk_sender.ChunkSender(connection, sent.put_nowait)
        quiet, busy = (Attempt(TaskToRun(task_id=id), Lease(), print, print) for id in "qb")
        for attempt, chunk in [(quiet, b"0"), (busy, b"1"), (busy, b"2"), (busy, b"3")]:
            sender.add(attempt, chunk)
        running = asyncio.create_task(sender.run())
        assert [await sent.get(), await sent.get()] == [quiet, busy]
        running.cancel()

    connection = Flaky(["unused"], app.channels, timeout=60)
    connection.run(send())
    connection.close()

    first, resent = requests
    parts = [(one.task_id, one.sequence, list(one.chunks)) for one in first.attempts]
    assert parts == [("q", 1, []), ("b", 1, ["2", "3"])] and resent == first
