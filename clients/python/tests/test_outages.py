"""Connecting while packets are dropped or DNS is unavailable."""

import asyncio
import socket
import threading
import uuid
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from conftest import replace_dial
from scripted_leader import Leader
from test_node_stream import Node, count_streams

from taskmesh import App
from taskmesh.transport import channel
from taskmesh.transport.dial import with_redial
from taskmesh.transport.host_addresses import addresses_of, resolve_in_advance

WAIT_SECONDS = 30


class FakeName:
    """A name that resolves to `response`. Any other value "fails" or "hangs"."""

    def __init__(self) -> None:
        self.host, self.response, self.lookups = f"{uuid.uuid4()}.invalid", "127.0.0.1", 0
        self.released = threading.Event()
        self._getaddrinfo = socket.getaddrinfo

    def getaddrinfo(self, host: str, *args: Any, **options: Any) -> Any:
        if host != self.host:
            return self._getaddrinfo(host, *args, **options)
        self.lookups += 1
        if self.response == "hangs":
            self.released.wait()
        if self.response in ("fails", "hangs"):
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return self._getaddrinfo(self.response, *args, **options)

    def resolve(self) -> str:
        return asyncio.run(addresses_of(self.host, 1))[0][4][0]


@pytest.fixture
def name(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeName]:
    monkeypatch.setattr(socket, "getaddrinfo", (name := FakeName()).getaddrinfo)
    yield name
    name.released.set()


@pytest.mark.parametrize("winner", [0, 1])
def test_the_first_attempt_to_finish_is_used(winner: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("taskmesh.transport.dial.REDIAL_SECONDS", 0.01)
    attempts: list[asyncio.Future[int]] = []

    def attempt() -> asyncio.Future[int]:
        attempts.append(asyncio.Future())
        if len(attempts) == 3:
            attempts[winner].set_result(winner)
        return attempts[-1]

    assert asyncio.run(with_redial(attempt, lambda _: None)) == winner
    assert [one.cancelled() for one in attempts] == [at != winner for at in range(3)]


def test_a_call_does_not_wait_for_a_stalled_attempt(monkeypatch: pytest.MonkeyPatch) -> None:
    open_socket, dialed = channel.open_socket, []

    async def stalls_once(address: str) -> socket.socket:
        dialed.append(address)
        return await (open_socket(address) if len(dialed) > 1 else asyncio.Future())

    replace_dial(monkeypatch, stalls_once)
    monkeypatch.setattr(channel, "CONNECT_SECONDS", 10 * WAIT_SECONDS)
    monkeypatch.setattr("taskmesh.transport.dial.REDIAL_SECONDS", 0.05)
    node = Leader()
    with closing(App(node.address, timeout=WAIT_SECONDS)) as app:
        assert app.submit("test", {}).created
    node.stop()


def test_a_worker_connects_if_that_outlasts_its_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    open_socket, dialed = channel.open_socket, []

    async def slow(address: str) -> socket.socket:
        dialed.append(address)
        await asyncio.sleep(2)
        return await open_socket(address)

    replace_dial(monkeypatch, slow)
    monkeypatch.setattr("taskmesh.worker.node_stream.MAX_TIMEOUT_SECONDS", 0.5)
    monkeypatch.setattr("taskmesh.transport.dial.REDIAL_SECONDS", WAIT_SECONDS)
    node = Node(iter([0.0] * 1_000))

    assert count_streams(f"127.0.0.1:{node.port}") > 1
    assert len(dialed) == 1


def test_a_stalled_handshake_gets_only_one_spare(monkeypatch: pytest.MonkeyPatch) -> None:
    dialed = []

    async def connects(address: str) -> None:
        dialed.append(address)

    async def connect() -> bool:
        loop = asyncio.get_running_loop()
        monkeypatch.setattr(loop, "create_connection", lambda *_, **__: loop.create_future())
        return await channel.Channels().open("127.0.0.1:1").is_ready(WAIT_SECONDS)

    replace_dial(monkeypatch, connects)
    monkeypatch.setattr(channel, "CONNECT_SECONDS", 1)
    monkeypatch.setattr("taskmesh.transport.dial.REDIAL_SECONDS", 0.01)

    assert not asyncio.run(connect())
    assert len(dialed) == 2


@pytest.mark.parametrize("fault", ["fails", "hangs"])
def test_a_name_keeps_its_address_during_a_dns_outage(name: FakeName, fault: str) -> None:
    resolve_in_advance(name.host, 1)
    assert name.resolve() == "127.0.0.1"
    name.response, name.lookups = fault, 0

    assert [name.resolve() for _ in range(3)] == ["127.0.0.1"] * 3
    assert fault == "fails" or name.lookups <= 1


def test_a_name_that_moves_is_followed(name: FakeName, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("taskmesh.transport.host_addresses.FRESH_RESULT_SECONDS", WAIT_SECONDS)
    name.resolve()
    name.response = "127.0.0.2"

    assert name.resolve() == "127.0.0.2"


def test_an_unknown_name_fails_with_the_error_of_the_resolver(name: FakeName) -> None:
    name.response = "fails"

    with pytest.raises(socket.gaierror, match="Temporary failure"):
        name.resolve()
