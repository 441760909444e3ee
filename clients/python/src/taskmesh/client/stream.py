"""Reads a task's live output, and continues on another node if a read fails."""

import asyncio
import json
from dataclasses import dataclass, field
from typing import Any, Literal, cast

from ..errors import TaskmeshError, is_temporary
from ..gen import stream_service_pb2 as pb
from ..listing import Page
from ..task_info import Status, status_of
from ..transport.connection import Connection
from ..transport.outcomes import error_of

ItemType = Literal["chunk", "progress", "status", "gap"]

RETRY_SECONDS = 0.2


@dataclass(frozen=True)
class StreamItem:
    """A chunk, a progress or a status of a task. A `gap` marks where items may be missing."""

    type: ItemType
    #: Pass it as `after` to resume after this item.
    cursor: str
    task_id: str
    #: 0 before the first.
    attempt: int
    chunk: Any = field(default=None, hash=False)
    progress: Any = field(default=None, hash=False)
    status: Status | None = None
    #: The workflow step that wrote the chunk, or `after:` and the call that it follows, or empty.
    step: str = ""
    #: If it is true, discard the task's earlier chunks that have the same `step`.
    restarted: bool = False
    #: Whether `chunk` or `progress` is redacted because the caller may not read it.
    payload_hidden: bool = False

    @classmethod
    def of(cls, item: pb.StreamItem) -> StreamItem:
        return cls(
            type=cast(ItemType, item.WhichOneof("kind")),
            cursor=item.cursor,
            task_id=item.task_id,
            attempt=item.attempt,
            chunk=json.loads(item.chunk) if item.chunk else None,
            progress=json.loads(item.progress) if item.progress else None,
            status=status_of(item.status) if item.status else None,
            step=item.step,
            restarted=item.restarted,
            payload_hidden=item.payload_hidden,
        )


async def next_items(
    connection: Connection, start: pb.StreamPosition, cursor: str
) -> Page[StreamItem]:
    """Waits for the items after `cursor`, or else after `start`.

    Once the mesh has responded, the stream outlasts any outage.
    """
    position, has_started = pb.StreamPosition(), cursor != ""
    is_idle = False
    position.CopyFrom(start)
    position.after = cursor or start.after
    while True:
        try:
            page = await connection.read_stream(position, is_idle)
        except TaskmeshError as error:
            if not (has_started and is_temporary(error)):
                raise
            await asyncio.sleep(error.retry_after or RETRY_SECONDS)
            continue
        if page.HasField("problem"):
            raise error_of(page.problem)
        if page.items or page.ended:
            return map(StreamItem.of, page.items), "" if page.ended else page.cursor
        position.after, has_started, is_idle = page.cursor, True, True
