"""Batching, flow control and resending of submissions and steps."""

import asyncio
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, closing

import grpc
import pytest
from conftest import eventually
from scripted_leader import Leader

from taskmesh import App, Consumer, RefusedError, Submission, UnavailableError
from taskmesh.gen.steps_pb2 import StepWrite
from taskmesh.gen.task_service_pb2 import SubmitTaskRequest, SubmitTaskResult
from taskmesh.transport.batcher import ITEM_CREDIT_BYTES, MAX_CALLS_IN_FLIGHT, Batcher
from taskmesh.transport.channel import Channels
from taskmesh.transport.connection import Connection, with_timeout
from taskmesh.transport.delivery import Delivery, current_delivery
from taskmesh.transport.writes import outcomes_of

WAIT_SECONDS = 30
OUTDATED = "but the mesh has version 8: upgrade and start every node"

Connect = Callable[..., Connection]


@pytest.fixture
def leader() -> Iterator[Leader]:
    yield (leader := Leader())
    leader.stop()


@pytest.fixture
def successor() -> Iterator[Leader]:
    yield (successor := Leader())
    successor.stop()


@pytest.fixture
def connect(leader: Leader) -> Iterator[Connect]:
    with ExitStack() as stack:

        def connect(*others: Leader, timeout: float = WAIT_SECONDS) -> Connection:
            addresses = [node.address for node in (leader, *others)]
            connection = Connection(addresses, Channels(), timeout)
            stack.callback(connection.close)
            return connection

        yield connect


def task(data: object = 0, **fields: object) -> SubmitTaskRequest:
    return SubmitTaskRequest(type="test", data=str(data), **fields)


def write(connection: Connection, *items: SubmitTaskRequest | StepWrite) -> Future[list]:
    """Starts the writes together. Each outcome is a response or an error."""

    async def write_all() -> list:
        calls = (
            connection.record_step(item) if isinstance(item, StepWrite) else connection.submit(item)
            for item in items
        )
        timed = (with_timeout(connection.timeout, call) for call in calls)
        return await asyncio.gather(*timed, return_exceptions=True)

    return connection.background.start(write_all())


def await_slow_call(leader: Leader, cluster_queries: int = 1) -> None:
    """Waits until the client, which has no response yet, has queried for a new leader."""
    eventually("a call arrives", lambda: leader.held)
    expected = leader.cluster_queries + cluster_queries
    eventually("the client queries for a new leader", lambda: leader.cluster_queries >= expected)


def test_a_slow_leader_receives_a_call_once(leader: Leader, connect: Connect) -> None:
    leader.is_holding = True
    outcomes = write(connect(), item := task())

    # Longer than the timeout of a unary attempt.
    await_slow_call(leader, cluster_queries=3)
    leader.release()

    assert outcomes.result(WAIT_SECONDS)[0].task.id == item.id
    assert leader.items == [item]


def test_held_submissions_delay_no_plain_one(leader: Leader, connect: Connect) -> None:
    leader.is_holding, connection = True, connect()
    held = []
    for count in range(1, MAX_CALLS_IN_FLIGHT + 1):
        held.append(write(connection, task(idempotency_key=f"key-{count}")))
        eventually("the call arrives", lambda: len(leader.held) == len(held))
    leader.stop_holding()

    held.append(write(connection, task(unique_key="later", concurrency_key="a")))
    held.append(write(connection, task("behind", concurrency_key="a")))
    write(connection, task("plain")).result(WAIT_SECONDS)

    assert [item.data for item in leader.items[MAX_CALLS_IN_FLIGHT:]] == ["plain"]
    leader.release()
    assert all(one.result(WAIT_SECONDS)[0].created for one in held)
    assert [item.data for item in leader.items[-2:]] == ["0", "behind"]


def test_a_submission_that_needs_redis_waits_for_its_key(leader: Leader, connect: Connect) -> None:
    leader.is_holding, connection = True, connect()
    keyed = task(2, concurrency_key="a", idempotency_key="second")
    outcomes = write(connection, task(1, concurrency_key="a"), keyed)
    await_slow_call(leader)
    assert [item.data for item in leader.items] == ["1"]

    leader.release()
    outcomes.result(WAIT_SECONDS)
    assert [item.data for item in leader.items] == ["1", "2"]


def test_a_list_with_a_keyed_task_keeps_its_order(leader: Leader) -> None:
    app = App(nodes=[leader.address], timeout=WAIT_SECONDS)
    keys = [None, "key", None]
    app.submit_many(Submission("test", at, {"idempotency_key": key}) for at, key in enumerate(keys))
    app.close()

    assert [[item.data for item in call.request.items] for call in leader.calls] == [
        ["0", "1", "2"]
    ]


def test_a_new_leader_receives_the_same_task(leader: Leader, successor: Leader) -> None:
    leader.is_holding, successor.leader_address = True, leader.address
    app = App(nodes=[leader.address, successor.address], timeout=WAIT_SECONDS)

    async def submit_during_election():
        submission = asyncio.create_task(app.asubmit("test", {}))
        await asyncio.to_thread(eventually, "the call arrives", lambda: leader.held)
        # The deposed leader still names itself.
        successor.leader_address, successor.term = successor.address, 2
        return await submission

    try:
        handle = asyncio.run(submit_during_election())
    finally:
        app.close()

    (first,), (second,) = leader.calls, successor.calls
    assert (first.request.resend, second.request.resend) == (False, True)
    assert first.request.expires_at_ms == second.request.expires_at_ms
    assert [item.id for item in leader.items + successor.items] == [handle.id] * 2
    assert handle.created


@pytest.mark.parametrize("status", [grpc.StatusCode.UNAUTHENTICATED, None])
def test_a_call_is_resent_if_its_stream_ends(
    leader: Leader, connect: Connect, status: grpc.StatusCode | None
) -> None:
    leader.is_holding = True
    outcomes = write(connect(), item := task())
    eventually("the call arrives", lambda: leader.held)

    leader.stop_holding()
    leader.streams[0].outbox.put(status)

    assert outcomes.result(WAIT_SECONDS)[0].task.id == item.id
    assert leader.items == [item, item]
    assert leader.calls[1].request.resend


def test_a_call_is_resent_if_a_stalled_client_reads_headers_and_status_together(
    leader: Leader, connect: Connect
) -> None:
    leader.is_holding = leader.delays_headers = True
    outcomes = write(connection := connect(), item := task())
    eventually("the call arrives", lambda: leader.held)
    leader.stop_holding()

    async def stall_until_the_stream_has_ended() -> None:
        leader.streams[0].outbox.put(grpc.StatusCode.UNAUTHENTICATED)
        assert leader.streams[0].has_ended.wait(WAIT_SECONDS)

    connection.background.run(stall_until_the_stream_has_ended())

    assert outcomes.result(WAIT_SECONDS)[0].task.id == item.id
    assert leader.items == [item, item]


def test_a_rejected_call_fails_with_its_problem(leader: Leader, connect: Connect) -> None:
    leader.is_holding = True
    outcomes = write(connect(), task())
    (call,) = eventually("the call arrives", lambda: leader.held)

    leader.respond(call, problem={"code": "overloaded", "http_status": 503, "retry_after_ms": 500})

    (error,) = outcomes.result(WAIT_SECONDS)
    assert (type(error), error.code, error.retry_after) == (UnavailableError, "overloaded", 0.5)
    assert len(leader.calls) == 1


@pytest.mark.parametrize("kind", ["items", "steps"])
def test_writes_in_flight_stay_within_the_credit(
    leader: Leader, connect: Connect, kind: str
) -> None:
    def item(number: int) -> SubmitTaskRequest | StepWrite:
        return task(number) if kind == "items" else StepWrite(task_id=str(number))

    leader.credit_bytes, connection = 32 * 1024, connect()
    write(connection, item(0)).result(WAIT_SECONDS)
    leader.is_holding = True

    outcomes = write(connection, *map(item, range(200)))
    await_slow_call(leader)

    in_flight = [one for call in leader.held for one in getattr(call.request, kind)]
    used_bytes = sum(ITEM_CREDIT_BYTES + one.ByteSize() for one in in_flight)
    assert 0.9 * leader.credit_bytes < used_bytes <= leader.credit_bytes
    leader.release()
    assert not any(isinstance(one, Exception) for one in outcomes.result(WAIT_SECONDS))
    assert sum(len(getattr(call.request, kind)) for call in leader.calls) == 201
    assert len({call.request.sender for call in leader.calls} - {""}) == 1


def test_writes_to_a_mesh_that_is_down_are_not_accepted(leader: Leader) -> None:
    leader.stop()
    app = App(leader.address, timeout=0.3)
    calls: list[Callable[[], object]] = [
        lambda: app.submit("test"),
        lambda: app.submit("test", concurrency_key="key"),
        lambda: app.handle("id").cancel(),
    ]
    for call in calls:
        with pytest.raises(UnavailableError, match="not accepted"):
            call()
    assert "not accepted" in str(app.submit_many([Submission("test", None, {})])[0])
    app.close()


def test_a_submission_that_timed_out_unsent_is_never_sent(leader: Leader, connect: Connect) -> None:
    connection = connect()
    expired, timely = task("1"), task("2")

    async def submit_both() -> None:
        delivery = Delivery()
        current_delivery.set(delivery)
        first = asyncio.create_task(connection.submit(expired))
        second = asyncio.create_task(connection.timed(connection.submit(timely)))
        delivery.has_timed_out = True
        with pytest.raises(UnavailableError, match="not accepted"):
            await first
        assert (await second).created

    connection.background.start(submit_both()).result(WAIT_SECONDS)

    assert [one.data for call in leader.calls for one in call.request.items] == ["2"]


def test_a_write_that_expires_during_an_outage_is_not_called_overload() -> None:
    async def run() -> list[BaseException]:
        has_failed, is_stuck = asyncio.Event(), asyncio.Event()

        async def send(_batch: object) -> None:
            if has_failed.is_set():
                is_stuck.set()
                await asyncio.Event().wait()
            has_failed.set()
            raise UnavailableError("no_leader", "no leader")

        batcher = Batcher(send, retry_for=1, now=time.monotonic, expires=True)
        first = await asyncio.gather(batcher.add(task()), return_exceptions=True)
        batcher.add(task(), "key")
        await is_stuck.wait()
        return [*first, *await asyncio.gather(batcher.add(task(), "key"), return_exceptions=True)]

    assert [error.code for error in asyncio.run(run())] == ["no_leader", "no_leader"]


def test_a_write_that_waits_too_long_is_not_accepted(leader: Leader, connect: Connect) -> None:
    leader.is_holding, connection = True, connect(timeout=3)
    # It exceeds the credit, so it is sent alone.
    large = task("1" * 300_000)

    sent, unsent = write(connection, large, task()).result(WAIT_SECONDS)

    assert (sent.code, unsent.code) == ("timed_out", "overloaded")
    assert str(unsent).startswith("not accepted")
    assert 0 < leader.calls[0].timeout_ms <= 1000 * connection.retry_for
    leader.release()
    write(connection, later := task()).result(WAIT_SECONDS)
    assert leader.items == [large, later]


def test_a_cancelled_write_is_not_sent(leader: Leader, connect: Connect) -> None:
    leader.is_holding, connection = True, connect()
    write(connection, first := task(concurrency_key="a"))
    eventually("the call arrives", lambda: leader.held)

    with pytest.raises(TimeoutError):
        connection.run(with_timeout(0.01, connection.submit(task(concurrency_key="a"))))
    leader.release()

    write(connection, last := task(concurrency_key="a")).result(WAIT_SECONDS)
    assert leader.items == [first, last]


@pytest.mark.parametrize("kind", ["items", "steps"])
def test_a_key_or_a_task_is_in_one_call_at_a_time(
    leader: Leader, connect: Connect, kind: str
) -> None:
    leader.is_holding = True
    items = [
        task(n, concurrency_key="a") if kind == "items" else StepWrite(task_id="a", name=str(n))
        for n in range(1_000)
    ]

    outcomes = write(connect(), *items)
    await_slow_call(leader)

    assert len(leader.calls) == 1
    leader.release()
    outcomes.result(WAIT_SECONDS)
    assert [one for call in leader.calls for one in getattr(call.request, kind)] == items


def test_large_writes_are_spread_over_small_streams(leader: Leader, connect: Connect) -> None:
    leader.credit_bytes = 16 * 1024 * 1024
    items = [task(after=["0" * 26] * 10_000) for _ in range(5 * MAX_CALLS_IN_FLIGHT)]

    responses = write(connect(), *items).result(WAIT_SECONDS)

    assert [response.task.id for response in responses] == [item.id for item in items]
    assert max(stream.size_bytes for stream in leader.streams) < 1_000_000
    eventually("idle streams close", lambda: all(one.is_half_closed for one in leader.streams))


def test_a_busy_stream_is_replaced(
    leader: Leader, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("taskmesh.transport.call_stream.MAX_STREAM_AGE_SECONDS", 0.5)
    monkeypatch.setattr("taskmesh.transport.call_stream.IDLE_SECONDS", 600)
    connection = connect()

    def submit_until_replaced() -> bool:
        connection.run(connection.submit(task()))
        return leader.streams[0].is_half_closed

    eventually("the first stream closes", submit_until_replaced)

    assert len(leader.calls) > len(leader.streams) > 1
    assert not any(call.request.resend for call in leader.calls)


def test_a_routine_leader_check_queries_one_follower(
    leader: Leader, successor: Leader, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("CONNECT", "SLOW_CALL", "DISCOVERY_TIMEOUT", "LEADER_REFRESH"):
        monkeypatch.setattr(f"taskmesh.transport.mesh.{name}_SECONDS", 600)
    successor.leader_address, connection = leader.address, connect(successor)

    async def submit() -> None:
        await connection.mesh._discover_leader(waits_for_all=True)
        monkeypatch.setattr("taskmesh.transport.mesh.LEADER_REFRESH_SECONDS", 0)
        await connection.submit(task())
        if discovery := connection.mesh._discovery:
            await discovery

    connection.run(submit())

    assert (leader.cluster_queries, successor.cluster_queries) == (1, 2)


def test_nothing_is_sent_to_an_outdated_mesh(leader: Leader, connect: Connect) -> None:
    leader.version = 8
    connection = connect()
    connection.retry_for = 0.5

    with pytest.raises(UnavailableError, match=OUTDATED) as raised:
        connection.run(connection.submit(task()))

    assert (raised.value.code, leader.calls) == ("not_upgraded", [])
    assert "requires mesh version 9 (taskmesh 0.7.0)" in str(raised.value)


def test_a_worker_reports_an_outdated_mesh_once(
    leader: Leader, caplog: pytest.LogCaptureFixture
) -> None:
    leader.version = 8
    with closing(App(leader.address)) as app:
        consumer = Consumer(app, ["default"], print, print)
        eventually("the worker has tried repeatedly", lambda: leader.cluster_queries >= 5)
        consumer.stop()

    assert caplog.text.count(OUTDATED) == 1


def test_a_call_waits_for_a_mesh_that_is_starting(leader: Leader, connect: Connect) -> None:
    leader.version = 1
    responses = write(connect(), task())
    eventually("the client asks again", lambda: leader.cluster_queries > 2)
    assert leader.calls == []

    leader.version = 9

    assert responses.result(WAIT_SECONDS)[0].created


def test_submissions_and_steps_use_streams(leader: Leader, connect: Connect) -> None:
    items, steps = [task(), task()], [StepWrite(task_id="ended"), StepWrite(task_id="running")]

    *responses, rejected, recorded = write(connect(), *items, *steps).result(WAIT_SECONDS)

    assert [call.stream is not None for call in leader.calls] == [True, True]
    assert [(one.task.id, one.created, one.index) for one in responses] == [
        (item.id, True, 7) for item in items
    ]
    assert (type(rejected), rejected.code, recorded) == (RefusedError, "already_ended", None)


def test_a_malformed_result_leaves_the_outcome_unknown() -> None:
    results = [SubmitTaskResult(like=0), SubmitTaskResult(like=0), SubmitTaskResult()]

    outcomes = outcomes_of([task()] * 4, results)

    assert [error.code for error in outcomes] == ["outcome_unknown"] * 4


# uWSGI forks in C, so neither Python's hooks nor the interpreter's own recovery run.
UWSGI = """
import ctypes, os, sys, threading, types
master = os.getpid()
sys.modules["uwsgi"] = types.SimpleNamespace(worker_id=lambda: int(os.getpid() != master))
def fork():
    assert threading.active_count() == 1
    return ctypes.PyDLL(None).fork()
os.fork = fork
"""

EXIT = """
import os, sys
import taskmesh.transport.call_stream
taskmesh.transport.call_stream.IDLE_SECONDS = 600
app = taskmesh.App(nodes=[sys.argv[1]])
app.submit("test", {})
if os.fork() == 0:
    app.submit("test", {})
    sys.exit()
assert os.wait()[1] == 0
app.submit("test", {})
"""


@pytest.mark.parametrize(
    "prelude",
    ["", "from gevent import monkey; monkey.patch_all()", UWSGI],
    ids=["threads", "gevent", "uwsgi"],
)
def test_a_process_forks_and_exits_with_an_open_stream(leader: Leader, prelude: str) -> None:
    command = [sys.executable, "-Wignore::DeprecationWarning", "-c", prelude + EXIT, leader.address]

    result = subprocess.run(
        command, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False
    )

    assert (result.returncode, result.stderr) == (0, "")
    parent, child, _ = senders = [call.request.sender for call in leader.calls]
    assert senders == [parent, child, parent] != [parent] * 3
    assert not any(call.request.resend for call in leader.calls)


def test_a_rate_limit_delays_the_calls_of_a_split_batch(leader, connect):
    leader.is_holding = True
    outcomes = write(connect(), *(task(number) for number in range(1_000)))
    eventually("a call arrives", lambda: leader.held)

    problem = {"code": "rate_limited", "http_status": 429, "retry_after_ms": 1}
    leader.respond(leader.held[0], problem=problem)
    leader.release()

    assert [one for one in outcomes.result(WAIT_SECONDS) if isinstance(one, Exception)] == []


def test_only_declared_types_may_be_unknown_to_the_mesh(leader: Leader) -> None:
    app = App(leader.address)
    app.task(name="*")(lambda: None)
    app.task(name="mail")(lambda: None).submit()
    app.submit_many([Submission("mail"), Submission("mial")])
    app.close()
    assert [item.accepts_unknown_type for item in leader.items] == [True, True, False]
