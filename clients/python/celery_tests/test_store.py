"""`App.store`, on which the transport and the result backend are built."""

import asyncio
import os
import uuid
from collections.abc import Iterator
from contextlib import closing
from queue import SimpleQueue
from typing import Any

import pytest
from grpclib.const import Status

from taskmesh import App, RefusedError, Store
from taskmesh.gen.query_pb2 import Query
from taskmesh.gen.transaction_pb2 import TaskRef, Transaction, TransactResponse
from taskmesh.transport.channel import RpcError
from taskmesh.transport.mesh import Mesh
from taskmesh.transport.node import Method, Node


@pytest.fixture
def app() -> Iterator[App]:
    with closing(App(os.environ["TASKMESH_NODES"], timeout=60)) as app:
        yield app


@pytest.fixture
def queue() -> str:
    return f"store-{uuid.uuid4().hex}"


def test_a_query_goes_to_the_leader_on_a_stream(
    app: App, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    call, calls = Mesh._call_on_stream, []

    async def record(mesh: Mesh, node: Node, method: Method, *rest: Any) -> Any:
        calls.append((method(node).name, node.address == mesh.connected_leader))
        return await call(mesh, node, method, *rest)

    app.store.set(queue, "key", "1")
    monkeypatch.setattr(Mesh, "_call_on_stream", record)
    assert app.store.get(queue, "key") == "1"
    assert calls[0] == ("StreamQueries", True)


def test_a_resent_transaction_applies_once(
    app: App, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    call, losses = Mesh._await_batch, [RpcError(Status.UNAVAILABLE, "lost")] * 2

    async def lose_responses(*arguments: Any) -> Any:
        response = await call(*arguments)
        if isinstance(response, TransactResponse) and losses:
            raise losses.pop()
        return response

    monkeypatch.setattr(Mesh, "_await_batch", lose_responses)
    increment = Transaction(queue=queue, changes=[{"increment": {"key": "n"}}])
    started = [app.store.start(increment) for _ in range(300)]
    assert [future.result().number for future in started] == list(range(1, 301))
    assert losses == []
    app.close()
    assert app.store.transact(increment).number == 301


def test_a_transaction_that_waits_does_not_delay_later_ones(
    app: App, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    call, release = Mesh.call, asyncio.Event()

    async def hold(mesh: Mesh, method: Any, request: Any, **options: Any) -> Any:
        if any(one.max_wait_ms for one in getattr(request(False), "transactions", ())):
            await release.wait()
        return await call(mesh, method, request, **options)

    monkeypatch.setattr(Mesh, "call", hold)
    changes = [{"increment": {"key": "n"}}]
    waiting = Transaction(queue=queue, changes=changes, may_wait=True, max_wait_ms=100)
    started = [app.store.start(waiting) for _ in range(2)]
    assert app.store.transact(Transaction(queue=queue, changes=changes)).number == 1
    app.connection.background.loop.call_soon_threadsafe(release.set)
    assert [future.result().number for future in started] == [2, 3]


def test_a_submission_keeps_its_external_id(app: App, queue: str) -> None:
    change = Store.submit_change("digest", external_id="order-17", delay=3600)
    app.store.transact(Transaction(queue=queue, changes=[change]))
    (found,) = app.store.query(queue, [Query(task=TaskRef(id=change.submit.request.id))])
    assert found.tasks[0].external_id == "order-17"


def test_variables_are_set_only_if_all_are_unset(app: App, queue: str) -> None:
    assert app.store.set_if_unset(queue, {"a": "1"})
    assert not app.store.set_if_unset(queue, {"a": "2", "b": "2"})
    assert app.store.get_many(queue, ["a", "b"]) == ["1", None]


def test_reads_span_pages(app: App, queue: str) -> None:
    values = {f"k{number:04}": str(number) for number in range(1_100)}
    changes = [Store.set_change(*pair) for pair in values.items()]
    app.store.transact(Transaction(queue=queue, changes=changes))
    assert app.store.scan(queue, "k") == values
    assert app.store.get_many(queue, [*values, "missing"]) == [*values.values(), None]


def test_a_subscription_resumes(app: App, queue: str) -> None:
    received: SimpleQueue[object] = SimpleQueue()
    with closing(app.store.subscribe(queue, received.put, received.put)):
        app.store.transact(Transaction(queue=queue, changes=[Store.submit_change("not-a-notice")]))
        for text in "abc":
            app.store.publish(queue, text)
            app.connection.background.loop.call_soon_threadsafe(app.connection.mesh.close)
        assert [received.get(timeout=60) for _ in range(3)] == ["a", "b", "c"]


def test_rejections_are_raised(app: App, queue: str) -> None:
    with pytest.raises(RefusedError, match="ttl"):
        app.store.set(queue, "key", "text", ttl=-1)
    with pytest.raises(RefusedError, match="queue"):
        app.store.subscribe("not a name", print, print)
