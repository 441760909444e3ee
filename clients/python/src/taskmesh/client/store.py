"""Transactions, queries, variables and notices. See docs/reference/transactions.md.

A Celery publisher imports this module, so its other imports wait until they are needed.
"""

import asyncio
import logging
import secrets
import uuid
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, Unpack

from ..gen.query_pb2 import Query, QueryQueueRequest, QueryResult, VariableRange
from ..gen.task_service_pb2 import WatchTasksRequest, WatchTasksResponse
from ..gen.transaction_pb2 import (
    Change,
    Condition,
    NoticeChange,
    SetChange,
    SubmitChange,
    Transaction,
    TransactionResult,
    TransactRequest,
    VariableRef,
    VariableTest,
)
from ..times import Duration
from ..transport.batcher import Batch, Batcher, BatchResponse
from ..transport.connection import Connection
from ..transport.forks import PerProcess
from ..transport.outcomes import error_of
from ..transport.writer import name_writer, until_admitted, until_available
from ..transport.writes import new_id
from .option_values import optional_ms
lazy from .options import Options, submission_of
lazy from .watch import follow

#: The most queries in a call, and the most variables in a page.
PAGE_SIZE = 1_000
#: The mesh recognizes a resent call for 15 minutes.
MAX_RESEND_SECONDS = 600.0
#: See `TransactRequest.call_ids`.
MAX_CALL_IDS = 64
#: The longest `max_wait_ms`, plus the usual time for a try.
HELD_TRY_SECONDS = 3.0


class Store:
    """The building blocks for frameworks. Messages are those of `taskmesh.gen.transaction_pb2` and
    `taskmesh.gen.query_pb2`. The transactions of a process apply once each, in call order.
    Those with `max_wait_ms` keep their order only among themselves, so they delay no others.
    """

    def __init__(self, connection: Callable[[], Connection]) -> None:
        self._connection = connection
        self._session = PerProcess(lambda: Session(connection(), is_held=False))
        self._held_session = PerProcess(lambda: Session(connection(), is_held=True))

    def transact(self, transaction: Transaction) -> TransactionResult:
        """Returns once the transaction is durable. If a condition failed, `applied` is false.

        :raises RefusedError: if the mesh rejects the transaction
        :raises UnavailableError: "outcome_unknown" if it may have been applied
        """
        return self._connection().background.run(self._transact(transaction))

    async def atransact(self, transaction: Transaction) -> TransactionResult:
        return await self._connection().background.arun(self._transact(transaction))

    def start(self, transaction: Transaction) -> Future[TransactionResult]:
        """Like `transact`, but returns immediately."""
        return self._connection().background.start(self._transact(transaction))

    def query(self, queue: str, queries: Sequence[Query]) -> list[QueryResult]:
        """Returns a result for each query.

        The read is atomic if it fits into one call; see docs/reference/transactions.md#limits.
        """
        return self._connection().background.run(self._query(queue, queries))

    async def aquery(self, queue: str, queries: Sequence[Query]) -> list[QueryResult]:
        return await self._connection().background.arun(self._query(queue, queries))

    def get(self, queue: str, key: str) -> str | None:
        """Returns a variable of the queue, or None if it does not exist."""
        return self.get_many(queue, [key])[0]

    def get_many(self, queue: str, keys: Sequence[str]) -> list[str | None]:
        results = self.query(queue, [Query(variables=VariableRange(key=key)) for key in keys])
        return [result.variables[0].value if result.variables else None for result in results]

    def scan(self, queue: str, prefix: str) -> dict[str, str]:
        """Returns the variables whose keys start with `prefix`, in the order of their keys."""
        found: dict[str, str] = {}
        selector = VariableRange(key=prefix, is_prefix=True, limit=PAGE_SIZE)
        while True:
            (page,) = self.query(queue, [Query(variables=selector)])
            found.update((variable.key, variable.value) for variable in page.variables)
            if not page.HasField("next_after"):
                return found
            selector.after = page.next_after

    def set(self, queue: str, key: str, text: str | None, ttl: Duration | None = None) -> None:
        """Writes a variable of the queue, or deletes it if `text` is None."""
        self.transact(Transaction(queue=queue, changes=[self.set_change(key, text, ttl)]))

    def set_if_unset(
        self, queue: str, texts: Mapping[str, str], ttl: Duration | None = None
    ) -> bool:
        """Writes all of these variables, or none if one of them exists. Returns whether it did."""
        return self.transact(_setting_if_unset(queue, texts, ttl)).applied

    async def aset_if_unset(
        self, queue: str, texts: Mapping[str, str], ttl: Duration | None = None
    ) -> bool:
        return (await self.atransact(_setting_if_unset(queue, texts, ttl))).applied

    def publish(self, queue: str, text: str) -> None:
        """Sends a notice to the queue's subscribers."""
        self.transact(Transaction(queue=queue, changes=[self.publish_change(text)]))

    def subscribe(
        self,
        queue: str,
        on_notice: Callable[[str], object],
        on_error: Callable[[Exception], object],
    ) -> Subscription:
        """Delivers every notice that is published after it returns, once and in order, also across
        node failures. The callbacks run in the connection's thread, and must not block.

        :param on_error: receives the error that has ended the subscription, such as "events_gone"
        """
        subscription = Subscription(self._connection(), queue, on_notice, on_error)
        try:
            self._connection().run(subscription._wait_until_started())
        except BaseException:
            subscription.close()
            raise
        return subscription

    @staticmethod
    def set_change(key: str, text: str | None, ttl: Duration | None = None) -> Change:
        """`set`, as part of a transaction."""
        variable = VariableRef(key=key)
        return Change(set=SetChange(variable=variable, text=text, ttl_ms=optional_ms(ttl)))

    @staticmethod
    def publish_change(text: str) -> Change:
        """`publish`, as part of a transaction."""
        return Change(publish=NoticeChange(text=text))

    @staticmethod
    def submit_change(
        type: str, data: Any = None, *, external_id: str | None = None, **options: Unpack[Options]
    ) -> Change:
        """A submission of any type, as part of a transaction. Its ID is `submit.request.id`."""
        request = submission_of(type, data, options)
        request.id, request.accepts_unknown_type = new_id(), True
        return Change(submit=SubmitChange(request=request, external_id=external_id))

    async def _transact(
        self, transaction: Transaction, retry_for: float | None = None
    ) -> TransactionResult:
        """:param retry_for: replaces the connection's"""
        sessions = self._held_session if transaction.max_wait_ms else self._session
        # The app may have been closed or redirected.
        if (session := sessions.get()).mesh is not self._connection().mesh:
            sessions.pop()
            session = sessions.get()

        def send(_is_repeat: bool) -> Awaitable[TransactionResult]:
            name_writer(transaction)
            return session.send(transaction, retry_for)

        return await until_admitted(send, is_idempotent=False)

    async def _query(
        self, queue: str, queries: Sequence[Query], retry_for: float | None = None
    ) -> list[QueryResult]:
        connection = self._connection()
        results: list[QueryResult] = []

        def read(page: Sequence[Query]) -> Awaitable[Any]:
            request = QueryQueueRequest(name=queue, queries=page)
            return connection.mesh.call(
                lambda node: node.queues.QueryQueue,
                lambda _: request,
                retry_for=connection.retry_for if retry_for is None else retry_for,
                needs_leader=True,
                stream=lambda node: node.queues.StreamQueries,
                waits_out_unavailability=True,
            )

        while page := queries[len(results) : len(results) + PAGE_SIZE]:
            results += (await until_available(partial(read, page))).results
        return results


def _setting_if_unset(queue: str, texts: Mapping[str, str], ttl: Duration | None) -> Transaction:
    tests = [VariableTest(variable=VariableRef(key=key)) for key in texts]
    return Transaction(
        queue=queue,
        conditions=[Condition(negated=True, variable=test) for test in tests],
        changes=[Store.set_change(key, text, ttl) for key, text in texts.items()],
    )


class Subscription:
    """The result of `Store.subscribe`. A forked child does not inherit it."""

    def __init__(
        self,
        connection: Connection,
        queue: str,
        on_notice: Callable[[str], object],
        on_error: Callable[[Exception], object],
    ) -> None:
        self._on_notice, self._on_error = on_notice, on_error
        self._started = asyncio.Event()
        self._start_error: Exception | None = None
        # No task has this ID, which filters out everything but notices.
        request = WatchTasksRequest(queue=queue, ids=[new_id()], notices=True)
        self._following = connection.background.start(self._follow(connection, request))

    def close(self) -> None:
        self._following.cancel()

    async def _wait_until_started(self) -> None:
        await self._started.wait()
        if self._start_error is not None:
            raise self._start_error

    async def _follow(self, connection: Connection, request: WatchTasksRequest) -> None:
        try:
            await follow(connection, request, self._deliver)
        except Exception as error:
            if self._started.is_set():
                self._on_error(error)
            else:
                self._start_error = error
                self._started.set()

    async def _deliver(self, message: WatchTasksResponse) -> None:
        self._started.set()
        for change in message.changes:
            try:
                self._on_notice(change.notice)
            except Exception:
                logging.getLogger("taskmesh").exception("on_notice raised an exception")


class Session:
    """Numbers calls, so that the mesh recognizes a resent one. Used only in the background loop.

    :param is_held: whether the leader holds its calls. They are rare and not urgent, so a stream's
        heartbeats and a check of the leader would cost more than the calls themselves
    """

    def __init__(self, connection: Connection, is_held: bool) -> None:
        self.mesh = connection.mesh
        self._call_options: dict[str, Any] = (
            {"first_try_seconds": HELD_TRY_SECONDS, "checks_leader": False}
            if is_held
            else {"stream": lambda node: node.queues.StreamTransactions}
        )
        self._start()
        self._batcher = Batcher(
            self._send_all, connection.retry_for, connection.outage.now, expires=True
        )

    def _start(self) -> None:
        self._id, self._sequence = str(uuid.uuid4()), 0
        #: The IDs of the last call that got a response, and of those after it.
        self._call_ids: list[str] = []

    def send(
        self, transaction: Transaction, retry_for: float | None
    ) -> asyncio.Future[TransactionResult]:
        # With a common key, one call is in flight and later transactions share the next.
        return self._batcher.add(transaction, "session", retry_for)

    async def _send_all(self, batch: Batch[Transaction]) -> BatchResponse[TransactionResult]:
        results = await self._send_call(batch.items, batch)
        # A copy of this process, as from a serverless snapshot, has continued the session.
        if displaced := [at for at, result in enumerate(results) if _is_displaced(result)]:
            self._start()
            resent = await self._send_call([batch.items[at] for at in displaced], batch)
            for at, result in zip(displaced, resent, strict=True):
                results[at] = result
        return BatchResponse(
            [error_of(r.rejected) if r.HasField("rejected") else r for r in results]
        )

    async def _send_call(
        self, transactions: list[Transaction], batch: Batch[Transaction]
    ) -> list[TransactionResult]:
        self._sequence += 1
        self._call_ids = [*self._call_ids, secrets.token_hex(8)][-MAX_CALL_IDS:]
        request = TransactRequest(
            transactions=transactions,
            call_ids="".join(self._call_ids),
            session=self._id,
            secret_session=True,
            sequence=self._sequence,
            settled_through=self._sequence - 1,
        )
        response = await self.mesh.call(
            lambda node: node.queues.Transact,
            lambda _: request,
            retry_for=min(batch.retry_for, MAX_RESEND_SECONDS),
            is_write=True,
            waits_out_rate_limit=batch.is_split,
            waits_out_unavailability=True,
            **self._call_options,
        )
        del self._call_ids[:-1]
        return list(response.results)


def _is_displaced(result: TransactionResult) -> bool:
    return (result.rejected.code, result.rejected.field) == ("key_reused", "session")
