"""How nodes are reached: each call brings the application's token along, where it has one."""

from __future__ import annotations

import ipaddress
import os
from typing import Any, NamedTuple

import grpc

from .options import invalid
from .tls import Tls

# Unlike https_proxy, grpc_proxy is set on purpose for gRPC.
PROXY_SETTING = os.environ.get("TASKMESH_USE_PROXY", str(bool(os.environ.get("grpc_proxy"))))
USES_PROXY = PROXY_SETTING.strip().lower() in ("true", "yes", "on", "1")

CHANNEL_OPTIONS = [
    ("grpc.max_receive_message_length", 64 * 1024 * 1024),
    # A node that stands still, or was cut off without a word, is noticed by a ping that goes unanswered,
    # also where a call only waits.
    ("grpc.keepalive_time_ms", 1_000),
    ("grpc.keepalive_timeout_ms", 2_000),
    ("grpc.http2.ping_timeout_ms", 2_000),
    ("grpc.http2.max_pings_without_data", 0),
    # One that comes back is a node again in a moment, not within two minutes.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 250),
    ("grpc.use_local_subchannel_pool", 1),
    # What may be sent again is decided here.
    ("grpc.enable_retries", 0),
    # https_proxy is usually meant for the internet, and no_proxy cannot list nodes discovered later.
    ("grpc.enable_http_proxy", int(USES_PROXY)),
]


class Channels:
    """Opens channels to nodes.

    :param insecure: lets the token be sent to other machines, where everybody on the way can read it
    """

    def __init__(
        self, tls: Tls | None = None, token: str | None = None, insecure: bool = False
    ) -> None:
        self._tls, self._token, self._insecure = tls, token, insecure

    @property
    def state(self) -> tuple[int, ...]:
        """Another one after the files of the certificate have changed; empty where they cannot be read."""
        return () if self._tls is None else self._tls.state

    def open(self, address: str) -> grpc.Channel:
        """:raises RefusedError: for files that cannot be read, or where the token would be readable"""
        channel = self._plain(address) if self._tls is None else self._secure(address, self._tls)
        if self._token is None:
            return channel
        return grpc.intercept_channel(channel, WithToken(self._token))

    def _secure(self, address: str, tls: Tls) -> grpc.Channel:
        options = [*CHANNEL_OPTIONS, *tls.channel_options()]
        return grpc.secure_channel(address, tls.credentials(), options)

    def _plain(self, address: str) -> grpc.Channel:
        if self._token is not None and not self._insecure and not is_loopback(address):
            message = (
                f"is not sent to {address} without TLS, where everybody on the way could read it: "
                "give tls, or insecure=True if they may"
            )
            raise invalid("token", message)
        return grpc.insecure_channel(address, CHANNEL_OPTIONS)


def is_loopback(address: str) -> bool:
    host = address.rpartition(":")[0].strip("[]")
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


class CallDetails(NamedTuple):
    """What gRPC asks of those that an interceptor hands on."""

    method: str
    timeout: float | None
    metadata: list[tuple[str, str | bytes]]
    credentials: grpc.CallCredentials | None
    wait_for_ready: bool | None
    compression: Any


class WithToken(grpc.UnaryUnaryClientInterceptor, grpc.StreamStreamClientInterceptor):  # type: ignore[misc]
    def __init__(self, token: str) -> None:
        self._header = ("authorization", f"Bearer {token}")

    def intercept_unary_unary(self, continuation: Any, details: Any, request: Any) -> Any:
        return continuation(self._shown(details), request)

    def intercept_stream_stream(self, continuation: Any, details: Any, requests: Any) -> Any:
        return continuation(self._shown(details), requests)

    def _shown(self, details: Any) -> CallDetails:
        return CallDetails(
            details.method,
            details.timeout,
            [*(details.metadata or ()), self._header],
            details.credentials,
            details.wait_for_ready,
            details.compression,
        )
