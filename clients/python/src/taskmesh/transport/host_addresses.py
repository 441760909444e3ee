"""Resolves host names, and remembers the results so that a reconnection does not depend on DNS.

Each lookup has a thread of its own, and a name has at most one in flight. In asyncio's executor,
lookups that hang would block the application's work and its exit.
"""

import asyncio
import encodings.idna
import math
import socket
from _socket import getaddrinfo as native_getaddrinfo
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from .clocks import monotonic
from .forks import PerProcess
from .green_threads import is_green, start_native_thread

#: A working resolver responds within this time, so a name that has moved is followed immediately.
FRESH_RESULT_SECONDS = 0.1
#: A name that is only resolved in advance is resolved again after this long.
ADVANCE_INTERVAL_SECONDS = 60.0
MAX_NAMES = 1_024

#: Results of `getaddrinfo`.
Addresses = list[Any]
Target = tuple[str, int]

#: The last successful result and its monotonic time, oldest first. A forked child inherits them.
_known: dict[Target, tuple[Addresses, float]] = {}
_lookups: PerProcess[dict[Target, Lookup]] = PerProcess(dict)


async def addresses_of(host: str, port: int) -> Addresses:
    """The current addresses of a host, or the last known ones if the lookup fails or is slow.

    :raises OSError: if the lookup fails and the name has never been resolved
    """
    if is_ip_address(host):
        return _getaddrinfo((host, port))
    target = host, port
    lookup = _look_up(target)
    if target not in _known:
        await lookup.wait(None)
    elif (seconds := lookup.started_at + FRESH_RESULT_SECONDS - monotonic()) > 0:
        await lookup.wait(seconds)
    if known := _known.get(target):
        return list(known[0])
    raise lookup.error or OSError(f"cannot resolve {host}")


def resolve_in_advance(host: str, port: int) -> None:
    """Resolves a host that a failover may need later."""
    _, resolved_at = _known.get((host, port), ([], -math.inf))
    if not is_ip_address(host) and monotonic() - resolved_at >= ADVANCE_INTERVAL_SECONDS:
        _look_up((host, port))


def is_ip_address(host: str) -> bool:
    for family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError):
            socket.inet_pton(family, host)
            return True
    return False


@dataclass
class Lookup:
    """Shared by the event loops of a process."""

    started_at: float = field(default_factory=monotonic)
    error: OSError | None = None
    is_finished: bool = False
    waiters: set[tuple[asyncio.AbstractEventLoop, asyncio.Event]] = field(default_factory=set)

    async def wait(self, seconds: float | None) -> None:
        finished = asyncio.Event()
        waiter = asyncio.get_running_loop(), finished
        self.waiters.add(waiter)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    if not self.is_finished:
                        await finished.wait()
        finally:
            self.waiters.discard(waiter)

    def finish(self) -> None:
        self.is_finished = True
        for loop, finished in self.waiters.copy():
            # The loop may have been closed.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(finished.set)


def _look_up(target: Target) -> Lookup:
    lookups, new = _lookups.get(), Lookup()
    if (lookup := lookups.setdefault(target, new)) is not new:
        return lookup

    # Under gevent, this thread has no hub, so it must not import anything.
    def run() -> None:
        try:
            addresses = _getaddrinfo(target)
            _known[target] = addresses, monotonic()
            for oldest in list(_known)[:-MAX_NAMES]:
                _known.pop(oldest, None)
        except (OSError, UnicodeError) as error:
            new.error = error if isinstance(error, OSError) else OSError(str(error))
        finally:
            del lookups[target]
            new.finish()

    try:
        start_native_thread(run)
    except RuntimeError:
        # Threads cannot start once the main thread has finished, as in an atexit handler.
        run()
    return new


def _getaddrinfo(target: Target) -> Addresses:
    host, port = target
    if not is_green():
        return list(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
    name = encodings.idna.Codec().encode(host)[0]
    return list(native_getaddrinfo(name, port, 0, socket.SOCK_STREAM))
