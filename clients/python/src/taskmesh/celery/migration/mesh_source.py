"""Reads the messages of a mesh for a migration, including those that it holds until their ETA.

A task is parked while its message is copied, so it is never runnable on both sides. If the
migration is killed, the next one finds the parked task.

A task that has been delivered before is received as a worker would receive it. Only its running
attempt can tell whether a lost worker had acknowledged it, which makes it a dead letter instead.
"""

from collections import Counter
from collections.abc import Generator, Iterator
from concurrent.futures import Future
from functools import partial
from typing import Any

from ...errors import require_readable, unless_forbidden
from ...gen import transaction_pb2 as pb
from ...gen.query_pb2 import FoundTask
from ...gen.task_pb2 import (
    TASK_STATE_DELAYED,
    TASK_STATE_PARKED,
    TASK_STATE_PENDING,
    TASK_STATE_RUNNING,
    Task,
)
from ...transport.green_threads import wait_for
from .. import backlog
from ..channel import Channel
from ..large_messages import stored_message
from ..unprefixed import convert
from .source import Offer, Source

WAITING = [TASK_STATE_PARKED, TASK_STATE_DELAYED, TASK_STATE_PENDING]
HELD_BACK = "returned by a worker, in a queue that is paused or limited: lift that"
UNREADABLE = "incomplete, or not Celery messages: wait for their publisher, or cancel them"


class MeshSource(Source):
    _channel: Channel

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._broker, self._app = self._channel.broker, self._channel.broker.app
        #: The IDs of tasks that were received, or that stay. They are not offered again.
        self._seen: set[str] = set()
        #: Why a task cannot move, by ID.
        self._obstacles: dict[str, str] = {}
        #: The queues whose parked tasks, which an earlier migration has left, have been offered.
        self._resumed: set[str] = set()
        self._removal: Future[Any] | None = None
        #: The received messages that stay. They are requeued at the end.
        self._held: list[Any] = []

    def open(self, queue: Any) -> int:
        convert(self._broker, queue.name)
        name = self._broker.name_of(queue.name)
        return sum(backlog.count(self._app.store, name, state) for state in WAITING)

    def offers(self, queue: str) -> Generator[Offer]:
        states = [TASK_STATE_PENDING, TASK_STATE_DELAYED]
        if self._removes and queue not in self._resumed:
            self._resumed.add(queue)
            states.insert(0, TASK_STATE_PARKED)
        is_delivering = True
        for found in self._tasks_of(queue, states):
            id = found.task.id
            if found.task.history and found.state == TASK_STATE_PENDING:
                while is_delivering and id not in self._seen:
                    is_delivering = yield from self._offer_next_delivery(queue)
                if id not in self._seen:
                    self._obstacles[id] = HELD_BACK
            elif id in self._seen or (message := self._message_of(found.task)) is None:
                continue
            elif not self._wants(message):
                self._seen.add(id)
            elif not self._removes or self._park(found):
                yield Offer(message, partial(self._settle, found))

    def close(self) -> None:
        for message in self._held:
            message.requeue()
        self._channel.receiver.flush()
        self._await_removal()

    def remainder(self, queue: str) -> list[str]:
        def kind_of(found: FoundTask) -> str:
            if found.state == TASK_STATE_RUNNING:
                return "reserved or running: stop the mesh's workers"
            return self._obstacles.get(found.task.id, "waiting")

        # A worker can take or return a task between two reads.
        tasks = self._tasks_of(queue, [TASK_STATE_RUNNING, *WAITING, TASK_STATE_RUNNING])
        counts = Counter({found.task.id: kind_of(found) for found in tasks}.values())
        return [f"{count} {kind}" for kind, count in counts.items()]

    def queues(self) -> set[str]:
        with unless_forbidden():
            return set(filter(self._may_use, self._broker.exchanges.bound_queues()))
        return set()

    def _may_use(self, queue: str) -> bool:
        with unless_forbidden():
            self._channel.count_pending(queue)
            return True
        return False

    def _offer_next_delivery(self, queue: str) -> Generator[Offer, None, bool]:
        """Returns whether the mesh has delivered a message."""
        if (message := self._channel.basic_get(queue)) is None:
            return False

        def settle(is_copied: bool) -> None:
            if is_copied and self._removes:
                message.ack()
            else:
                self._held.append(message)

        is_new = message.task.id not in self._seen
        self._seen.add(message.task.id)
        if is_new and self._wants(message):
            yield Offer(message, settle)
        else:
            settle(False)
        return True

    def _await_removal(self) -> None:
        removal, self._removal = self._removal, None
        if removal is not None:
            wait_for(removal)

    def _tasks_of(self, queue: str, states: list[Any]) -> Iterator[FoundTask]:
        for state in states:
            tasks = backlog.listed_tasks(self._app.store, self._broker.name_of(queue), state)
            yield from (one for one in tasks if backlog.is_message(one.task))

    def _message_of(self, task: Task) -> Any:
        """Returns None if the task has no complete message."""
        require_readable(task, f"task {task.id}")
        self._obstacles.pop(task.id, None)
        if (message := stored_message(self._channel, task)) is None:
            self._obstacles[task.id] = UNREADABLE
        return message

    def _park(self, found: FoundTask) -> bool:
        """Returns False if the task has changed, as when a worker has taken it."""
        unchanged = pb.TaskCondition(task=_reference(found), revision=found.revision)
        transaction = _placing(found, pb.Placement(park=pb.Park(held=True)))
        transaction.conditions.append(pb.Condition(task=unchanged))
        is_parked = self._app.store.transact(transaction).applied
        # The previous removal was sent first, so it has finished.
        self._await_removal()
        return is_parked

    def _settle(self, found: FoundTask, is_copied: bool) -> None:
        if is_copied and self._removes:
            changes = [pb.Change(delete=pb.DeleteChange(task=_reference(found)))]
            transaction = pb.Transaction(queue=found.task.queue, changes=changes)
            self._removal = self._app.store.start(transaction)
            return
        self._seen.add(found.task.id)
        if self._removes:
            due_ms = found.task.run_at_ms if found.state == TASK_STATE_DELAYED else 0
            place = pb.Placement(run_at_ms=due_ms) if due_ms else pb.Placement(front=True)
            self._app.store.transact(_placing(found, place))


def _reference(found: FoundTask) -> pb.TaskRef:
    return pb.TaskRef(id=found.task.id)


def _placing(found: FoundTask, placement: pb.Placement) -> pb.Transaction:
    edit = pb.EditChange(task=_reference(found), placement=placement)
    return pb.Transaction(queue=found.task.queue, changes=[pb.Change(edit=edit)])
