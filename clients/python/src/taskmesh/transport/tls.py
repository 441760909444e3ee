"""Client certificates and trusted CAs."""

import logging
import os
import re
import ssl
import warnings
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ..errors import invalid
from .pem import certificates_in, is_text, name_of, path_of, read

logger = logging.getLogger("taskmesh")

# DER stores names as plain text, so these patterns need no X.509 parser.
MESH_URI = re.compile(rb"taskmesh://([a-z0-9-]+)/")
BUILT_IN_CA = re.compile(rb"taskmesh ([a-z0-9-]+) CA [0-9a-f]{8}")
#: By OpenSSL verification code.
REMEDIES = {
    2: "add the root CA to the CA file, because an intermediate CA alone is not trusted",
    10: "renew it",
    20: "use the CA file of the same mesh, or append the intermediate CAs to the certificate",
    26: "reissue it with the extended key usage clientAuth",
}


@dataclass(frozen=True, repr=False)
class Tls:
    """PEM text, or paths of PEM files. New connections reload files, so renewal needs no restart."""

    #: The CA certificates of the mesh.
    ca: str | Path
    #: The client certificate and its key. A client that has a token needs neither.
    certificate: str | Path | None = None
    key: str | Path | None = None
    #: The DNS name to verify in the certificates of nodes. The default is `node.<mesh>` if
    #: `taskmesh certs` created the CA, and otherwise the host being dialed.
    server_name: str | None = None

    def __post_init__(self) -> None:
        for name in ("ca", "certificate", "key"):
            if isinstance(value := getattr(self, name), bytes):
                object.__setattr__(self, name, os.fsdecode(value))
        if bool(self.certificate) != bool(self.key):
            raise invalid("tls", "needs both a certificate and its key, or neither")

    def __repr__(self) -> str:
        fields = (f"{name}={value and name_of(value)!r}" for name, value in vars(self).items())
        return f"Tls({', '.join(fields)})"

    @classmethod
    def of(cls, place: Tls | str | os.PathLike[str]) -> Tls:
        """:param place: the directory created by `taskmesh certs`, or the CA as PEM text"""
        if isinstance(place, Tls):
            return place
        if isinstance(place, str) and is_text(place):
            return cls(place)
        ca, *pair = (Path(place, name) for name in ("ca.crt", "client.crt", "client.key"))
        has_only_ca = os.path.exists(ca) and not any(map(os.path.lexists, pair))
        return cls(ca) if has_only_ca else cls(ca, pair[0], pair[1])

    @property
    def state(self) -> tuple[int, ...]:
        """Changes whenever a file is modified."""
        try:
            stats = [Path(source).stat() for source in self._sources if not is_text(source)]
        except OSError:
            return ()
        # Two writes within one clock tick have the same modification time.
        return tuple(value for stat in stats for value in (stat.st_mtime_ns, stat.st_size))

    def context(self) -> ssl.SSLContext:
        """:raises RefusedError: "invalid_field", for unreadable files and for invalid text"""
        for source in self._sources:
            read(source)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.set_alpn_protocols(["h2"])
        is_valid = _load_into(context, self)
        if problem := self._problem():
            if not is_valid and all(map(is_text, self._sources)):
                raise invalid("tls", f"is invalid: {problem}")
            # The client may authenticate with a token, or be halfway through a renewal.
            warnings.warn(problem, RuntimeWarning, stacklevel=1)
        return context

    def credentials(self) -> Any:
        """The same as `grpc.ChannelCredentials`, for an application's own channels. Needs grpcio."""
        try:
            import grpc
        except ImportError as error:
            raise ImportError("Tls.credentials() needs grpcio: run pip install grpcio") from error

        key, certificate = (read(one) if one else None for one in (self.key, self.certificate))
        return grpc.ssl_channel_credentials(read(self.ca), key, certificate)

    def verified_name(self) -> str | None:
        """Identifies a node whose address, such as a pod IP, is not in its certificate."""
        return self.server_name or self._shared_node_name()

    @property
    def _sources(self) -> list[str | Path]:
        return [self.ca, *filter(None, (self.certificate, self.key))]

    def _shared_node_name(self) -> str | None:
        names = [BUILT_IN_CA.search(ca) for ca in certificates_in(self.ca)]
        # Certificates from another CA need not contain the shared name.
        if not all(names):
            return None
        if self.certificate:
            names = [MESH_URI.search(b"".join(certificates_in(self.certificate)))]
        return next((f"node.{name[1].decode()}" for name in names if name), None)

    def _problem(self) -> str | None:
        """Why a node would reject these files. gRPC reports only that the node is unavailable."""
        ca, *pair = map(name_of, self._sources)
        try:
            self._handshake_in_memory()
        except ssl.SSLCertVerificationError as error:
            remedy = REMEDIES.get(error.verify_code, "reissue it")
            return (
                f"TLS certificate {pair[0]} fails verification against {ca} "
                f"({error.verify_message}): {remedy}"
            )
        except OSError as error:
            if not pair:
                return f"TLS cannot use {ca} ({error}): it must be a certificate in PEM format"
            return (
                f"TLS cannot use {ca}, {pair[0]} and {pair[1]} ({error}): they must be in PEM "
                "format, and the key must be unencrypted and match the certificate"
            )
        return None

    def _load_authorities(self, context: ssl.SSLContext) -> None:
        with path_of(self.ca) as ca:
            context.load_verify_locations(ca)

    def _load_certificate(self, context: ssl.SSLContext) -> None:
        if self.certificate and self.key:
            with path_of(self.certificate) as certificate, path_of(self.key) as key:
                context.load_cert_chain(certificate, key, password="")

    def _handshake_in_memory(self) -> None:
        client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        client.check_hostname = False
        client.verify_mode = ssl.CERT_NONE
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.verify_mode = ssl.CERT_REQUIRED
        self._load_authorities(server)
        if not self.certificate:
            return
        for context in (client, server):
            self._load_certificate(context)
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
        tls._load_authorities(context)
        tls._load_certificate(context)
    except OSError:
        return False
    return True
