"""gRPC connections to nodes.

The transport is grpclib, which runs on asyncio. The native core of grpcio does not survive a fork,
blocks gevent, and hides the sockets that a forked child must close.
"""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any

from google.protobuf.message_factory import GetMessageClass
from grpclib import client
from grpclib.config import Configuration
from grpclib.const import Cardinality, Status
from grpclib.exceptions import GRPCError, ProtocolError, StreamTerminatedError
from grpclib.metadata import decode_metadata
from grpclib.protocol import H2Protocol
from h2.exceptions import H2Error

from .dial import host_and_port, open_socket
from .errors import invalid
from .gen.task_service_pb2 import Problem
from .tls import Tls

#: Detects a frozen or unreachable node during a long call.
PINGS = Configuration(
    _keepalive_time=1.0,
    _keepalive_timeout=2.0,
    _http2_max_pings_without_data=0,
    _http2_min_sent_ping_interval_without_data=0.5,
)
CONNECT_SECONDS = 10.0
#: A frozen node never confirms the shutdown, and calls on its connection wait for that.
TLS_SHUTDOWN_SECONDS = 0.1

CARDINALITIES = {(one.client_streaming, one.server_streaming): one for one in Cardinality}

Stream = client.Stream[Any, Any]


class RpcError(Exception):
    """A failed call. `problem` is the node's explanation, or None if the node did not respond."""

    def __init__(self, status: Status, details: str, problem: Problem | None = None) -> None:
        super().__init__(details)
        self.status, self.problem = status, problem


class Service:
    """The method descriptors of the service in a generated module, as attributes."""

    def __init__(self, module: Any) -> None:
        (self._descriptor,) = module.DESCRIPTOR.services_by_name.values()

    def __getattr__(self, name: str) -> Any:
        return self._descriptor.methods_by_name[name]


class Channel(client.Channel):
    """One connection, reopened on demand. Create and use it in the background loop."""

    def __init__(self, address: str, tls: Tls | None, token: str | None, pings: bool) -> None:
        self._address = address
        host, port = host_and_port(address)
        self._context = None if tls is None else tls.context()
        self._verified_name = None if tls is None else tls.verified_name() or host
        self._headers = {} if token is None else {"authorization": f"Bearer {token}"}
        self._connecting: asyncio.Task[bool] | None = None
        name = self._verified_name or host
        # grpclib builds the :authority header from this, without adding IPv6 brackets.
        super().__init__(
            f"[{name}]" if ":" in name else name,
            port,
            ssl=self._context,
            config=PINGS if pings else None,
        )

    async def is_ready(self, seconds: float) -> bool:
        """Connects if necessary. A slower connection attempt continues in the background."""
        if self._connected:
            return True
        if self._connecting is None or self._connecting.done():
            self._connecting = asyncio.create_task(self._try_to_connect())
        done, _ = await asyncio.wait({self._connecting}, timeout=seconds)
        return any(task.result() for task in done)

    def abort(self) -> None:
        """Unlike `close`, this does not need the loop to run until TLS has shut down."""
        if self._protocol is not None and self._connected:
            self._protocol.connection._transport.abort()

    @asynccontextmanager
    async def _call(self, method: Any, timeout: float | None = None) -> AsyncIterator[Stream]:
        """:raises RpcError: unless the call ends with status OK"""
        stream: Stream = self.request(
            f"/{method.containing_service.full_name}/{method.name}",
            CARDINALITIES[method.client_streaming, method.server_streaming],
            GetMessageClass(method.input_type),
            GetMessageClass(method.output_type),
            timeout=timeout,
            metadata=self._headers,
        )
        try:
            async with stream:
                yield stream
        except GRPCError as error:
            encoded = decode_metadata(trailers_of(stream)).get("mesh-problem-bin")
            problem = Problem.FromString(encoded) if isinstance(encoded, bytes) else None
            raise RpcError(error.status, error.message or "", problem) from error
        except TimeoutError as error:
            raise RpcError(Status.DEADLINE_EXCEEDED, "no response in time") from error
        except (OSError, StreamTerminatedError, ProtocolError, H2Error) as error:
            raise RpcError(Status.UNAVAILABLE, str(error)) from error

    async def unary(self, method: Any, request: Any, timeout: float) -> Any:
        async def exchange() -> Any:
            async with self._call(method, timeout) as stream:
                await stream.send_message(request, end=True)
                response = await stream.recv_message()
            if response is None:
                raise RpcError(Status.UNAVAILABLE, "the call ended without a response")
            return response

        return await isolated(exchange())

    async def follow(
        self, method: Any, request: Any, receive: Callable[[Any], Coroutine[Any, Any, None]]
    ) -> None:
        """Reads a server stream until the node ends it, no faster than `receive` returns."""

        async def exchange() -> None:
            async with self._call(method) as stream:
                await stream.send_message(request, end=True)
                async for message in stream:
                    await receive(message)

        await isolated(exchange())

    async def duplex(
        self,
        method: Any,
        outbox: asyncio.Queue[Any],
        receive: Callable[[Any], None],
        on_headers: Callable[[], None] = lambda: None,
    ) -> None:
        """Streams in both directions until the node ends the call.

        :param outbox: messages to send. None half-closes the stream.
        :param on_headers: called when the node has accepted the call
        """

        async def write(stream: Stream) -> None:
            # The reading side reports why the stream broke.
            with suppress(Exception):
                while (message := await outbox.get()) is not None:
                    await stream.send_message(message)
                await stream.end()

        async def exchange() -> None:
            async with self._call(method) as stream:
                await stream.send_request()
                writing = asyncio.create_task(write(stream))
                try:
                    await stream.recv_initial_metadata()
                    on_headers()
                    async for message in stream:
                        receive(message)
                except StreamTerminatedError:
                    # A node that shuts down closes the connection right after the status.
                    if ("grpc-status", "0") not in trailers_of(stream):
                        raise
                    stream._recv_initial_metadata_done = stream._recv_trailing_metadata_done = True
                    return
                finally:
                    writing.cancel()
                # grpclib reads the status only after a half-close, which fails on a closed stream.
                stream._end_done = True
                await stream.recv_trailing_metadata()

        await isolated(exchange())

    @property
    def _connected(self) -> bool:
        # After a ping timeout, grpclib would reuse the connection until it has finished closing.
        return self._protocol is not None and not self._protocol.connection.is_closing()

    async def _try_to_connect(self) -> bool:
        try:
            await self.__connect__()
        except OSError:
            return False
        return True

    async def _create_connection(self) -> H2Protocol:
        async with asyncio.timeout(CONNECT_SECONDS):
            sock = await open_socket(self._address)
            _, protocol = await asyncio.get_running_loop().create_connection(
                self._protocol_factory,
                sock=sock,
                ssl=self._context,
                server_hostname=self._verified_name,
                ssl_shutdown_timeout=TLS_SHUTDOWN_SECONDS if self._context else None,
            )
        return protocol

    def __del__(self) -> None:
        """Replaced channels are dropped rather than closed, so that calls in flight can finish."""
        protocol = self._protocol
        if protocol is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(protocol.processor.close)


def trailers_of(stream: Stream) -> list[tuple[str, str]]:
    """Unlike `trailing_metadata`, this works if the node reset the stream after sending them."""
    return stream._stream.trailers or stream._stream.headers or []


async def isolated(call: Coroutine[Any, Any, Any]) -> Any:
    """grpclib interrupts a call by cancelling its task, and may swallow another cancellation."""
    task = asyncio.create_task(call)
    task.add_done_callback(lambda _: task.cancelled() or task.exception())
    try:
        await asyncio.wait({task})
        return task.result()
    finally:
        task.cancel()


class Channels:
    """Opens channels to nodes.

    :param insecure: allow sending the token to other machines without TLS
    """

    def __init__(
        self, tls: Tls | None = None, token: str | None = None, insecure: bool = False
    ) -> None:
        self._tls, self._token, self._insecure = tls, token, insecure

    @property
    def state(self) -> tuple[int, ...]:
        """Another one after the files of the certificate have changed; empty where they cannot be read."""
        return () if self._tls is None else self._tls.state

    def open(self, address: str, *, pings: bool = True) -> Channel:
        """:raises RefusedError: for files that cannot be read, or where the token would be readable"""
        is_protected = self._tls is not None or self._insecure or is_loopback(address)
        if self._token is not None and not is_protected:
            message = (
                f"is not sent to {address} without TLS, because it could be intercepted: "
                "pass tls, or insecure=True to allow it"
            )
            raise invalid("token", message)
        return Channel(address, self._tls, self._token, pings)


def is_loopback(address: str) -> bool:
    host = address.rpartition(":")[0].strip("[]")
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
