"""Lets the connection's thread wake the event loop that waits for messages."""

import socket
from contextlib import suppress


class Wakeup:
    def __init__(self) -> None:
        #: A write to the second wakes the reader of the first.
        self._sockets: tuple[socket.socket, socket.socket] | None = None
        self._is_awake = False

    @property
    def reader(self) -> socket.socket | None:
        """None before the first `reset`, and after `close`."""
        return self._sockets[0] if self._sockets else None

    def wake(self) -> None:
        """Safe to call from any thread."""
        if not self._is_awake and (sockets := self._sockets):
            self._is_awake = True
            with suppress(OSError):
                sockets[1].send(b"\0")

    def reset(self) -> socket.socket:
        """Returns the socket that the next `wake` makes readable."""
        if self._sockets is None:
            sockets = socket.socketpair()
            for one in sockets:
                one.setblocking(False)
            self._sockets = sockets
        with suppress(BlockingIOError):
            self._sockets[0].recv(4_096)
        self._is_awake = False
        return self._sockets[0]

    def close(self) -> None:
        sockets, self._sockets = self._sockets, None
        for one in sockets or ():
            one.close()
