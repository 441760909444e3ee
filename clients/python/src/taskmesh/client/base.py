"""The part of an App that connects. It imports neither the steps nor the worker."""

import threading

from ..errors import converting
from ..times import Duration, seconds_of
from ..transport.channel import Channels
from ..transport.connection import Connection
from ..transport.forks import PerProcess
from ..transport.target import Target
from .store import Store

DEFAULT_TIMEOUT_SECONDS = 10.0


class Client:
    def __init__(self, target: Target, default_timeout: float = DEFAULT_TIMEOUT_SECONDS) -> None:
        self._default_timeout = default_timeout
        self._configure(target)
        self._connection = PerProcess(self._connect)
        #: Transactions, queries, variables and notices.
        self.store = Store(lambda: self.connection)

    def _configure(self, target: Target) -> None:
        self.nodes = target.nodes
        self.channels = Channels(target.tls, target.token, target.insecure, target.hint)
        self._has_default_timeout = target.timeout is None
        self.timeout = (
            self._default_timeout if self._has_default_timeout else seconds_of(target.timeout)
        )

    def _connect(self) -> Connection:
        is_default = self._has_default_timeout and self.timeout == self._default_timeout
        return Connection(self.nodes, self.channels, self.timeout, is_default_timeout=is_default)

    @property
    def connection(self) -> Connection:
        """The connection of the current process."""
        return self._connection.get()


def positive_seconds(field: str, duration: Duration | None) -> float | None:
    if duration is None:
        return None
    with converting(field, duration, "a positive number of seconds, or a timedelta"):
        if not 0 < seconds_of(duration) <= threading.TIMEOUT_MAX:
            raise ValueError("out of range")
        return seconds_of(duration)
