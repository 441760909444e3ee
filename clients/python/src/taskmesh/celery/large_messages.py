"""Stores a message that exceeds the limit for a task's data in the variables of its task."""

import base64
import zlib
from typing import Any

from kombu.transport import virtual
from kombu.utils.json import dumps, loads

from ..client.store import Store
from ..errors import invalid
from ..gen import transaction_pb2 as pb
from ..gen.query_pb2 import Query, VariableRange
from ..gen.task_pb2 import Task
from ..transport.writer import active_writer
lazy from ..worker.consumer import HeldTask

#: Keeps these tasks from workers that cannot read them.
PARTS_LABEL = "celery-parts"
#: The field of a task's data that has the number of parts.
PARTS = "taskmesh.parts"
#: Leaves room for a binary body of 16 MiB, which kombu encodes as Base64.
MAX_MESSAGE_BYTES = 32 * 1_048_576
#: A call with one part stays below nginx's default body limit.
PART_LENGTH = 768 * 1_024
#: If its publisher is lost, an incomplete message becomes a dead letter after this long.
UPLOAD_MS = 3_600_000
#: The same for a task, whose upload can wait for a full Redis.
TASK_UPLOAD_MS = 7 * 86_400_000
SHOWN_HEADERS, MAX_HEADER_LENGTH = ("task", "id", "argsrepr", "kwargsrepr"), 4_096


def upload(store: Store, submission: pb.Change, message: dict[str, Any]) -> pb.Change:
    """Stores the task as delayed, and returns the change that enqueues it. It is idempotent."""
    task, headers = submission.submit.request, message["headers"]
    if len(data := task.data.encode()) > MAX_MESSAGE_BYTES:
        raise invalid("message", f"has {len(data)} bytes, but can have 32 MiB: pass a reference")
    text = base64.b64encode(zlib.compress(data, 1)).decode()
    starts = range(0, len(text), PART_LENGTH)
    shown = {key: str(headers[key])[:MAX_HEADER_LENGTH] for key in SHOWN_HEADERS if key in headers}
    if headers.get("stamps"):
        shown["stamps"] = headers["stamps"]
    place = pb.Placement(run_at_ms=task.run_at_ms) if task.run_at_ms else pb.Placement(front=False)
    marks = {key: value for key, value in message.items() if key.startswith("taskmesh.")}
    task.data = dumps({"headers": shown, **marks, PARTS: len(starts)})
    task.ClearField("run_at_ms")
    task.delay_ms = TASK_UPLOAD_MS if active_writer() else UPLOAD_MS
    task.requires.append(PARTS_LABEL)
    owner = pb.TaskRef(queue=task.queue, id=task.id, states=["TASK_STATE_DELAYED"])
    for index, start in enumerate(starts):
        variable = pb.VariableRef(owner=owner, key=_key(index))
        part = pb.SetChange(variable=variable, text=text[start : start + PART_LENGTH])
        first = [] if index else [submission]
        store.transact(pb.Transaction(queue=task.queue, changes=[*first, pb.Change(set=part)]))
    return pb.Change(edit=pb.EditChange(task=owner, placement=place))


def download(store: Store, task: HeldTask | Task, count: int) -> str | None:
    """Returns None if a part is missing."""
    owner = pb.TaskRef(id=task.id)
    queries = [Query(variables=VariableRange(owner=owner, key=_key(n))) for n in range(count)]
    parts = [one.value for result in store.query(task.queue, queries) for one in result.variables]
    if len(parts) < count:
        return None
    return zlib.decompress(base64.b64decode("".join(parts))).decode()


def stored_message(channel: Any, task: Task) -> Any:
    """Reads a message without receiving it. Returns None if the task has no complete one."""
    try:
        payload = loads(task.data)
        if PARTS in payload:
            payload = loads(download(channel.broker.app.store, task, payload[PARTS]) or "")
        return virtual.Message(payload, channel)
    except AttributeError, KeyError, TypeError, ValueError:
        return None


def _key(index: int) -> str:
    return f"kombu:part:{index}"
