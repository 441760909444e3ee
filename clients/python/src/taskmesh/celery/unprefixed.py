"""Moves an application's messages from the queue without its `global_keyprefix` to its own.

Release 0.3 ignored that option, so its messages have no owner. Releases 0.4 to 0.6.0 also used that
queue if their token lacked the prefixed one, with a label that names the prefix.
"""

import hashlib
import time
from collections.abc import Iterator
from concurrent.futures import Future
from functools import partial

from kombu.utils.json import loads

from ..errors import UnavailableError, unless_forbidden
from ..gen import task_pb2
from ..gen import transaction_pb2 as pb
from ..gen.query_pb2 import FoundTask, Query, TaskRange
from ..transport.green_threads import wait_for
from ..transport.writes import new_id
from ..worker.consumer import Consumer, HeldTask
from . import ownership
from .backlog import LABELS, PAGE_SIZE, is_message, listed_tasks
from .broker import Broker
from .consumer_app import consumer_app_of
from .large_messages import PARTS, PARTS_LABEL, download, upload
from .names import LABEL, UNPREFIXED, mesh_name
from .submissions import UNNAMED, link_to, submission_of, type_of
from .worker_state import celery_worker

WAITING = (task_pb2.TASK_STATE_PARKED, task_pb2.TASK_STATE_DELAYED, task_pb2.TASK_STATE_PENDING)
#: Running tasks come first, because their workers may return them during the scan.
UNFINISHED = (task_pb2.TASK_STATE_RUNNING, *WAITING)
FINISHED = (task_pb2.TASK_STATE_COMPLETED, task_pb2.TASK_STATE_DEAD, task_pb2.TASK_STATE_CANCELLED)
DEFAULT_LIST = ""
RESUME_SECONDS = 30.0
#: How long it waits for the tasks that only a consumer can check. The next pass gets the rest.
DELIVERY_SECONDS, POLL_SECONDS = 2.0, 0.02
#: Saves the other workers the scan of another application's backlog.
SCANNED, SCANNED_SECONDS = "kombu:unprefixed:scanned", 86_400.0


class Conversions:
    """Converts each queue of a consumer, and again for as long as more messages can appear."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._added: set[str] = set()
        self._unfinished: set[str] = set()
        #: Whether the consumer's event loop must call `resume`.
        self.is_due = False

    def add(self, queue: str) -> None:
        if queue not in self._added and not convert(self._broker, queue):
            if not self._unfinished:
                self._schedule()
            self._unfinished.add(queue)
        self._added.add(queue)

    def resume(self, is_connected: bool) -> None:
        """:param is_connected: if not, a call would block the event loop"""
        self.is_due = False
        if is_connected:
            self._unfinished = {one for one in self._unfinished if not convert(self._broker, one)}
        if self._unfinished:
            self._schedule()

    def _schedule(self) -> None:
        def wake() -> None:
            self.is_due = True
            self._broker.wakeup.wake()

        loop = self._broker.app.connection.background.loop
        loop.call_soon_threadsafe(partial(loop.call_later, RESUME_SECONDS, wake))


def convert(broker: Broker, queue: str) -> bool:
    """Returns False if more messages can appear: by a retry, or once a held one is returned."""
    try:
        with unless_forbidden():
            return not broker.key_prefix or _Conversion(broker, queue).run()
    except UnavailableError:
        return False
    return True


class _Conversion:
    def __init__(self, broker: Broker, queue: str) -> None:
        self._app, self._store = broker.app, broker.app.store
        self._source, self._target = mesh_name(queue), broker.name_of(queue)
        self._label = f"celery-{hashlib.sha256(broker.key_prefix.encode()).hexdigest()[:16]}"
        worker = celery_worker.controller
        self._types = worker and {UNNAMED, *map(type_of, worker.app.tasks)}
        #: Transactions in flight. They apply in order, and share calls.
        self._moves: list[Future[pb.TransactionResult]] = []

    def run(self) -> bool:
        store, source = self._store, self._source
        counts = [Query(range=TaskRange(state=state)) for state in (*UNFINISHED, *FINISHED)]
        if not any(one.count for one in store.query(source, counts)):
            return True
        if store.get(self._target, SCANNED):
            return True
        if consumer_app_of(self._app).queues.get(source).paused:
            return False
        takes_ownerless = not self._has_owner()
        has_own = has_foreign = False
        redelivered: set[str] = set()
        for list_name in (DEFAULT_LIST, LABEL):
            for found in self._unfinished(list_name):
                if not self._is_own(found.task, takes_ownerless and list_name == DEFAULT_LIST):
                    has_foreign = True
                    continue
                has_own = True
                if found.state in WAITING and not found.task.history:
                    self._move(found)
                elif found.state == task_pb2.TASK_STATE_PENDING:
                    redelivered.add(found.task.id)
        self._await_moves()
        if redelivered:
            self._move_redelivered(redelivered, LABEL if takes_ownerless else self._label)
        if has_foreign and not has_own:
            store.set(self._target, SCANNED, "1", SCANNED_SECONDS)
            return True
        return False

    def _unfinished(self, list_name: str | None = None) -> Iterator[FoundTask]:
        for state in UNFINISHED:
            yield from listed_tasks(self._store, self._source, state, list_name)

    def _has_owner(self) -> bool:
        """Whether an application without a prefix uses the queue. It keeps the ownerless messages."""
        if ownership.is_claimed(self._store, self._source):
            return True
        newest = [
            Query(range=TaskRange(state=state, list=name, start=-1, end=-1, limit=1))
            for state in FINISHED
            for name in (DEFAULT_LIST, LABEL)
        ]
        finished = [one for page in self._store.query(self._source, newest) for one in page.tasks]
        return any(map(_is_marked, finished)) or any(map(_is_marked, self._unfinished()))

    def _is_own(self, task: task_pb2.Task, takes_ownerless: bool) -> bool:
        if self._label in task.requires:
            return set(task.requires).issubset([*LABELS, self._label])
        is_known = not self._types or task.type in self._types
        return takes_ownerless and is_known and is_message(task)

    def _move_redelivered(self, ids: set[str], only_label: str) -> None:
        """A lost worker may have acknowledged such a task, and a copy would run it twice. Only a
        consumer can tell. It makes those dead letters, and delivers the others."""
        held: list[HeldTask] = []
        labels, app = [*LABELS, self._label], consumer_app_of(self._app)
        consumer = Consumer(
            app, [self._source], held.append, lambda _: None, labels=labels, only_label=only_label
        )
        deadline = time.monotonic() + DELIVERY_SECONDS
        while ids - {task.id for task in held} and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
        consumer.stop()
        for task in held:
            task.release("it moves to the queue with its global_keyprefix")
        consumer.flush()
        queries = [Query(task=pb.TaskRef(id=task.id)) for task in held if task.id in ids]
        for result in self._store.query(self._source, queries):
            for found in result.tasks:
                if found.state == task_pb2.TASK_STATE_PENDING:
                    self._move(found)
        self._await_moves()

    def _move(self, found: FoundTask) -> None:
        """Replaces the task with a copy in one transaction, unless it has changed."""
        old = found.task
        if old.unopened:
            return
        submission = submission_of(self._target, found.external_id or old.id)
        new = submission.submit.request
        new.id, new.type, new.data, new.priority = new_id(), old.type, old.data, old.priority
        new.metadata.update(old.metadata)
        changes = [submission]
        if found.state != task_pb2.TASK_STATE_PENDING:
            delay_ms = old.run_at_ms - self._app.connection.log_clock().now_ms()
            if delay_ms > 0:
                new.run_at_ms = old.run_at_ms
                changes.append(link_to(submission, delay_ms))
        if PARTS_LABEL in old.requires and (parts := loads(old.data).get(PARTS)):
            if (text := download(self._store, old, parts)) is not None:
                new.data = text
                changes[0] = upload(self._store, submission, loads(text))
            elif found.state == task_pb2.TASK_STATE_DELAYED:
                return  # Its publisher is still uploading it.
        original = pb.TaskRef(queue=self._source, id=old.id)
        is_unchanged = pb.Condition(task=pb.TaskCondition(task=original, revision=found.revision))
        changes.append(_deletion(original))
        replace = pb.Change(
            branch=pb.Branch(conditions=[is_unchanged], changes=changes, exits=True)
        )
        # Otherwise the copy that an upload has stored must go.
        discard = _deletion(pb.TaskRef(id=new.id))
        move = pb.Transaction(queue=self._target, changes=[replace, discard])
        self._moves.append(self._store.start(move))
        if len(self._moves) >= PAGE_SIZE:
            self._await_moves()

    def _await_moves(self) -> None:
        while self._moves:
            wait_for(self._moves.pop())


def _is_marked(found: FoundTask) -> bool:
    return f'"{UNPREFIXED}":' in found.task.data


def _deletion(task: pb.TaskRef) -> pb.Change:
    return pb.Change(delete=pb.DeleteChange(task=task))
