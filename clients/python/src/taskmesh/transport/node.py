"""One address of the mesh, as a client sees it. Used only in the background loop."""

import enum
from collections.abc import Callable
from typing import Any

from ..gen import (
    cluster_service_pb2,
    queue_service_pb2,
    schedule_service_pb2,
    stream_service_pb2,
    task_service_pb2,
)
from .call_stream import CallStream
from .channel import Channels, Service
from .transfer_clock import TransferClock

#: How long calls wait for a connection attempt, counted from its start.
CONNECT_SECONDS = 0.5


class Reachability(enum.IntEnum):
    """In order of preference. The addresses that the nodes advertise may be firewalled."""

    REACHABLE = enum.auto()
    UNTRIED = enum.auto()
    #: It was reachable before the latest attempt.
    LOST = enum.auto()
    #: Every connection attempt has failed.
    NEVER = enum.auto()


class Node:
    def __init__(self, address: str, channels: Channels, clock: TransferClock) -> None:
        self.address = address
        self.channel = channels.open(address, clock=clock)
        self.tasks = Service(task_service_pb2)
        self.cluster = Service(cluster_service_pb2)
        self.queues = Service(queue_service_pb2)
        self.schedules = Service(schedule_service_pb2)
        self.streams = Service(stream_service_pb2)
        #: Reads prefer other nodes until this monotonic time, because a response was lost.
        self.avoided_until = 0.0
        self._streams: dict[str, CallStream] = {}

    @property
    def reachability(self) -> Reachability:
        channel = self.channel
        if channel.has_failed or channel.connecting_seconds > CONNECT_SECONDS:
            return Reachability.LOST if channel.has_connected else Reachability.NEVER
        return Reachability.REACHABLE if channel.has_connected else Reachability.UNTRIED

    async def call(self, method: Method, request: Any, timeout: float) -> Any:
        """:raises RpcError: if the call fails"""
        return await self.channel.unary(method(self), request, timeout)

    def stream_for(self, method: Method, size_bytes: int) -> CallStream:
        """A stream that has room for a request of this size."""
        descriptor = method(self)
        stream = self._streams.get(descriptor.name)
        if stream is None or not stream.accepts(size_bytes):
            if stream is not None:
                stream.retire()
            stream = self._streams[descriptor.name] = CallStream(self.channel, descriptor)
        return stream


Method = Callable[[Node], Any]
