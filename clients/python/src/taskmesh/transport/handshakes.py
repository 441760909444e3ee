"""Explains why a node that accepts connections never serves one. gRPC reports only a closure."""

import asyncio
import ssl
from collections.abc import Iterable
from contextlib import suppress

from .clocks import monotonic
from .dial import open_socket

PROBE_SECONDS = 5.0
#: What OpenSSL reports if the peer responds in another protocol.
NOT_TLS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG")


class Handshakes:
    """The latest explanation for each address. Use it in the background loop."""

    def __init__(self) -> None:
        self.has_succeeded = False
        self._problems: dict[str, str] = {}
        self._probes: dict[str, tuple[float, asyncio.Task[None]]] = {}

    def problem_of(self, addresses: Iterable[str]) -> str | None:
        return next(filter(None, map(self._problems.get, addresses)), None)

    def record_success(self, address: str) -> None:
        self.has_succeeded = True
        self._problems.pop(address, None)

    def record_failure(self, address: str, error: BaseException | None) -> None:
        reason = getattr(error, "reason", None) or ""
        if isinstance(error, ssl.SSLCertVerificationError):
            self._problems[address] = (
                f"the certificate of {address} is not trusted ({error.verify_message.rstrip('.')}):"
                " use the connection string or the CA of this mesh"
            )
        elif reason in NOT_TLS:
            self._problems[address] = (
                f"{address} does not use TLS: remove tls, TASKMESH_TLS_FOLDER or the connection "
                "string's ca, or check the address"
            )
        elif "CERTIFICATE" in reason or "UNKNOWN_CA" in reason:
            self._problems[address] = f"{address} needs a valid client certificate ({reason})"
        elif isinstance(error, ConnectionRefusedError):
            self._problems.pop(address, None)

    def record_rejection(self, address: str, has_tls: bool, error: BaseException | None) -> None:
        """The peer has closed a connection before it sent a frame."""
        probed_at, _ = self._probes.get(address, (-PROBE_SECONDS, None))
        if has_tls:
            self.record_failure(address, error)
        elif monotonic() - probed_at >= PROBE_SECONDS:
            self._probes[address] = monotonic(), asyncio.create_task(self._probe(address))

    async def _probe(self, address: str) -> None:
        """Sends nothing but a handshake, so the peer need not be verified."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_alpn_protocols(["h2"])
        with suppress(OSError):
            async with asyncio.timeout(PROBE_SECONDS):
                transport, _ = await asyncio.get_running_loop().create_connection(
                    asyncio.Protocol,
                    sock=await open_socket(address),
                    ssl=context,
                    server_hostname="",
                )
            transport.abort()
            self._problems[address] = (
                f"the mesh at {address} needs TLS: use its connection string, or pass tls"
            )
