"""A delivered message. Its acknowledgement or rejection decides what becomes of its task."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Literal

from kombu.transport import virtual

from ..errors import message_of
from ..transport.writer import current_writer
from .decoding import Decoding
lazy from ..worker.consumer import HeldTask

Verdict = Literal["ack", "reject", "requeue"]

#: The property that passes the ID and fence of an attempt to the pool.
ATTEMPT = "taskmesh.attempt"

#: The messages that have been delivered in this process, by delivery tag.
unsettled: dict[str, Message] = {}


class Message(virtual.Message):
    #: None for a message of a local queue.
    task: HeldTask | None = None
    #: Set for the message of a task.
    decoding: Decoding
    #: Reports how its Celery task finished. It applies only once the message is consumed.
    outcome: Callable[[HeldTask], None] | None = None
    #: An acknowledged message waits for the outcome of its running task.
    is_running = False
    _verdict: Verdict | None = None
    _decode_error: BaseException | None = None

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        #: A list, because threads can change its length atomically.
        self._holds: list[None] = []

    @property
    def is_consumed(self) -> bool:
        return self._verdict in ("ack", "reject")

    def decode(self) -> Any:
        try:
            return super().decode()
        except Exception as error:
            self._decode_error = error
            raise

    def decide(self, verdict: Verdict) -> None:
        """The first verdict is final."""
        if self._verdict is None and self.task is not None:
            self._verdict = verdict
            if self.is_consumed and self.is_running:
                self.task.forbid_redelivery_soon()
            self._settle()

    @contextmanager
    def awaiting_outcome(self) -> Iterator[None]:
        """Defers a verdict to the end of the block: Celery acknowledges before it gives a reason."""
        self._holds.append(None)
        # Celery calls errbacks, and counts a chord's part, for a task that it has lost or revoked.
        token = current_writer.set(self.task._writer if self.task else None)
        try:
            yield
        finally:
            current_writer.reset(token)
            self._holds.pop()
            self._settle()

    def _settle(self) -> None:
        task, verdict = self.task, self._verdict
        if self.channel.has_returned_messages and not self.is_running:
            verdict = verdict or "requeue"
        is_waiting = self.is_consumed and self.is_running
        if task is None or verdict is None or is_waiting or self._holds:
            return
        if unsettled.pop(self.delivery_tag, None) is None:
            return
        if verdict == "requeue":
            requeue(task)
        elif self.outcome is not None:
            self.outcome(task)
        elif error := self.errors[0][1] if self.errors else self._decode_error:
            task.fail(type(error).__name__, message_of(error))
        elif verdict == "reject":
            task.fail("Rejected", "the consumer rejected the message")
        else:
            task.complete()


Callback = Callable[[Message], object]


def requeue(task: HeldTask) -> None:
    task.release("the consumer requeued it")
