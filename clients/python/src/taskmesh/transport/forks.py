"""Keeps a forked child from interfering with the connections and signals of its parent."""

import os
import signal
import socket
import threading
import weakref
from collections.abc import Callable

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)

_close_on_fork_sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()
#: The number of forks between the process that imported this module and the current one.
_fork_depth = 0
#: Running workers. Signals are left alone in a process that only submits tasks.
workers: set[object] = set()
_forking = threading.local()


def close_on_fork(sock: socket.socket) -> socket.socket:
    """Closes the socket in forked children. An inherited copy would hide this process's death."""
    _close_on_fork_sockets.add(sock)
    return sock


class PerProcess[T]:
    """A lazily created value that a forked child creates again."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        # Inherited values stay referenced, so that their finalizers do not run in the child.
        self._values: dict[tuple[int, int], T] = {}
        self._locks: dict[tuple[int, int], threading.Lock] = {}

    def get(self) -> T:
        process = _process_key()
        if process not in self._values:
            with self._locks.setdefault(process, threading.Lock()):
                if process not in self._values:
                    self._values[process] = self._create()
        return self._values[process]

    def pop(self) -> T | None:
        """Forgets this process's value, and returns it if there was one."""
        return self._values.pop(_process_key(), None)


def _process_key() -> tuple[int, int]:
    """A fork by native code skips the hook that counts the depth, and a PID can be reused."""
    return _fork_depth, os.getpid()


def _block_signals() -> None:
    # The child may be signaled before it has reset its handlers.
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS) if workers else None


def _unblock_signals() -> None:
    if _forking.mask is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _detach_child() -> None:
    global _fork_depth
    _fork_depth += 1
    # The descriptors stay allocated, because inherited objects still refer to their numbers.
    null = os.open(os.devnull, os.O_RDWR)
    for sock in _close_on_fork_sockets:
        if sock.fileno() >= 0:
            os.dup2(null, sock.fileno(), inheritable=False)
    os.close(null)
    _close_on_fork_sockets.clear()
    if workers:
        workers.clear()
        # The shared wakeup descriptor would deliver the child's signals to the parent's loop.
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
    _unblock_signals()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_block_signals, after_in_parent=_unblock_signals, after_in_child=_detach_child
    )
