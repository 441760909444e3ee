"""gRPC connections to nodes.

The transport is grpclib, which runs on asyncio. The native core of grpcio does not survive a fork,
blocks gevent, and hides the sockets that a forked child must close.
"""

import asyncio
import ipaddress
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from functools import partial
from http import HTTPStatus
from typing import Any
from weakref import WeakSet

from google.protobuf.message_factory import GetMessageClass
from grpclib import client
from grpclib.config import Configuration
from grpclib.const import Cardinality, Status
from grpclib.encoding.proto import ProtoCodec
from grpclib.exceptions import GRPCError, ProtocolError, StreamTerminatedError
from grpclib.metadata import Deadline, decode_metadata
from h2.exceptions import H2Error

from ..errors import RefusedError, invalid
from ..gen.task_service_pb2 import Problem
from .access_token import Authorization, Token
from .clocks import monotonic
from .dial import host_and_port, open_socket, with_redial
from .forks import PerProcess
from .handshakes import Handshakes
from .http2 import Http2Protocol
from .tls import Tls, TlsLoader
from .transfer_clock import SLOW_LINK_BYTES_PER_SECOND, TransferClock

#: Detects a frozen or unreachable node during a long call.
PING_AFTER_SECONDS = 1.0
RECEIVE_WINDOW_BYTES = 4 * 1_048_576
#: Enough for the handshakes on a link with a round trip of several seconds.
CONNECT_SECONDS = 20.0
#: One spare is for a load balancer's dead backend. More would slow a busy node.
MAX_HANDSHAKES = 2
#: A frozen node never confirms the shutdown, and calls on its connection wait for that.
TLS_SHUTDOWN_SECONDS = 0.1

Stream = client.Stream[Any, Any]


class RpcError(Exception):
    """A failed call. `problem` is the node's explanation, or None if the node did not respond."""

    def __init__(
        self,
        status: Status,
        details: str,
        problem: Problem | None = None,
        http_status: int = HTTPStatus.OK,
    ) -> None:
        super().__init__(details)
        self.status, self.problem = status, problem
        #: Only a proxy responds with a status other than 200.
        self.http_status = http_status


class Service:
    """The method descriptors of the service in a generated module, as attributes."""

    def __init__(self, module: Any) -> None:
        (self._descriptor,) = module.DESCRIPTOR.services_by_name.values()

    def __getattr__(self, name: str) -> Any:
        return self._descriptor.methods_by_name[name]


class Channel(client.Channel):
    """One connection, reopened on demand. Create and use it in the background loop."""

    _protocol: Http2Protocol | None

    def __init__(
        self,
        address: str,
        tls: TlsLoader | None,
        authorization: Authorization | None,
        handshakes: Handshakes,
        ping_after: float | None,
        clock: TransferClock,
        window_bytes: int,
    ) -> None:
        self._address, self._ping_after, self.clock = address, ping_after, clock
        #: After a GOAWAY, earlier connections stay open until their calls finish.
        self._protocols: WeakSet[Http2Protocol] = WeakSet()
        self.has_connected = False
        #: Whether the latest connection attempt that has finished was unsuccessful.
        self.has_failed = False
        #: Whether that attempt found no listener at the address.
        self.was_refused = False
        self._connecting_since = 0.0
        #: Those that the current connection attempt has started.
        self._handshake_count = 0
        host, port = host_and_port(address)
        self._tls_loader = tls
        self._tls = tls.load() if tls else None
        self._authorization, self._handshakes = authorization, handshakes
        self._connecting: asyncio.Task[bool] | None = None
        name = self._verified_name or host
        # grpclib builds the :authority header from this, without adding IPv6 brackets.
        super().__init__(
            f"[{name}]" if ":" in name else name,
            port,
            ssl=self._tls.context if self._tls else None,
            # By default, grpclib would try an import in the background thread.
            codec=ProtoCodec(),
            config=Configuration(http2_stream_window_size=window_bytes),
        )

    def connect(self) -> asyncio.Task[bool] | None:
        """Starts to connect in the background. Returns the attempt, or None if connected."""
        if self._connected:
            return None
        if self._connecting is None or self._connecting.done():
            self._connecting = asyncio.create_task(self._try_to_connect())
            self._connecting_since = monotonic()
        return self._connecting

    @property
    def connecting_seconds(self) -> float:
        """The age of the current connection attempt, or 0."""
        is_pending = self._connecting is not None and not self._connecting.done()
        return monotonic() - self._connecting_since if is_pending else 0.0

    @property
    def is_open(self) -> bool:
        return self._connected

    async def is_ready(self, seconds: float) -> bool:
        """Connects if necessary. An attempt that takes longer continues in the background."""
        if (attempt := self.connect()) is None:
            return True
        if (remaining_seconds := seconds - self.connecting_seconds) > 0:
            await asyncio.wait({attempt}, timeout=remaining_seconds)
        return attempt.done() and attempt.result()

    def discard(self) -> None:
        """Closes the channel, and stops its attempt to connect in the background."""
        if self._connecting is not None:
            self._connecting.cancel()
        self.close()

    def abort(self) -> None:
        """Unlike `close`, this does not need the loop to run until TLS has shut down."""
        for protocol in self._protocols:
            protocol.abort()

    @asynccontextmanager
    async def _call(
        self, method: Any, cardinality: Cardinality, timeout: float | None = None
    ) -> AsyncIterator[Stream]:
        """:param timeout: sent to the node, but not enforced here
        :raises RpcError: unless the call ends with status OK
        """
        stream: Stream = self.request(
            f"/{method.containing_service.full_name}/{method.name}",
            cardinality,
            GetMessageClass(method.input_type),
            GetMessageClass(method.output_type),
            metadata=self._authorization.headers() if self._authorization else {},
        )
        try:
            async with stream:
                if timeout is not None:
                    stream._deadline = Deadline.from_timeout(timeout)
                yield stream
        except GRPCError as error:
            encoded = decode_metadata(trailers_of(stream)).get("mesh-problem-bin")
            problem = Problem.FromString(encoded) if isinstance(encoded, bytes) else None
            http_status = int(dict(stream._stream.headers or []).get(":status", HTTPStatus.OK))
            raise RpcError(error.status, error.message or "", problem, http_status) from error
        except TimeoutError as error:
            raise RpcError(Status.DEADLINE_EXCEEDED, "no response in time") from error
        # grpclib raises AssertionError if a stream ends within a message.
        except (OSError, StreamTerminatedError, ProtocolError, H2Error, AssertionError) as error:
            raise RpcError(Status.UNAVAILABLE, str(error)) from error

    async def unary(self, method: Any, request: Any, timeout: float) -> Any:
        """:param timeout: excludes the time in which large messages are in transit"""
        node_timeout = timeout + request.ByteSize() / SLOW_LINK_BYTES_PER_SECOND

        async def exchange() -> Any:
            response = None
            try:
                async with self._call(method, Cardinality.UNARY_UNARY, node_timeout) as stream:
                    await stream.send_message(request, end=True)
                    response = await stream.recv_message()
            except RpcError as failure:
                # The node's deadline can pass while a large response is in transit.
                if response is None or failure.problem is not None:
                    raise
            if response is None:
                raise RpcError(Status.UNAVAILABLE, "the call ended without a response")
            return response

        try:
            return await self.clock.wait_for(isolated(exchange()), timeout)
        except TimeoutError as error:
            raise RpcError(Status.DEADLINE_EXCEEDED, "no response in time") from error

    async def follow(
        self, method: Any, request: Any, receive: Callable[[Any], Coroutine[Any, Any, None]]
    ) -> None:
        """Reads a server stream until the node ends it, no faster than `receive` returns."""

        async def exchange() -> None:
            async with self._call(method, Cardinality.UNARY_STREAM) as stream:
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
        :param on_headers: called at least once if the node has accepted the call
        """

        async def write(stream: Stream) -> None:
            # The reading side reports why the stream broke.
            with suppress(Exception):
                while (message := await outbox.get()) is not None:
                    await stream.send_message(message)
                await stream.end()

        async def exchange() -> None:
            async with self._call(method, Cardinality.STREAM_STREAM) as stream:
                await stream.send_request()
                writing = asyncio.create_task(write(stream))
                try:
                    await stream.recv_initial_metadata()
                    on_headers()
                    async for message in stream:
                        receive(message)
                except StreamTerminatedError:
                    # grpclib reports a reset ahead of the headers that were read together with it.
                    if stream._stream.trailers is not None:
                        on_headers()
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
        return self._protocol is not None and self._protocol.accepts_calls

    async def _try_to_connect(self) -> bool:
        try:
            await self.__connect__()
        except OSError as error:
            self.has_failed, self.was_refused = True, isinstance(error, ConnectionRefusedError)
            return False
        return True

    def _protocol_factory(self) -> Http2Protocol:
        # A reference to the channel would keep it from being dropped.
        address, handshakes, has_tls = self._address, self._handshakes, self._tls is not None
        return Http2Protocol(
            self._config,
            self._h2_config,
            self.clock,
            self._ping_after,
            on_accepted=partial(handshakes.record_success, address),
            on_rejected=partial(handshakes.record_rejection, address, has_tls),
        )

    @property
    def _verified_name(self) -> str | None:
        return (self._tls.verified_name or host_and_port(self._address)[0]) if self._tls else None

    async def _attempt_connection(self) -> Http2Protocol:
        sock = await open_socket(self._address)
        self._handshake_count += 1
        _, protocol = await asyncio.get_running_loop().create_connection(
            self._protocol_factory,
            sock=sock,
            ssl=self._tls.context if self._tls else None,
            server_hostname=self._verified_name,
            ssl_shutdown_timeout=TLS_SHUTDOWN_SECONDS if self._tls else None,
        )
        return protocol

    async def _create_connection(self) -> Http2Protocol:
        if self._tls_loader is not None:
            with suppress(RefusedError):
                self._tls = self._tls_loader.load(self._tls)
        self._handshake_count = 0
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                protocol = await with_redial(
                    self._attempt_connection,
                    Http2Protocol.abort,
                    lambda: self._handshake_count < MAX_HANDSHAKES,
                )
        except OSError as error:
            self._handshakes.record_failure(self._address, error)
            raise
        # A dying node or a proxy can accept a connection and then reset it. grpclib would raise
        # AttributeError for a call on it.
        if protocol.connection.is_closing():
            raise ConnectionResetError(f"{self._address} closed the connection")
        self._protocols.add(protocol)
        self.has_connected, self.has_failed, self.was_refused = True, False, False
        return protocol

    def __del__(self) -> None:
        """Removed channels are dropped rather than closed, so that calls in flight can finish."""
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
    :param hint: added to the reason for a failed connection
    """

    def __init__(
        self,
        tls: Tls | None = None,
        token: Token | None = None,
        insecure: bool = False,
        hint: str = "",
    ) -> None:
        self._hint = hint
        self._tls = TlsLoader(tls) if tls else None
        self._token, self._insecure = token, insecure
        self._authorization: Authorization | None = None
        self._handshakes = PerProcess(Handshakes)

    @property
    def has_tls(self) -> bool:
        return self._tls is not None

    @property
    def handshakes(self) -> Handshakes:
        return self._handshakes.get()

    def with_hint(self, reason: str) -> str:
        return reason if self._hint in reason else f"{reason} ({self._hint})"

    def add_hint(self, error: Exception) -> None:
        error.args = (self.with_hint(str(error)),)

    def open(
        self,
        address: str,
        *,
        ping_after: float | None = PING_AFTER_SECONDS,
        clock: TransferClock | None = None,
        window_bytes: int = RECEIVE_WINDOW_BYTES,
    ) -> Channel:
        """
        :param ping_after: the seconds of silence before a ping, or None for no pings
        :param clock: stopped while the channel transfers a large message
        :raises RefusedError: if the TLS files cannot be read, or the token would be unprotected
        """
        is_protected = self._tls is not None or self._insecure or is_loopback(address)
        if self._token is not None and not is_protected:
            message = (
                f"is not sent to {address} without TLS, because it could be intercepted: "
                "use the mesh's connection string, or pass tls, or insecure=True to allow it"
            )
            raise invalid("token", message)
        if self._token is not None and self._authorization is None:
            self._authorization = Authorization(self._token)
        clock = clock or TransferClock()
        return Channel(
            address,
            self._tls,
            self._authorization,
            self.handshakes,
            ping_after,
            clock,
            window_bytes,
        )


def is_loopback(address: str) -> bool:
    host = address.rpartition(":")[0].strip("[]")
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
