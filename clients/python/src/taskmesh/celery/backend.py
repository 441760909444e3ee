"""A Celery result backend that keeps results and chords in the variables of one queue."""

import base64
import json
import logging
import time
import zlib
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from celery import maybe_signature, states
from celery.backends.asynchronous import AsyncBackendMixin
from celery.backends.base import BaseKeyValueStoreBackend
from celery.exceptions import ChordError
from celery.result import ResultSet, allow_join_result
from kombu.exceptions import EncodeError
from kombu.utils.functional import retry_over_time

from ..client.store import Store
from ..errors import UnavailableError
from ..gen import transaction_pb2 as pb
from ..redaction import redact_url
from .conditions import exists, missing
from .connection import client_for, settings_of
from .result_consumer import ResultConsumer, notice_of

logger = logging.getLogger(__name__)

DEFAULT_QUEUE = "celery.results"
#: The mesh's limit for a variable.
MAX_VALUE_BYTES = 1_048_576
MAX_PLAIN_LENGTH = 16_384
#: The first character of a stored value.
PLAIN, COMPRESSED = "t", "z"
DAY_SECONDS = 86_400
#: The expiry of a chord's parts cannot be extended together, so it must outlast any chord.
MIN_CHORD_SECONDS = 30 * DAY_SECONDS
#: How long a worker has to send a chord's body before a redelivered header task may take over.
CLAIM_SECONDS, CLAIM_RETRY_SECONDS = 10.0, 0.25
DELETIONS_PER_TRANSACTION = 2_000


class Backend(BaseKeyValueStoreBackend, AsyncBackendMixin):
    """Selected by `result_backend="taskmesh://host:port"`."""

    supports_autoexpire = True
    supports_native_join = True
    supports_result_compression = True
    supports_failure_expires = True
    key_t = staticmethod(lambda key: key.decode() if isinstance(key, bytes) else str(key))

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **{**kwargs, "expires_type": float})
        conf = self.app.conf
        settings = settings_of(self.url, conf.result_backend_transport_options, extra=["queue"])
        self.store = client_for(settings).store
        self.queue: str = settings.get("queue") or DEFAULT_QUEUE
        self._retry_policy = {**self.retry_policy, **settings.get("retry_policy", {})}
        self._failure_ttl = self._ttl_of("result_failure_expires")
        chord_ttl = self._ttl_of("result_chord_expires")
        self._chord_ttl = chord_ttl and max(chord_ttl, MIN_CHORD_SECONDS)
        self.result_consumer = ResultConsumer(self)

    def __reduce__(self, args: tuple[Any, ...] = (), kwargs: Any = None) -> Any:
        return super().__reduce__(args, dict(kwargs or {}, expires=self.expires, url=self.url))

    def as_uri(self, include_password: bool = False) -> str:
        url = self.url or "taskmesh://"
        return url if include_password else redact_url(url)

    def exception_safe_to_retry(self, exc: Exception) -> bool:
        return isinstance(exc, UnavailableError)

    def get(self, key: str) -> bytes | None:
        return self.mget([key])[0]

    def mget(self, keys: Sequence[str]) -> list[bytes | None]:
        return [_unpack(text) if text else None for text in self.store.get_many(self.queue, keys)]

    def set(self, key: str, value: str | bytes) -> None:
        self._write([Store.set_change(key, _pack(value), self.expires or None)])

    def delete(self, key: str) -> None:
        self._write(_deletions([key, _replaceable(key)]))

    def meta_of(self, text: str) -> Any:
        return self.decode_result(_unpack(text))

    def _store_result(
        self,
        task_id: Any,
        result: Any,
        state: str,
        traceback: str | None = None,
        request: Any = None,
        **kwargs: Any,
    ) -> Any:
        meta = self._get_result_meta(result, state, traceback, request)
        self._write([self._result_change(task_id, meta)])
        return result

    def mark_as_done(
        self,
        task_id: Any,
        result: Any,
        request: Any = None,
        store_result: bool = True,
        state: str = states.SUCCESS,
    ) -> None:
        """Stores and counts the result of a chord's header task in one commit."""
        is_part = request and request.chord and request.group
        if is_part and store_result and not request.ignore_result:
            meta = self._get_result_meta(self.encode_result(result, state), state, None, request)
            self._add_part(request, state, result, self._result_change(task_id, meta))
        else:
            super().mark_as_done(task_id, result, request, store_result, state)

    def _result_change(self, task_id: Any, meta: dict[str, Any]) -> pb.Change:
        """A success is final, so a worker that has lost the task cannot overwrite it."""
        key, text = self.get_key_for_task(task_id), self._text_of(task_id, meta)
        state = meta["status"]
        ttl = self._failure_ttl if state == states.FAILURE else self.expires or None
        changes = [
            _exit_if(exists(key), missing(_replaceable(key))),
            Store.set_change(key, text, ttl),
            Store.set_change(_replaceable(key), None if state == states.SUCCESS else "1", ttl),
            Store.publish_change(notice_of(key, text)),
        ]
        return pb.Change(branch=pb.Branch(changes=changes))

    def _text_of(self, task_id: Any, meta: dict[str, Any]) -> str:
        """:raises EncodeError: which Celery records as the task's failure"""
        identity = {"task_id": self.key_t(task_id)}
        try:
            return _pack(self.encode(meta | identity))
        except EncodeError as error:
            if meta["status"] not in states.EXCEPTION_STATES:
                raise
            # If a failure were not stored, its callers would wait forever.
            brief = self._get_result_meta(self.prepare_exception(error), meta["status"], None, None)
            return _pack(self.encode(brief | identity | {"children": []}))

    def apply_chord(self, header_result_args: Any, body: Any, **kwargs: Any) -> None:
        group_id, results = header_result_args
        keys = self._chord_keys(group_id)
        # A frozen chord keeps its ID when it runs again.
        changes = _deletions([keys.done])
        # A lazy header must not be consumed here. Its class extends list.
        if type(results) in (list, tuple) and any(isinstance(one, ResultSet) for one in results):
            shape = _pack(json.dumps(_shape_of(results)))
            changes.append(Store.set_change(keys.shape, shape, self._chord_ttl))
        self._write_unclaimed(keys, changes)

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        key = self._chord_keys(group_id).size
        self._write([Store.set_change(key, str(chord_size), self._chord_ttl)])

    def add_to_chord(self, chord_id: str, result: Any) -> None:
        # Unlike the other writes, this one is not safe to repeat.
        change = self._count(self._chord_keys(chord_id), -1)
        self.store.transact(pb.Transaction(queue=self.queue, changes=[change]))

    def on_chord_part_return(self, request: Any, state: str, result: Any, **kwargs: Any) -> None:
        if request.group and request.id:
            self._add_part(request, state, result)

    def _add_part(self, request: Any, state: str, result: Any, *others: pb.Change) -> None:
        keys = self._chord_keys(request.group)
        part = keys.part(request.group_index, request.id)
        meta = {"status": state, "result": self.encode_result(result, state)}
        save = Store.set_change(part, self._text_of(request.id, meta), self._chord_ttl)
        once = pb.Branch(
            conditions=[missing(keys.done), missing(part)], changes=[save, self._count(keys, 1)]
        )
        progress = [_report(keys.count), _report(keys.size)]
        count, size = self._write([*others, pb.Change(branch=once), *progress]).reports
        if not size.value or count.value != size.value:
            return
        claim = Store.set_change(keys.claim, "1", CLAIM_SECONDS)
        is_complete = exists(keys.count, at_least=int(size.value))
        claiming = pb.Branch(conditions=[is_complete], changes=[claim, _report(keys.shape)])
        if reports := self._write_unclaimed(keys, [pb.Change(branch=claiming)]).reports:
            self._finish_chord(keys, request, reports[0].value)

    def _finish_chord(self, keys: ChordKeys, request: Any, shape: str) -> None:
        """The parts stay until the body is sent, so that a redelivery can finish after a crash."""
        parts = self._retrying(self.store.scan, self.queue, keys.parts)
        # If the claim has expired, another worker may have finished and deleted parts.
        if self._retrying(self.store.get, self.queue, keys.done):
            return
        body = maybe_signature(request.chord, app=self.app)
        stage = "Join"
        try:
            values = self._join(parts.values(), shape)
            stage = "Callback"
            body.delay(values)
        except Exception as error:
            logger.exception("chord %s failed", request.group)
            failure = ChordError(f"{stage} error: {error!r}")
            self.chord_error_from_stack(body, error if isinstance(error, ChordError) else failure)
        changes = [
            Store.set_change(keys.done, "1", DAY_SECONDS),
            *_deletions([keys.size, keys.count, keys.shape, *parts, keys.claim]),
        ]
        for start in range(0, len(changes), DELETIONS_PER_TRANSACTION):
            self._write(changes[start : start + DELETIONS_PER_TRANSACTION])

    def _join(self, parts: Iterable[str], shape: str) -> Any:
        metas = [self.meta_of(text) for text in parts]
        for meta in metas:
            if meta["status"] in states.PROPAGATE_STATES:
                cause = meta["result"]
                raise ChordError(f"Dependency {meta['task_id']} raised {cause!r}") from cause
        if not shape:
            return [meta["result"] for meta in metas]
        values = {meta["task_id"]: meta["result"] for meta in metas}

        def value_of(node: Any) -> Any:
            if isinstance(node, list):
                return [value_of(child) for child in node]
            if node in values:
                return values[node]
            with allow_join_result():
                result = self.app.AsyncResult(node, backend=self)
                return result.get(timeout=self.app.conf.result_chord_join_timeout)

        return value_of(json.loads(_unpack(shape)))

    def _chord_keys(self, group_id: str) -> ChordKeys:
        return ChordKeys(self.get_key_for_chord(group_id))

    def _count(self, keys: ChordKeys, amount: int) -> pb.Change:
        ttl_ms = round(self._chord_ttl * 1000) if self._chord_ttl else None
        return pb.Change(increment=pb.IncrementChange(key=keys.count, amount=amount, ttl_ms=ttl_ms))

    def _write_unclaimed(self, keys: ChordKeys, changes: list[pb.Change]) -> pb.TransactionResult:
        while not (result := self._write(changes, missing(keys.claim))).applied:
            time.sleep(CLAIM_RETRY_SECONDS)
        return result

    def _write(self, changes: list[pb.Change], *conditions: pb.Condition) -> pb.TransactionResult:
        transaction = pb.Transaction(queue=self.queue, conditions=conditions, changes=changes)
        return self._retrying(self.store.transact, transaction)

    def _retrying[T](self, call: Callable[..., T], *args: Any) -> T:
        def pause_after(error: Exception, pauses: Any, retries: int) -> Any:
            logger.warning("the result backend is unavailable, retrying: %s", error)
            return next(pauses)

        policy = {"errback": pause_after, **self._retry_policy}
        retry: Callable[..., T] = retry_over_time
        return retry(call, UnavailableError, args, **policy)

    def _ttl_of(self, setting: str) -> float | None:
        value = self.app.conf.get(setting)
        return (self.expires if value is None else self.prepare_expires(value, float)) or None


class ChordKeys:
    def __init__(self, prefix: str) -> None:
        self.size = f"{prefix}/size"
        #: The header tasks that have finished, minus those that `add_to_chord` has added.
        self.count = f"{prefix}/count"
        #: The task IDs of a header that contains groups, as nested lists.
        self.shape = f"{prefix}/shape"
        #: Exists while a worker sends the body.
        self.claim = f"{prefix}/claim"
        self.done = f"{prefix}/done"
        self.parts = f"{prefix}/part/"

    def part(self, index: int | None, task_id: str) -> str:
        """The keys sort in the order of the header."""
        return f"{self.parts}{'last' if index is None else format(index, '010')}/{task_id}"


def _shape_of(results: Iterable[Any]) -> list[Any]:
    return [_shape_of(one) if isinstance(one, ResultSet) else str(one.id) for one in results]


def _pack(payload: str | bytes) -> str:
    if isinstance(payload, str) and len(payload) <= MAX_PLAIN_LENGTH:
        return PLAIN + payload
    data = payload.encode() if isinstance(payload, str) else payload
    text = COMPRESSED + base64.b64encode(zlib.compress(data)).decode()
    if len(text) > MAX_VALUE_BYTES:
        raise EncodeError(
            f"the result has {len(text)} bytes after compression, and a taskmesh result_backend "
            f"stores at most {MAX_VALUE_BYTES}: store the value elsewhere and return a reference"
        )
    return text


def _unpack(text: str) -> bytes:
    return text[1:].encode() if text[0] == PLAIN else zlib.decompress(base64.b64decode(text[1:]))


def _replaceable(key: str) -> str:
    """The variable that marks a state other than success. A condition cannot read the state."""
    return f"replaceable/{key}"


def _exit_if(*conditions: pb.Condition) -> pb.Change:
    return pb.Change(branch=pb.Branch(conditions=conditions, exits=True))


def _report(key: str) -> pb.Change:
    return pb.Change(report=pb.ReportChange(variable=pb.VariableRef(key=key)))


def _deletions(keys: Iterable[str]) -> list[pb.Change]:
    return [Store.set_change(key, None) for key in keys]
