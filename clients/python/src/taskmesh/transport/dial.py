"""Opens connections to nodes, directly or through an HTTP proxy."""

import asyncio
import base64
import ipaddress
import os
import re
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import SplitResult, unquote, urlsplit

from ..errors import invalid
from ..redaction import redact
from .forks import close_on_fork
from .host_addresses import addresses_of

# Unlike https_proxy, grpc_proxy is set on purpose for gRPC.
PROXY_SETTING = os.environ.get("TASKMESH_USE_PROXY", str(bool(os.environ.get("grpc_proxy"))))  # noqa: SIM112
USES_PROXY = PROXY_SETTING.strip().lower() in ("true", "yes", "on", "1")

#: The head start of each IP address of a host over the next one (RFC 8305).
STAGGER_SECONDS = 0.25
REDIAL_SECONDS = 2.0


def seeds_of(nodes: Sequence[str]) -> list[str]:
    """Expands gRPC address lists and rejects malformed addresses."""
    seeds = []
    # Splitting a list with a trailing comma leaves an empty item.
    for node in [node for node in nodes if node.strip()] or nodes:
        # Addresses appear in errors and logs, and are sent to DNS.
        if node.startswith("taskmesh://") or redact(node) != node:
            remedy = "pass a connection string as connection_string or TASKMESH_CONNECTION_STRING"
            raise invalid("nodes", f"must be host:port addresses, without a token: {remedy}")
        for address in node.split(",") if node.startswith(("ipv4:", "ipv6:")) else [node]:
            host_and_port(address)
            seeds.append(address)
    return seeds


async def open_socket(address: str) -> socket.socket:
    if path := unix_path(address):
        return await connect(socket.AF_UNIX, path)
    host, port = host_and_port(address)
    proxy = proxy_for(host)
    return await (tunnel(proxy, host, port) if proxy else dial(host, port))


def unix_path(address: str) -> str | None:
    if match := re.fullmatch(r"unix(-abstract)?:(?://)?(.+)", address):
        return ("\0" if match[1] else "") + unquote(match[2])
    return None


def host_and_port(address: str) -> tuple[str, int]:
    """Accepts host:port, optionally with one of gRPC's resolver prefixes."""
    if unix_path(address):
        return "localhost", 443
    try:
        url = urlsplit("//" + re.sub(r"^(dns|ipv4|ipv6):(//[^/]*/|/)?(?!\d+$)", "", address))
        if url.hostname and not url.path:
            return url.hostname, url.port or 443
    except ValueError:
        pass
    raise invalid("nodes", f"must be host:port addresses, not {address!r}")


def plain_address(address: str) -> str:
    """Removes a resolver prefix, so that a node can recognize its own host:port."""
    host, port = host_and_port(address)
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


async def connect(family: int, address: Any) -> socket.socket:
    # asyncio sets TCP_NODELAY only if the protocol is explicit.
    protocol = socket.IPPROTO_TCP if family in (socket.AF_INET, socket.AF_INET6) else 0
    sock = close_on_fork(socket.socket(family, socket.SOCK_STREAM, protocol))
    try:
        sock.setblocking(False)
        await asyncio.get_running_loop().sock_connect(sock, address)
    except BaseException:
        sock.close()
        raise
    return sock


async def with_redial[T](
    attempt: Callable[[], Awaitable[T]],
    discard: Callable[[T], object],
    may_redial: Callable[[], bool] = lambda: True,
) -> T:
    """Starts another attempt at a fixed interval, and returns the outcome of the first to finish.

    During an outage, the intervals of the kernel's retransmissions grow to a minute. Earlier
    attempts stay open, so that a slow link or a starved process still connects.

    :param discard: closes the result of an attempt that has finished but is not used
    """
    attempts: set[asyncio.Future[T]] = set()
    try:
        while True:
            if may_redial():
                attempts.add(asyncio.ensure_future(attempt()))
            done, _ = await asyncio.wait(
                attempts, timeout=REDIAL_SECONDS, return_when=asyncio.FIRST_COMPLETED
            )
            if done:
                first = min(done, key=lambda one: one.exception() is not None)
                attempts.remove(first)
                return first.result()
    finally:
        for unused in attempts:
            if not unused.cancel() and unused.exception() is None:
                discard(unused.result())


async def dial(host: str, port: int) -> socket.socket:
    """Connects to the first IP address of the host that accepts."""
    untried = await addresses_of(host, port)
    pending: set[asyncio.Task[socket.socket]] = set()
    error: BaseException | None = None
    was_refused = False
    try:
        while untried or pending:
            if untried:
                family, _, _, _, address = untried.pop(0)
                pending.add(asyncio.create_task(connect(family, address)))
            done, pending = await asyncio.wait(
                pending, timeout=STAGGER_SECONDS, return_when=asyncio.FIRST_COMPLETED
            )
            for task in done:
                if (error := task.exception()) is None:
                    return task.result()
                was_refused |= isinstance(error, ConnectionRefusedError)
    finally:
        for task in pending:
            task.cancel()
    kind = ConnectionRefusedError if was_refused else ConnectionError
    raise kind(f"cannot connect to {host}:{port}: {error}")


def proxy_for(host: str) -> SplitResult | None:
    """Reads the same variables as other gRPC clients."""
    variable = os.environ.get
    url = variable("grpc_proxy") or variable("https_proxy") or variable("http_proxy")
    if not USES_PROXY or not url:
        return None
    for entry in variable("no_grpc_proxy", variable("no_proxy", "")).replace(",", " ").split():
        if f".{host}".endswith(f".{entry.lower().lstrip('.')}"):
            return None
        with suppress(ValueError):
            if ipaddress.ip_address(host) in ipaddress.ip_network(entry, strict=False):
                return None
    return urlsplit(url)


async def tunnel(proxy: SplitResult, host: str, port: int) -> socket.socket:
    loop = asyncio.get_running_loop()
    target = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    request = f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n"
    if proxy.username:
        login = unquote(f"{proxy.username}:{proxy.password or ''}").encode()
        request += f"Proxy-Authorization: Basic {base64.b64encode(login).decode()}\r\n"
    sock = await dial(proxy.hostname or "", proxy.port or 80)
    try:
        await loop.sock_sendall(sock, f"{request}\r\n".encode())
        response = b""
        # Byte by byte, because whatever follows the headers belongs to HTTP/2.
        while not response.endswith(b"\r\n\r\n") and (byte := await loop.sock_recv(sock, 1)):
            response += byte
        if not re.match(rb"HTTP/\S+ 2", response):
            raise ConnectionError(f"the proxy rejected {target}: {response[:40]!r}")
    except BaseException:
        sock.close()
        raise
    return sock
