"""Adapts the HTTP/2 connections of grpclib to slow links and proxies."""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any
from weakref import WeakKeyDictionary

from grpclib.client import Handler
from grpclib.config import Configuration
from grpclib.protocol import EventsProcessor, H2Protocol, Stream
from h2.config import H2Configuration
from h2.errors import ErrorCodes
from h2.events import DataReceived, PingAckReceived, RemoteSettingsChanged, SettingsAcknowledged
from hyperframe.frame import GoAwayFrame

from .clocks import monotonic
from .transfer_clock import TransferClock

#: Why the calls of a connection failed, if its peer stopped responding.
PING_TIMEOUT_MESSAGE = "the node did not respond to a ping"
#: The wait for a ping is counted in ticks, so that a stall of this process counts as only one.
TICK_SECONDS = 0.5
PING_TIMEOUT_TICKS = 4
#: A peer that has recently been slow gets longer, because a new connection costs it a handshake.
TIMEOUT_PER_RESPONSE_TIME = 4
MAX_PING_TIMEOUT_TICKS = 16
#: Halves that allowance in 15 s.
DECAY_PER_TICK = 0.977
#: An upload requests an acknowledgement this often, which is twice a second at 512 kbit/s.
ACK_INTERVAL_BYTES = 32_768
#: The smallest limit that HTTP/2 allows. An acknowledgement can only be requested between frames.
MAX_FRAME_BYTES = 16_384
#: A longer pause within a message is not caused by the speed of the link.
MAX_FRAME_SECONDS = 1.0
#: A gRPC message starts with a flag and its length.
PREFIX_BYTES = 5
#: HTTP/2 never reuses a stream ID, and has 2**31. A connection is replaced well before that.
MAX_STREAM_ID = 2**30
#: How a TLS server begins its response to a client without TLS.
TLS_ALERT = b"\x15\x03"


class Http2Protocol(H2Protocol):
    """Any received byte shows that the peer is alive, because a ping can wait behind megabytes.

    :param ping_after: the seconds of silence after which the peer is pinged. None turns off pings
        and upload acknowledgements.
    :param on_accepted: called when the peer begins to speak HTTP/2
    :param on_rejected: called with the error, if any, when the peer disconnects before that
    """

    processor: Processor

    def __init__(
        self,
        config: Configuration,
        h2_config: H2Configuration,
        clock: TransferClock,
        ping_after: float | None,
        on_accepted: Callable[[], None],
        on_rejected: Callable[[BaseException | None], None],
    ) -> None:
        super().__init__(Handler(), config, h2_config)
        self._on_accepted, self._on_rejected = on_accepted, on_rejected
        self._is_accepted = False
        self._clock, self._ping_after = clock, ping_after
        self._received_at = self._pinged_at = monotonic()
        #: The ticks since the unanswered ping was sent.
        self._ping_ticks: int | None = None
        self._allowed_ticks = 0.0
        #: How many streams had been opened when the peer last sent something.
        self._streams_at_last_receive = 0
        #: Runs only while the connection is in use.
        self._ticker: asyncio.TimerHandle | None = None

    @property
    def accepts_calls(self) -> bool:
        return not self.connection.is_closing() and not self.processor.is_retired

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.processor = Processor(self, self._clock, self._start_ticking)
        if self._ping_after is not None:
            self.connection.data_send_process = self.processor.request_ack  # type: ignore[method-assign]

    def data_received(self, data: bytes) -> None:
        if not self._is_accepted and not data.startswith(TLS_ALERT):
            self._is_accepted = True
            self._on_accepted()
        if self._ping_ticks is not None:
            ticks = TIMEOUT_PER_RESPONSE_TIME * (self._ping_ticks + 1)
            self._allowed_ticks = min(MAX_PING_TIMEOUT_TICKS, max(self._allowed_ticks, ticks))
            self._schedule_tick(self._ping_after or 0)
        self._received_at, self._ping_ticks = monotonic(), None
        self._streams_at_last_receive = self.connection.streams_started
        if not self.connection.is_closing():
            super().data_received(data)
            if self._ping_after is not None:
                self.processor.confirm_acks()

    def eof_received(self) -> None:
        if not self._is_accepted:
            self._on_rejected(None)

    def connection_lost(self, exc: BaseException | None) -> None:
        if exc is not None and not self._is_accepted:
            self._on_rejected(exc)
        if self._ticker is not None:
            self._ticker.cancel()
        self.processor.close(
            PING_TIMEOUT_MESSAGE if self._has_timed_out else "the connection was closed"
        )

    def abort(self) -> None:
        """Unlike a close, this does not wait for unsent data or for TLS to shut down."""
        if not self.connection.is_closing():
            self.connection._transport.abort()

    @property
    def _has_timed_out(self) -> bool:
        ticks = self._ping_ticks
        return ticks is not None and ticks >= max(PING_TIMEOUT_TICKS, self._allowed_ticks)

    def _start_ticking(self) -> None:
        if self._ticker is None and self._ping_after is not None:
            self._schedule_tick(TICK_SECONDS)

    def _schedule_tick(self, seconds: float) -> None:
        if self._ticker is not None:
            self._ticker.cancel()
        self._ticker = asyncio.get_running_loop().call_later(max(TICK_SECONDS, seconds), self._tick)

    def _tick(self) -> None:
        connection, now = self.connection, monotonic()
        self._ticker = None
        if connection.is_closing():
            return
        if self._ping_ticks is not None:
            self._ping_ticks += 1
            if self._has_timed_out:
                self.abort()
            else:
                self._schedule_tick(TICK_SECONDS)
        elif self.processor.streams or connection.streams_started > self._streams_at_last_receive:
            remaining_seconds = self._received_at + (self._ping_after or 0) - now
            if remaining_seconds <= 0:
                self._allowed_ticks *= DECAY_PER_TICK ** ((now - self._pinged_at) / TICK_SECONDS)
                self._pinged_at, self._ping_ticks = now, 0
                connection._connection.ping(bytes(8))
                connection.flush()
            self._schedule_tick(remaining_seconds)


class Processor(EventsProcessor):
    """Measures transfers, and lets calls finish after a graceful GOAWAY."""

    def __init__(
        self, protocol: H2Protocol, clock: TransferClock, on_stream: Callable[[], None]
    ) -> None:
        super().__init__(protocol.handler, protocol.connection)
        self._clock, self._on_stream = clock, on_stream
        self._has_goaway = False
        self._downloads: WeakKeyDictionary[Stream, Download] = WeakKeyDictionary()
        #: When each unacknowledged SETTINGS frame was sent. None for grpclib's own first two.
        self._pending_acks: deque[float | None] = deque([None, None])
        self._settings_sent = len(self._pending_acks)
        #: Whether an acknowledgement has arrived since the last `confirm_acks` ping was sent.
        self._has_unconfirmed_ack = False
        self._is_confirming = False
        self._next_ack_at_bytes = ACK_INTERVAL_BYTES
        # h2 treats every GOAWAY as the end of the connection.
        handlers = self.connection._connection._frame_dispatch_table
        self._terminate = handlers[GoAwayFrame]
        handlers[GoAwayFrame] = self._receive_goaway

    @property
    def is_retired(self) -> bool:
        """Whether new calls need another connection. This one closes after its last call."""
        last_id = self.connection._connection.highest_outbound_stream_id
        return self._has_goaway or last_id >= MAX_STREAM_ID

    def request_ack(self) -> None:
        """Called after each DATA frame. Many peers are otherwise silent during an upload.

        An empty SETTINGS frame is acknowledged like a ping, but gRPC servers do not limit its rate.
        """
        if self.connection.data_sent >= self._next_ack_at_bytes:
            self._next_ack_at_bytes = self.connection.data_sent + ACK_INTERVAL_BYTES
            self._pending_acks.append(monotonic())
            self._settings_sent += 1
            self.connection._connection.update_settings({})
            self.connection.flush()

    def confirm_acks(self) -> None:
        """Go's HTTP/2 server sends one acknowledgement for several SETTINGS frames. The response to
        this ping shows that none is still due for the earlier ones.
        """
        if self._is_confirming or self.connection.is_closing():
            return
        if self._has_unconfirmed_ack and self._pending_acks:
            self._is_confirming = True
            self.connection._connection.ping(self._settings_sent.to_bytes(8))
            self.connection.flush()
        self._has_unconfirmed_ack = False

    def process_ping_ack_received(self, event: PingAckReceived) -> None:
        super().process_ping_ack_received(event)
        # A keepalive ping has only zeros.
        if confirmed := int.from_bytes(event.ping_data or b""):
            self._is_confirming = False
            while len(self._pending_acks) > self._settings_sent - confirmed:
                self._pending_acks.popleft()

    def process_remote_settings_changed(self, event: RemoteSettingsChanged) -> None:
        super().process_remote_settings_changed(event)
        self.connection._connection.max_outbound_frame_size = MAX_FRAME_BYTES

    def process_settings_acknowledged(self, event: SettingsAcknowledged) -> None:
        self._has_unconfirmed_ack = True
        if self._pending_acks and (sent_at := self._pending_acks.popleft()) is not None:
            self._clock.transferred(sent_at)

    def process_data_received(self, event: DataReceived) -> None:
        super().process_data_received(event)
        if (stream := self.streams.get(event.stream_id)) is None:
            return
        if (download := self._downloads.get(stream)) is None:
            download = self._downloads[stream] = Download()
        now = monotonic()
        if download.missing_bytes > 0:
            self._clock.transferred(max(download.received_at, now - MAX_FRAME_SECONDS))
        download.add(event.data, now)

    def register(self, stream: Stream) -> Callable[[], None]:
        release = super().register(stream)
        self._on_stream()
        if self._has_goaway:
            asyncio.get_running_loop().call_soon(reject, stream)

        def release_and_drain() -> None:
            release()
            self._close_if_drained()

        return release_and_drain

    def _receive_goaway(self, frame: GoAwayFrame) -> Any:
        if frame.error_code != ErrorCodes.NO_ERROR:
            return self._terminate(frame)
        self._has_goaway = True
        for id, stream in self.streams.items():
            if id > frame.last_stream_id:
                reject(stream)
        asyncio.get_running_loop().call_soon(self._close_if_drained)
        return [], []

    def _close_if_drained(self) -> None:
        if self.is_retired and not self.streams:
            self.close()


def reject(stream: Stream) -> None:
    stream.__terminated__("the peer sent GOAWAY before it accepted the call")


class Download:
    """Follows the boundaries of the gRPC messages that one stream receives."""

    def __init__(self) -> None:
        #: The bytes of the current message that have not arrived yet.
        self.missing_bytes = 0
        self.received_at = 0.0
        self._prefix = b""

    def add(self, data: bytes, now: float) -> None:
        self.received_at, data = now, self._prefix + data
        next_at = self.missing_bytes
        while next_at + PREFIX_BYTES <= len(data):
            next_at += PREFIX_BYTES + int.from_bytes(data[next_at + 1 : next_at + PREFIX_BYTES])
        self.missing_bytes, self._prefix = max(0, next_at - len(data)), data[next_at:]
