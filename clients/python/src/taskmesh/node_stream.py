"""The worker's stream to one node at a time: where that one breaks off or falls silent, the next one has it
well within the lease."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Sequence
from typing import Any, NoReturn

from grpclib.const import Status

from .channel import Channels, RpcError, Service
from .errors import RefusedError
from .gen import external_worker_service_pb2
from .gen.external_worker_service_pb2 import ExternalWorkerHello, WorkRequest, WorkResponse
from .lease import Lease
from .mesh import error_of, problem_of

logger = logging.getLogger(__package__)

#: How long a node may take to answer before any has said how long a lease is; all in seconds.
FIRST_PATIENCE = 1.0
#: Under a long lease there is time to wait out a busy leader, which delays every node alike.
LONG_LEASE_SHARE = 0.1
#: At least so many times what an answer has taken of late: until another node brings the first lease as many
#: pass, and a worker that left sooner would lose by it the lease that it was to save.
ANSWERS_TO_MOVE = 4
#: It doubles with each node that is left for its silence: without a leader, or on machines that are
#: too busy, all are as silent.
LONGEST_PATIENCE = 5.0
#: Steps in which the patience is counted.
PATIENCE_STEPS = 2
#: A step that took so many times its length was this process's own delay, and counts for nothing.
DELAYED = 1.5
#: Once a stream has lasted for so long the patience is the first again.
CALM = 30.0
#: Wait once every node has been tried in vain; it doubles.
FIRST_WAIT, LONGEST_WAIT = 0.05, 2.0
KEEPALIVES_PER_LEASE = 4
#: The leader assigns nothing to a worker that has been silent for a second.
MAX_KEEPALIVE_SECONDS = 0.2
WORK = Service(external_worker_service_pb2).Work
#: No node would take such a worker.
FINAL = {Status.INVALID_ARGUMENT, Status.PERMISSION_DENIED}


class NodeStream:
    """
    :param lease: knows how long answers take
    :param hello: what the worker says of itself, by the number of the stream
    :param receive: takes every message, the welcome included
    :param beat: called several times in each lease, to ask for the next one
    """

    def __init__(
        self,
        seeds: Sequence[str],
        channels: Channels,
        lease: Lease,
        hello: Callable[[int], ExternalWorkerHello],
        receive: Callable[[WorkResponse], None],
        beat: Callable[[], None],
    ) -> None:
        self._seeds, self._channels, self._lease = seeds, channels, lease
        # Workers that are started together spread over the nodes.
        self.nodes = random.sample(seeds, len(seeds))
        self._hello, self._receive, self._beat = hello, receive, beat
        self._attachment = 0
        #: Streams in a row that brought no lease.
        self._failures = 0
        #: Nodes left for their silence, and no calm time since.
        self._silences = 0
        #: Of one lease; None before any node has told.
        self._lease_time: float | None = None
        self._spare_seconds = 0.0
        self._outbox: asyncio.Queue[WorkRequest] = asyncio.Queue()
        #: Between the welcome and the end of a stream.
        self.is_open = False
        self._is_hello_stale = False

    async def run(self) -> NoReturn:
        """:raises TaskmeshError: where no node would take such a worker"""
        while True:
            node = self.nodes[0]
            why = await self._stay_at(node)
            logger.warning("disconnected from node %s, trying the next: %s", node, why)
            self.nodes = [*self.nodes[1:], node]
            rounds = self._failures // len(self.nodes)
            if rounds > 0:
                wait = min(LONGEST_WAIT, FIRST_WAIT * 2**rounds)
                await asyncio.sleep(wait * random.uniform(0.5, 1))

    def send(self, **kind: Any) -> None:
        """Before the welcome nothing but the hello may be said: what counts is said again after it."""
        if self.is_open:
            self._outbox.put_nowait(WorkRequest(**kind))

    def hello_changed(self) -> None:
        self._is_hello_stale = not self.is_open
        self.send(hello=self._hello(self._attachment))

    async def _stay_at(self, node: str) -> str:
        """Returns why it is over."""
        self._attachment += 1
        self._failures += 1
        try:
            channel = self._channels.open(node, pings=False)
        except RefusedError as error:
            if self._lease_time is None:
                raise
            # Its certificate is being renewed.
            return str(error)
        outbox = self._outbox = asyncio.Queue()
        outbox.put_nowait(WorkRequest(hello=self._hello(self._attachment)))
        now = asyncio.get_running_loop().time
        since = now()
        beating: asyncio.Task[None] | None = None
        waiting: asyncio.Task[None] | None = None

        def receive(message: WorkResponse) -> None:
            nonlocal beating, waiting
            if patience.expired():
                return
            if message.HasField("welcome"):
                if not self.is_open:
                    self._lease.answered(since)
                self._welcomed(node, message)
                if beating is not None:
                    beating.cancel()
                beating = asyncio.create_task(self._keep_beating())
            if message.HasField("lease"):
                self._failures = 0
                if now() - since > CALM:
                    self._silences = 0
            self._receive(message)
            if message.HasField("welcome") or message.HasField("lease"):
                if waiting is not None:
                    waiting.cancel()
                waiting = asyncio.create_task(self._lose(patience))

        try:
            async with asyncio.timeout(None) as patience:
                waiting = asyncio.create_task(self._lose(patience))
                await channel.duplex(WORK, outbox, receive)
            return "the node closed the stream"
        except TimeoutError:
            self._silences += 1
            return "the node did not renew the lease"
        except RpcError as failure:
            problem = problem_of(failure)
            if problem is not None and failure.status in FINAL:
                raise error_of(problem) from failure
            return str(failure)
        finally:
            self.is_open = False
            for task in (beating, waiting):
                if task is not None:
                    task.cancel()
            channel.close()

    def _welcomed(self, node: str, message: WorkResponse) -> None:
        short_ms = message.welcome.lease_ms
        self._lease_time = min(short_ms, message.welcome.long_lease_ms or short_ms) / 1000
        self._spare_seconds = min(
            FIRST_PATIENCE, message.welcome.long_lease_ms / 1000 * LONG_LEASE_SHARE
        )
        # The node names itself first, perhaps otherwise than here: it is not to be its own successor.
        itself, *others = message.welcome.nodes or [node]
        self.nodes = list(dict.fromkeys([node, *others, itself, *self._seeds]))
        self.is_open = True
        if self._is_hello_stale:
            self.hello_changed()

    async def _keep_beating(self) -> None:
        while self._lease_time is not None:
            await asyncio.sleep(min(MAX_KEEPALIVE_SECONDS, self._lease_time / KEEPALIVES_PER_LEASE))
            self._beat()

    async def _lose(self, patience: asyncio.Timeout) -> None:
        """After a time without the processor what has come meanwhile is yet to be read, and no lease was asked
        for in that time: the node is not to blame."""
        now = asyncio.get_running_loop().time
        step = self._patience() / PATIENCE_STEPS
        steps = PATIENCE_STEPS
        while steps > 0:
            since = now()
            await asyncio.sleep(step)
            if now() - since < step * DELAYED:
                steps -= 1
        patience.reschedule(now())

    def _patience(self) -> float:
        """For the next lease."""
        if self._lease_time is None:
            first = FIRST_PATIENCE
        else:
            first = max(
                self._lease_time / 2,
                self._spare_seconds,
                self._lease.slowest_answer * ANSWERS_TO_MOVE,
            )
        return min(LONGEST_PATIENCE, first * 2**self._silences)
