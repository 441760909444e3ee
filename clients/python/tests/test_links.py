"""A client on a slow link, at a frozen node, behind a firewall, and after a reset or GOAWAY."""

import asyncio
import socket
import struct
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, suppress

import pytest
from conftest import eventually, replace_dial
from scripted_leader import Leader
from scripted_node import scripted_node

from taskmesh import App, TimedOutError, Worker
from taskmesh.gen import task_service_pb2 as messages
from taskmesh.transport import channel
from taskmesh.transport.channel import Channels, RpcError, Service
from taskmesh.transport.http2 import MAX_STREAM_ID, PING_TIMEOUT_MESSAGE, Download

WAIT_SECONDS = 30
BYTES_PER_SECOND = 128_000
#: The clients of other tests redial closed ports of 127.0.0.1, and a link could be given one.
LINK_HOST = "127.0.0.7"
#: It takes longer than a ping, an attempt and the timeout of the tests below.
LARGE = "x" * 4 * BYTES_PER_SECOND


class Node(Leader):
    def GetTask(self, request, context):
        return messages.GetTaskResponse(task={"data": f'"{LARGE}"'})


@pytest.fixture
def node() -> Iterator[Node]:
    yield (node := Node())
    node.stop()


@asynccontextmanager
async def slow_link(target: str) -> AsyncIterator[tuple[str, list[object]]]:
    """Yields its address and the connections that it has accepted."""
    connections: list[object] = []

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            while not writer.is_closing() and (data := await reader.read(4_096)):
                await asyncio.sleep(len(data) / BYTES_PER_SECOND)
                writer.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.append(writer)
        from_node, to_node = await asyncio.open_connection(*target.split(":"))
        with suppress(asyncio.CancelledError):
            await asyncio.gather(copy(reader, to_node), copy(from_node, writer))

    with closing(await asyncio.start_server(relay, LINK_HOST, 0)) as server:
        yield f"{LINK_HOST}:{server.sockets[0].getsockname()[1]}", connections


def test_only_an_explicit_timeout_interrupts_a_slow_transfer(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("taskmesh.client.app.DEFAULT_TIMEOUT_SECONDS", 3.0)

    async def fetch(app: App) -> object:
        return (await app.handle("id").ainfo()).data

    async def submit(app: App) -> object:
        return (await app.asubmit("test", LARGE)).created

    async def over_slow_link(call, **options) -> tuple[object, int]:
        async with slow_link(node.address) as (address, connections):
            with closing(App(address, **options)) as app:
                try:
                    return await call(app), len(connections)
                except TimedOutError as error:
                    return error.code, len(connections)

    async def transfer() -> list[tuple[object, int]]:
        return await asyncio.gather(
            over_slow_link(fetch), over_slow_link(submit), over_slow_link(fetch, timeout=3)
        )

    assert asyncio.run(transfer()) == [(LARGE, 1), (True, 1), ("timed_out", 1)]
    assert len(node.items) == 1


def test_an_upload_to_a_frozen_node_fails_on_the_ping_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("taskmesh.transport.http2.TICK_SECONDS", 0.05)
    request = messages.SubmitTaskRequest(data=LARGE)

    async def submit(address: str) -> None:
        with closing(Channels().open(address, ping_after=0.1)) as frozen:
            await frozen.unary(Service(messages).SubmitTask, request, WAIT_SECONDS)

    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        pytest.raises(RpcError, match=PING_TIMEOUT_MESSAGE),
    ):
        asyncio.run(submit(f"127.0.0.1:{listener.getsockname()[1]}"))


def reset_on_close(sock: socket.socket) -> None:
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def test_a_worker_survives_connections_that_are_reset_on_arrival(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    open_socket, dialed = channel.open_socket, []

    async def dying_node(address: str) -> socket.socket:
        """Resets every other connection, so both the work and the presence stream meet one."""
        dialed.append(address)
        if len(dialed) % 2 == 0:
            return await open_socket(address)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            sock = socket.create_connection(listener.getsockname())
            with listener.accept()[0] as accepted:
                reset_on_close(accepted)
        return sock

    async def serve() -> None:
        worker = Worker(app)
        running = asyncio.create_task(worker.run())
        await asyncio.to_thread(eventually, "it pings", lambda: node.pings or running.done())
        worker.stop()
        await running

    replace_dial(monkeypatch, dying_node)
    with scripted_node(monkeypatch) as node, closing(App()) as app:
        app.task(name="test")(lambda: None)
        asyncio.run(serve())

    assert node.pings > 0


@pytest.mark.parametrize("is_reset", [True, False])
def test_a_connection_that_ends_at_any_point_fails_the_call_as_unavailable(
    node: Node, is_reset: bool
) -> None:
    async def outcome_after(limit: int) -> str:
        async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            async def upload() -> None:
                with suppress(OSError):
                    while data := await reader.read(4_096):
                        to_node.write(data)

            if is_reset:
                reset_on_close(writer.get_extra_info("socket"))
            from_node, to_node = await asyncio.open_connection(*node.address.split(":"))
            uploading, remaining = asyncio.create_task(upload()), limit
            with closing(writer), closing(to_node):
                while data := await from_node.read(remaining):
                    remaining -= len(data)
                    writer.write(data)
            uploading.cancel()

        with (
            closing(await asyncio.start_server(relay, "127.0.0.1", 0)) as server,
            closing(Channels().open(f"127.0.0.1:{server.sockets[0].getsockname()[1]}")) as link,
            pytest.raises(RpcError) as failure,
        ):
            await link.unary(Service(messages).GetTask, messages.GetTaskRequest(), WAIT_SECONDS)
        return failure.value.status.name

    limits = [*range(0, 250, 3), *range(250, len(LARGE), 50_000)]
    assert {asyncio.run(outcome_after(limit)) for limit in limits} == {"UNAVAILABLE"}


def test_calls_do_not_wait_for_a_firewalled_leader(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.leader_address = "127.0.0.1:1"
    node.members = [node.leader_address]
    open_socket, dialed = channel.open_socket, []

    async def firewall(address: str) -> socket.socket:
        dialed.append(address)
        return await (open_socket(address) if address == node.address else asyncio.Future())

    replace_dial(monkeypatch, firewall)
    monkeypatch.setattr("taskmesh.transport.dial.REDIAL_SECONDS", 10 * WAIT_SECONDS)
    # Any wait for the leader's address would outlast the timeout.
    for module in ("channel", "mesh", "node"):
        monkeypatch.setattr(f"taskmesh.transport.{module}.CONNECT_SECONDS", 10 * WAIT_SECONDS)

    with closing(App(node.address, timeout=WAIT_SECONDS)) as app:
        ids = [app.submit("test", {}).id for _ in range(5)]

    assert [item.id for item in node.items] == ids
    assert dialed == [node.address, node.leader_address]


def test_a_token_for_a_local_proxy_is_not_sent_to_the_nodes_behind_it(node: Node) -> None:
    node.members = ["node1.invalid:50051"]

    with closing(App(node.address, token="secret", timeout=WAIT_SECONDS)) as app:
        assert app.submit("test", {}).created


def test_a_call_finishes_after_a_graceful_goaway(node: Node) -> None:
    node.is_holding = True
    with closing(App(node.address, timeout=WAIT_SECONDS)) as app:
        connection = app.connection
        response = connection.background.start(connection.submit(messages.SubmitTaskRequest()))
        eventually("the call arrives", lambda: node.held)
        protocol = connection.mesh._nodes[node.address].channel._protocol

        node.server.stop(WAIT_SECONDS)
        eventually("the GOAWAY arrives", lambda: not protocol.accepts_calls)
        node.release()

        assert response.result(WAIT_SECONDS).created
        eventually("the connection closes", protocol.connection.is_closing)


def test_a_connection_is_replaced_before_it_runs_out_of_stream_ids(node: Node) -> None:
    async def call_repeatedly() -> None:
        with closing(Channels().open(node.address)) as link:
            assert await link.is_ready(WAIT_SECONDS)
            old = link._protocol
            old.connection._connection.highest_outbound_stream_id = MAX_STREAM_ID - 3
            for _ in range(4):
                await link.unary(Service(messages).GetTask, messages.GetTaskRequest(), WAIT_SECONDS)
            assert old.connection.is_closing()

    asyncio.run(call_repeatedly())


def test_a_timeout_expires_if_the_peer_acknowledges_several_settings_at_once() -> None:
    settings_ack = b"\0\0\0\4\1\0\0\0\0"
    has_finished = threading.Event()

    class Stalled(Leader):
        def GetTask(self, request, context):
            has_finished.wait()

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Omits the first acknowledgement, as Go's HTTP/2 server can."""

        async def upload() -> None:
            while data := await reader.read(65_536):
                to_node.write(data)

        from_node, to_node = await asyncio.open_connection(*stalled.address.split(":"))
        uploading, acks = asyncio.create_task(upload()), 0
        with closing(writer), closing(to_node), suppress(EOFError, asyncio.CancelledError):
            while header := await from_node.readexactly(9):
                frame = header + await from_node.readexactly(int.from_bytes(header[:3]))
                acks += frame == settings_ack
                if frame != settings_ack or acks > 1:
                    writer.write(frame)
        uploading.cancel()

    async def wait_during_uploads() -> None:
        tasks, upload = (
            Service(messages),
            messages.SubmitTasksRequest(items=[{"data": "x" * 40_000}]),
        )
        with (
            closing(await asyncio.start_server(relay, "127.0.0.1", 0)) as server,
            closing(Channels().open(f"127.0.0.1:{server.sockets[0].getsockname()[1]}")) as link,
        ):
            # Its size gives the node a later deadline than that of this test.
            request = messages.GetTaskRequest(id="x" * 64_000 * WAIT_SECONDS * 2)
            call = asyncio.create_task(link.unary(tasks.GetTask, request, 1))
            while not (await asyncio.wait({call}, timeout=0.2))[0]:
                await link.unary(tasks.SubmitTasks, upload, WAIT_SECONDS)
            await call

    stalled = Stalled()
    try:
        with pytest.raises(RpcError, match="no response in time"):
            asyncio.run(asyncio.wait_for(wait_during_uploads(), WAIT_SECONDS))
    finally:
        has_finished.set()
        stalled.stop()


def test_message_boundaries_are_found_in_any_split() -> None:
    data = b"".join(b"\0" + size.to_bytes(4) + b"x" * size for size in (3, 0, 20))

    for split in range(len(data) - 1):
        download = Download()
        download.add(data[:split], 0)
        download.add(data[split:-1], 0)
        assert download.missing_bytes == 1
