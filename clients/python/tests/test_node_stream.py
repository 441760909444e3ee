"""A worker's stream to nodes that respond late or not at all."""

import asyncio
import ctypes
import itertools
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

from taskmesh.gen.external_worker_service_pb2 import (
    ExternalWorkerHello,
    WorkerWelcome,
    WorkRequest,
    WorkResponse,
)
from taskmesh.gen.external_worker_service_pb2_grpc import (
    ExternalWorkerServiceServicer,
    add_ExternalWorkerServiceServicer_to_server,
)
from taskmesh.gen.worker_service_pb2 import LeaseGrant, WorkerKeepalive
from taskmesh.transport.channel import Channels
from taskmesh.worker.lease import Lease
from taskmesh.worker.node_stream import NodeStream

LEASE_MS = 200
#: In seconds. Longer than the worker's initial timeout of half a lease.
LATE_SECONDS = 0.15
LEASE_COUNT = 20
#: By this lease, the slow initial connection no longer affects the timeout.
STALL_AFTER = 12


class Node(ExternalWorkerServiceServicer):
    """:param delays: seconds before each keepalive response. After the last, the node is silent
    :param others: the other nodes that it reports
    """

    def __init__(self, delays: Iterator[float | None], *others: str) -> None:
        self._delays = delays
        self.peers: set[str] = set()
        self._server = grpc.server(ThreadPoolExecutor())
        add_ExternalWorkerServiceServicer_to_server(self, self._server)  # type: ignore[no-untyped-call]
        self.port = self._server.add_insecure_port("127.0.0.1:0")
        self._nodes = [f"127.0.0.1:{self.port}", *others]
        self._server.start()

    def Work(self, requests: Iterator[WorkRequest], context: Any) -> Iterator[WorkResponse]:
        self.peers.add(context.peer())
        for request in requests:
            if request.HasField("hello"):
                yield WorkResponse(welcome=WorkerWelcome(lease_ms=LEASE_MS, nodes=self._nodes))
            elif (delay := next(self._delays, None)) is not None:
                time.sleep(delay)
                grant = LeaseGrant(sequence=request.keepalive.sequence, lease_ms=LEASE_MS)
                yield WorkResponse(lease=grant)


class FakeWorker:
    """A worker that requests the next lease as soon as it receives one.

    :param stall: seconds after lease number `STALL_AFTER` at which the whole process stalls
    """

    def __init__(self, node: str, stall: float | None = None) -> None:
        self.streams = 0
        self._leases, self._stall = 0, stall
        self._lease, self._done = Lease(), asyncio.Event()
        parts = (self._lease, self._hello, self._receive, lambda: None)
        self._stream = NodeStream([node], Channels(), *parts)

    async def run_until_done(self) -> None:
        serving = asyncio.create_task(self._stream.run())
        async with asyncio.timeout(60):
            await self._done.wait()
        serving.cancel()

    def _hello(self, attachment: int) -> ExternalWorkerHello:
        self.streams = attachment
        return ExternalWorkerHello(attachment=attachment)

    def _receive(self, message: WorkResponse) -> None:
        if message.HasField("lease"):
            self._lease.grant(message.lease.sequence, LEASE_MS / 1000)
            self._leases += 1
            if self._leases == LEASE_COUNT:
                self._done.set()
            if self._stall is not None and self._leases == STALL_AFTER:
                asyncio.get_running_loop().call_later(self._stall, stall_process)
        self._stream.send(keepalive=WorkerKeepalive(sequence=self._lease.begin_renewal()))


def stall_process() -> None:
    """Holds the GIL, so that no Python thread runs, as if the process were frozen."""
    ctypes.PyDLL(None).usleep(2 * LEASE_MS * 1000)


def count_streams(node: str, stall: float | None = None) -> int:
    async def serve() -> int:
        worker = FakeWorker(node, stall)
        await worker.run_until_done()
        return worker.streams

    return asyncio.run(serve())


def test_the_worker_stays_with_a_node_that_has_become_slower() -> None:
    node = Node(itertools.chain([LATE_SECONDS / 2] * 5, itertools.repeat(LATE_SECONDS)))

    assert count_streams(f"127.0.0.1:{node.port}") == 1


def test_a_worker_stall_does_not_count_toward_the_node_timeout() -> None:
    # The response is in flight during the second half of the worker's timeout.
    node = Node(itertools.chain([0.0] * STALL_AFTER, [LATE_SECONDS / 2], itertools.repeat(0.0)))

    assert count_streams(f"127.0.0.1:{node.port}", stall=0.4 * LATE_SECONDS) == 1


def test_the_worker_keeps_its_connection_to_a_node_that_grants_no_lease() -> None:
    node = Node(itertools.chain([None, None], itertools.repeat(0.0)))

    assert count_streams(f"127.0.0.1:{node.port}") >= 3
    assert len(node.peers) == 1


def test_a_silent_node_is_not_retried_under_its_other_name() -> None:
    successor = Node(itertools.repeat(0))
    silent = Node(iter([0.0] * 5), f"127.0.0.1:{successor.port}")

    assert count_streams(f"localhost:{silent.port}") == 2
