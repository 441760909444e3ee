"""Gives a publish one deadline and one identity, however often it is retried."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from kombu.exceptions import OperationalError

from ..client.base import Client
from ..client.store import Store
from ..errors import UnavailableError
from ..gen.query_pb2 import Query, QueryResult
from ..gen.transaction_pb2 import Transaction, TransactionResult
from ..transport.outcomes import outcome_unknown
from ..transport.watchdog import Watchdog
from ..transport.writer import is_redis_full
from ..transport.writes import new_id
from .large_messages import PART_LENGTH

#: How often a waiting call checks whether all nodes have exited.
REFUSAL_CHECK_SECONDS = 0.2


@dataclass
class Publication:
    #: kombu passes the same object to every try.
    properties: object
    #: By queue. The mesh ignores a second submission with the same ID.
    task_ids: dict[str, str] = field(default_factory=lambda: defaultdict(new_id))


_latest: ContextVar[Publication | None] = ContextVar("taskmesh_publication", default=None)


def task_ids_of(message: Any) -> dict[str, str]:
    """Clear the result once the message is stored."""
    latest = _latest.get()
    if latest is None or latest.properties is not message["properties"]:
        _latest.set(latest := Publication(message["properties"]))
    return latest.task_ids


class DeadlineStore(Store):
    """Gives its calls a common deadline.

    It then raises OperationalError, which kombu does not retry. If every node refuses connections or
    Redis is full, it raises UnavailableError immediately, and the application's retry policy applies.
    """

    def __init__(self, app: Client, seconds: float) -> None:
        self._app, self._seconds = app, seconds
        #: Only calls use it up, because encoding a large message takes seconds.
        self._seconds_left = seconds
        self.has_failed = False

    def transact(self, transaction: Transaction) -> TransactionResult:
        result = self._run(partial(self._app.store._transact, transaction))
        # An upload that makes progress must not fail for its size.
        if transaction.ByteSize() >= PART_LENGTH:
            self._seconds_left = self._seconds
        return result

    def query(self, queue: str, queries: Sequence[Query]) -> list[QueryResult]:
        return self._run(partial(self._app.store._query, queue, queries))

    def _run[T](self, call: Callable[[float], Awaitable[T]]) -> T:
        try:
            return self._app.connection.background.run(self._until_deadline(call))
        except OperationalError, UnavailableError:
            self.has_failed = True
            raise

    async def _until_deadline[T](self, call: Callable[[float], Awaitable[T]]) -> T:
        mesh, now = self._app.connection.mesh, self._app.connection.outage.now
        deadline = now() + self._seconds_left

        async def watch() -> Exception:
            while now() < deadline:
                if await mesh.is_refused():
                    return ConnectionRefusedError()
                await asyncio.sleep(min(deadline - now(), REFUSAL_CHECK_SECONDS))
            error = self._failure()
            if not self._app.channels.handshakes.has_succeeded:
                self._app.channels.add_hint(error)
            return error

        await mesh.require_listener()
        try:
            with Watchdog(min(self._seconds_left, REFUSAL_CHECK_SECONDS), watch):
                return await call(deadline - now())
        except ConnectionRefusedError:
            raise outcome_unknown() from None
        except UnavailableError as error:
            if is_redis_full(error):
                raise
            raise self._failure(f" ({error})") from error
        finally:
            self._seconds_left = deadline - now()

    def _failure(self, cause: str = "") -> Exception:
        reason = f"the mesh did not confirm the message within {self._seconds:g} s{cause}"
        error: Exception = OperationalError(f"{reason}: it may or may not be stored")
        return error
