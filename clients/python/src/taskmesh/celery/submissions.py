"""Stores a message as a task in each of its queues."""

import sys
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any

from kombu.utils.json import dumps

from ..client.base import Client
from ..client.store import Store
from ..errors import RefusedError
from ..gen.task_service_pb2 import SubmitTaskRequest
from ..gen.transaction_pb2 import Change, Condition, SetChange, TaskRef, Transaction, VariableRef
from ..times import now_ms
from ..validation import (
    CONTROL_CHARACTER,
    DAY_MS,
    DEFAULT_DATA_LIMIT_BYTES,
    MAX_AHEAD_MS,
    MAX_TYPE_LENGTH,
)
from .large_messages import upload
from .names import DELAYED, LABEL, RETRIES
from .publishing import task_ids_of

#: A call carries 16 MiB, whatever `limits.bodyBytes` is.
MAX_INLINE_BYTES = 16_700_000
#: A worker holds a task for the rest of a longer delay. The margin covers differing clocks.
MAX_DELAY_MS = MAX_AHEAD_MS - DAY_MS
#: The type of a message whose headers name no task.
UNNAMED = "message"


def submit(
    app: Client,
    store: Store,
    queues: Sequence[str],
    message: Any,
    priority: int,
    conditions: Sequence[Condition],
) -> bool:
    """Returns whether the message is stored, which it always is without `conditions`.

    :param queues: their names in the mesh
    """
    headers, task_ids = message["headers"], task_ids_of(message)
    for key in headers.keys() & ("argsrepr", "kwargsrepr"):
        # The mesh rejects lone surrogates, as in undecodable file names. These are only shown.
        if isinstance(shown := headers[key], str):
            headers[key] = shown.encode(errors="backslashreplace").decode()
    data, changes = dumps(message), []
    id = str(headers.get("id") or message["properties"]["delivery_tag"])
    traceparent, tracestate = _trace_context()
    for queue in queues:
        change = submission_of(queue, id)
        task = change.submit.request
        task.id, task.type = task_ids[queue], type_of(headers.get("task") or UNNAMED)
        task.data, task.priority, task.traceparent = data, priority, traceparent
        if tracestate:
            task.tracestate = tracestate
        if headers.get("retries"):
            task.metadata[RETRIES] = str(headers["retries"])
        eta_ms = min(_eta_ms(headers), now_ms() + MAX_DELAY_MS)
        if (delay_ms := eta_ms - now_ms()) > 0:
            # Celery has computed the ETA and the expiry from this machine's clock.
            task.run_at_ms = app.connection.log_clock().log_time_of(eta_ms)
        is_large = len(data) > DEFAULT_DATA_LIMIT_BYTES and not _fits(app, task)
        if is_large and conditions:
            # An upload takes several transactions, and a failed condition would abandon it.
            return False
        changes.append(upload(store, change, message) if is_large else change)
        if delay_ms > 0:
            changes.append(link_to(change, delay_ms))
    result = store.transact(Transaction(queue=queues[0], conditions=conditions, changes=changes))
    if result.applied:
        task_ids.clear()
    return result.applied


def type_of(task_name: object) -> str:
    return CONTROL_CHARACTER.sub(" ", str(task_name))[:MAX_TYPE_LENGTH]


def submission_of(queue: str, celery_id: str) -> Change:
    """Has what the tasks of all messages have in common."""
    change = Change()
    change.submit.external_id, change.submit.list, task = celery_id, LABEL, change.submit.request
    task.queue, task.max_attempts, task.timeout_ms, task.accepts_unknown_type = queue, 1, 0, True
    task.requires.append(LABEL)
    return change


def link_to(submission: Change, delay_ms: int) -> Change:
    """Lets control commands find a delayed task by its Celery ID."""
    task = submission.submit.request
    variable = VariableRef(queue=task.queue, key=DELAYED + submission.submit.external_id)
    link = TaskRef(queue=task.queue, id=task.id)
    return Change(set=SetChange(variable=variable, link=link, ttl_ms=delay_ms))


def _fits(app: Client, task: SubmitTaskRequest) -> bool:
    with suppress(RefusedError):
        app.connection.validate(task)
        return len(task.data) <= MAX_INLINE_BYTES
    return False


def _trace_context() -> tuple[str, str]:
    """That of the native task that publishes. None can be running unless its module is imported."""
    current_task = getattr(sys.modules.get("taskmesh.steps.current_task"), "current_task", None)
    parent = current_task and current_task()
    return (parent.traceparent, parent.tracestate) if parent else ("", "")


def _eta_ms(headers: dict[str, Any]) -> int:
    """An ETA without a time zone is left to the worker, which knows the application's."""
    with suppress(KeyError, TypeError, ValueError):
        eta = datetime.fromisoformat(headers["eta"])
        if "task" in headers and eta.tzinfo is not None:
            return round(eta.timestamp() * 1000)
    return 0
