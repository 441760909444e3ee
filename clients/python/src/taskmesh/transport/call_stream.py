"""Sends calls of one unary operation as messages on a stream. Used only in the background loop.

Streams are short-lived, so that they stay within what proxies allow by default: a body of 1 MiB
(nginx) and 15 s (Envoy).
"""

import asyncio
from http import HTTPStatus
from typing import Any

from google.protobuf.message_factory import GetMessageClass
from grpclib.const import Status

from .channel import Channel, RpcError

MAX_STREAM_BYTES = 1_000_000
MAX_STREAM_AGE_SECONDS = 5.0
#: A node runs this many calls of a stream at a time, and all of them may be waiting for Redis.
MAX_CALLS = 16
#: Beyond this, the heartbeats of an idle stream cost more than opening another.
IDLE_SECONDS = 2.0
#: An upper bound on what the gRPC frame, the ID and the timeout add to a request.
ENVELOPE_BYTES = 24


class CallStream:
    """One stream. Open another once it no longer `accepts` a request."""

    def __init__(self, channel: Channel, method: Any) -> None:
        self._loop = asyncio.get_running_loop()
        self._envelope: Any = GetMessageClass(method.input_type)
        self._outbox: asyncio.Queue[Any] = asyncio.Queue()
        self._pending: dict[int, asyncio.Future[Any]] = {}
        self._last_id = self._sent_bytes = 0
        #: Messages received, including the empty one that a node sends every second.
        self.received = 0
        self._opened_at = self._used_at = self._loop.time()
        self._was_accepted = self._is_retired = False
        self._idle = self._loop.call_later(IDLE_SECONDS, self._retire_if_idle)
        self._task = asyncio.create_task(self._run(channel, method))

    def accepts(self, size_bytes: int) -> bool:
        return (
            not self._is_retired
            and len(self._pending) < MAX_CALLS
            and self._sent_bytes + size_bytes + ENVELOPE_BYTES < MAX_STREAM_BYTES
            and self._loop.time() - self._opened_at < MAX_STREAM_AGE_SECONDS
        )

    def send(self, request: Any, size_bytes: int, start_within: float) -> asyncio.Future[Any]:
        """The future fails with RpcError, as a unary call would.

        :param start_within: the leader rejects the call if it cannot start within these seconds
        """
        self._last_id += 1
        self._sent_bytes += size_bytes + ENVELOPE_BYTES
        self._used_at = self._loop.time()
        timeout_ms = round(min(max(1, start_within * 1000), 2**31 - 1))
        envelope = self._envelope(id=self._last_id, request=request, timeout_ms=timeout_ms)
        self._outbox.put_nowait(envelope)
        response = self._pending[self._last_id] = self._loop.create_future()
        return response

    def abandon(self, response: asyncio.Future[Any]) -> None:
        """Stops waiting for a call. The node may be unresponsive, so the stream is retired."""
        response.cancel()
        self.retire()
        if all(other.done() for other in self._pending.values()):
            self._task.cancel()

    def retire(self) -> None:
        """Half-closes the stream. The node ends it after its last response."""
        if not self._is_retired:
            self._is_retired = True
            self._idle.cancel()
            self._outbox.put_nowait(None)

    def _retire_if_idle(self) -> None:
        idle_at = min(self._used_at + IDLE_SECONDS, self._opened_at + MAX_STREAM_AGE_SECONDS)
        if idle_at <= self._loop.time():
            self.retire()
        else:
            self._idle = self._loop.call_at(idle_at, self._retire_if_idle)

    async def _run(self, channel: Channel, method: Any) -> None:
        failure: Exception = RpcError(Status.UNAVAILABLE, "the stream ended without a response")
        try:
            await channel.duplex(method, self._outbox, self._receive, self._on_headers)
        except Exception as error:
            # The status of a stream that was already in use does not apply to its calls. Neither
            # does a proxy's size limit, which may apply only to their sum.
            is_lost = self._was_accepted or (
                isinstance(error, RpcError)
                and error.http_status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE
            )
            failure = RpcError(Status.UNAVAILABLE, str(error)) if is_lost else error
        finally:
            self.retire()
            for response in self._pending.values():
                if not response.done():
                    response.set_exception(failure)

    def _on_headers(self) -> None:
        self._was_accepted = True

    def _receive(self, message: Any) -> None:
        self.received += 1
        response = self._pending.pop(message.id, None)
        if response is None or response.done():
            return
        if message.HasField("response"):
            response.set_result(message.response)
        else:
            problem = message.problem if message.HasField("problem") else None
            response.set_exception(RpcError(Status.UNKNOWN, message.problem.message, problem))
