"""Client certificates and trusted CAs."""

from __future__ import annotations

import base64
import binascii
import logging
import re
import ssl
import warnings
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ..errors import invalid

logger = logging.getLogger("taskmesh")

PEM_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----([^-]+)-----END CERTIFICATE-----")
# DER stores names as plain text, so these patterns need no X.509 parser.
MESH_URI = re.compile(rb"taskmesh://([a-z0-9-]+)/")
BUILT_IN_CA = re.compile(rb"taskmesh [a-z0-9-]+ CA [0-9a-f]{8}")
#: By OpenSSL verification code.
REMEDIES = {
    2: "add the root CA to the CA file, because an intermediate CA alone is not trusted",
    10: "renew it",
    20: "use the CA file of the same mesh, or append the intermediate CAs to the certificate",
    26: "reissue it with the extended key usage clientAuth",
}


@dataclass(frozen=True)
class Tls:
    """Paths of PEM files. Each new connection reloads them, so renewal needs no restart."""

    #: The CA certificates of the mesh.
    ca: str | Path
    certificate: str | Path
    key: str | Path
    #: The DNS name to verify in the certificates of nodes. The default is `node.<mesh>` if
    #: `taskmesh certs` created the CA, and otherwise the host being dialed.
    server_name: str | None = None

    @classmethod
    def of(cls, place: Tls | str | Path) -> Tls:
        """:param place: the files, or the directory created by `taskmesh certs`"""
        if isinstance(place, Tls):
            return place
        folder = Path(place)
        return cls(folder / "ca.crt", folder / "client.crt", folder / "client.key")

    @property
    def state(self) -> tuple[int, ...]:
        """Changes whenever a file is modified."""
        files = (self.ca, self.certificate, self.key)
        try:
            stats = [Path(file).stat() for file in files]
        except OSError:
            return ()
        # Two writes within one clock tick have the same modification time.
        return tuple(value for stat in stats for value in (stat.st_mtime_ns, stat.st_size))

    def context(self) -> ssl.SSLContext:
        """:raises RefusedError: "invalid_field", for files that cannot be read"""
        for file in (self.ca, self.certificate, self.key):
            read(file)
        # Only a warning: the client may authenticate with a token, or be halfway through a renewal.
        if problem := self._problem():
            warnings.warn(problem, RuntimeWarning, stacklevel=1)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.set_alpn_protocols(["h2"])
        _load_into(context, self)
        return context

    def credentials(self) -> Any:
        """The same files as `grpc.ChannelCredentials`, for an application's own grpcio channels."""
        import grpc

        return grpc.ssl_channel_credentials(read(self.ca), read(self.key), read(self.certificate))

    def verified_name(self) -> str | None:
        """Identifies a node whose address, such as a pod IP, is not in its certificate."""
        return self.server_name or self._shared_node_name()

    def _shared_node_name(self) -> str | None:
        # Certificates from another CA need not contain the shared name.
        if not all(BUILT_IN_CA.search(ca) for ca in certificates_in(self.ca)):
            return None
        uri = MESH_URI.search(b"".join(certificates_in(self.certificate)))
        return f"node.{uri[1].decode()}" if uri else None

    def _problem(self) -> str | None:
        """Why a node would reject these files. gRPC reports only that the node is unavailable."""
        try:
            self._handshake_in_memory()
        except ssl.SSLCertVerificationError as error:
            remedy = REMEDIES.get(error.verify_code, "reissue it")
            return (
                f"TLS certificate {self.certificate} fails verification against {self.ca} "
                f"({error.verify_message}): {remedy}"
            )
        except OSError as error:
            return (
                f"TLS cannot use {self.ca}, {self.certificate} and {self.key} ({error}): "
                "they must be PEM files, and the key must be unencrypted and match the certificate"
            )
        return None

    def _handshake_in_memory(self) -> None:
        client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        client.check_hostname = False
        client.verify_mode = ssl.CERT_NONE
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.verify_mode = ssl.CERT_REQUIRED
        server.load_verify_locations(self.ca)
        for context in (client, server):
            context.load_cert_chain(self.certificate, self.key, password="")
        to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
        ends = (
            client.wrap_bio(to_client, to_server),
            server.wrap_bio(to_server, to_client, server_side=True),
        )
        # The server has verified the client after two round trips.
        for end in ends * 2:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()


@dataclass(frozen=True)
class LoadedTls:
    context: ssl.SSLContext
    verified_name: str | None
    #: `Tls.state` before the files were read.
    state: tuple[int, ...]


class TlsLoader:
    """Keeps an application's last valid files, because new ones are invalid while being copied."""

    def __init__(self, tls: Tls) -> None:
        self._tls = tls
        self._last_valid: LoadedTls | None = None
        self._logged_state: tuple[int, ...] | None = None

    def load(self, current: LoadedTls | None = None) -> LoadedTls:
        """:param current: returned if the files have not changed
        :raises RefusedError: if the files cannot be read, and no valid ones were loaded
        """
        state = self._tls.state
        if current is not None and current.state == state:
            return current
        is_valid = _load_into(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), self._tls)
        if not is_valid and self._last_valid is not None:
            if state != self._logged_state:
                self._logged_state = state
                logger.warning("keeping the previous TLS files: %s", self._tls._problem())
            return self._last_valid
        loaded = LoadedTls(self._tls.context(), self._tls.verified_name(), state)
        if is_valid and self._tls.state == state:
            self._last_valid = loaded
        return self._last_valid or loaded


def _load_into(context: ssl.SSLContext, tls: Tls) -> bool:
    """False if a file is missing or invalid, or if the key does not match the certificate."""
    try:
        context.load_verify_locations(tls.ca)
        context.load_cert_chain(tls.certificate, tls.key, password="")
    except OSError:
        return False
    return True


def read(file: str | Path) -> bytes:
    try:
        return Path(file).read_bytes()
    except OSError as error:
        raise invalid("tls", f"cannot be read: {error}") from error


def certificates_in(file: str | Path) -> list[bytes]:
    """The certificates of a PEM file, in DER; none if the file is corrupt."""
    try:
        return [base64.b64decode(body) for body in PEM_CERTIFICATE.findall(read(file))]
    except binascii.Error:
        return []
