"""Extends the control commands that assume that workers hold the tasks with an ETA."""

import functools
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any

from celery.worker.control import Panel
from celery.worker.request import Request
from kombu.utils.functional import maybe_list
from kombu.utils.json import dumps, loads

from ..client.store import Store
from ..errors import RefusedError
from ..gen.query_pb2 import Query
from ..gen.task_pb2 import TASK_STATE_DELAYED, Task
from ..gen.task_selection_pb2 import TaskFilter
from ..gen.task_service_pb2 import ListTasksRequest
from ..gen.transaction_pb2 import Change, TaskRef, Transaction
from .backlog import is_message, listed_tasks
from .channel import Channel
from .exchanges import MAX_NOTICE_BYTES
from .large_messages import stored_message
from .names import DELAYED, LABEL
from .ownership import claim_for_worker

PAGE_SIZE = 100
#: Names the worker that reports a queue's delayed tasks, so that each appears in one reply.
REPORTER, REPORTER_SECONDS = "kombu:reporter", 5.0
#: The priority of a task in Celery's timer.
ETA_PRIORITY = 6

Extension = Callable[..., Any]


def install() -> None:
    for names, extension in (
        (["revoke"], _revoke),
        (["terminate"], _terminate),
        (["revoke_by_stamped_headers"], _revoke_by_stamps),
        (["scheduled", "dump_schedule"], _scheduled),
        (["query_task"], _query_task),
        (["add_consumer"], _add_consumer),
    ):
        Panel.data.update({name: _extended(Panel.data[name], extension) for name in names})


def _extended(original: Callable[..., Any], extension: Extension) -> Callable[..., Any]:
    @functools.wraps(original)
    def command(state: Any, *args: Any, **kwargs: Any) -> Any:
        run = functools.partial(original, state, *args, **kwargs)
        channel = getattr(state.consumer.task_consumer, "channel", None)
        if isinstance(channel, Channel):
            return extension(run, channel, state, *args, **kwargs)
        return run()

    return command


def _add_consumer(run: Any, channel: Channel, state: Any, queue: str, *_: Any, **__: Any) -> Any:
    # Celery replies with these errors. Later, they would stop the worker.
    channel.count_pending(queue)
    claim_for_worker(channel.broker, queue, state.app)
    return run()


def _revoke(run: Any, channel: Channel, state: Any, task_id: Any, *_: Any, **__: Any) -> Any:
    """Cancels in the mesh, because the worker that receives the task may not know of this."""
    reply = run()
    for queue in channel.receiver.queues:
        _cancel(channel.store, queue, _links_of(maybe_list(task_id) or []))
    return reply


def _terminate(run: Any, channel: Channel, state: Any, signal: Any, task_id: Any, **_: Any) -> Any:
    return _revoke(run, channel, state, task_id)


def _revoke_by_stamps(
    run: Any, channel: Channel, state: Any, headers: Any, *_: Any, **__: Any
) -> Any:
    reply = run()
    if isinstance(headers, list):
        headers = dict(header.split("=")[:2] for header in headers)
    for header, stamps in headers.items():
        revoked = maybe_list(stamps) or []
        for queue in channel.receiver.queues:
            for tasks in _search(channel, queue, [header, *(revoked if len(revoked) == 1 else ())]):
                found = [one for one in tasks if _has_stamp(one, header, revoked)]
                _cancel(channel.store, queue, [TaskRef(id=one.id) for one in found])
    return reply


def _search(channel: Channel, queue: str, values: list[object]) -> Iterator[list[Task]]:
    """Yields pages of waiting tasks, which include those whose message has all the values."""
    connection = channel.broker.app.connection
    # These characters are the same in JSON. A search for a number would skip the message's headers.
    strings = [one for one in values if isinstance(one, str)]
    text = max(re.findall(r"[A-Za-z][A-Za-z0-9_-]{0,63}", " ".join(strings)), key=len, default="")
    statuses = ["TASK_STATUS_SCHEDULED", "TASK_STATUS_PENDING"]
    waiting = TaskFilter(queues=[queue], statuses=statuses, label=LABEL, text=text)
    request = ListTasksRequest(filter=waiting, limit=PAGE_SIZE, linearizable=True)
    while True:
        page = connection.run(connection.read(lambda node: node.tasks.ListTasks, request))
        # A list omits large data.
        yield _read(channel, queue, [TaskRef(id=task.id) for task in page.tasks])
        if not page.next_cursor:
            return
        request.cursor = page.next_cursor


def _has_stamp(task: Task, header: str, revoked: list[Any]) -> bool:
    with suppress(KeyError, TypeError, ValueError):
        return any(
            one in revoked for one in maybe_list(loads(task.data)["headers"]["stamps"][header])
        )
    return False


def _cancel(store: Store, queue: str, tasks: list[TaskRef]) -> None:
    if tasks:
        store.transact(Transaction(queue=queue, changes=[Change(cancel=one) for one in tasks]))


def _scheduled(run: Any, channel: Channel, state: Any, **_: Any) -> Any:
    entries, size = run(), 0
    for queue in channel.receiver.queues:
        for request in _requests_of(channel, state, queue, _delayed(channel, queue)):
            eta = request.eta and request.eta.isoformat()
            entries.append({"eta": eta, "priority": ETA_PRIORITY, "request": request.info()})
            # The reply is encoded twice.
            if (size := size + len(dumps(entries[-1]))) > MAX_NOTICE_BYTES // 2:
                remedy = f"use taskmesh tasks --queue {queue} --status scheduled"
                raise RefusedError("too_many_items", f"the tasks exceed a reply's size: {remedy}")
    return entries


def _query_task(run: Any, channel: Channel, state: Any, ids: Any, **_: Any) -> Any:
    reply, links = run(), _links_of(maybe_list(ids) or [])
    for queue in channel.receiver.queues:
        for request in _requests_of(channel, state, queue, _read(channel, queue, links)):
            reply[request.id] = "scheduled", request.info()
    return reply


def _links_of(ids: Iterable[str]) -> list[TaskRef]:
    return [TaskRef(link=f"{DELAYED}{id}", states=[TASK_STATE_DELAYED]) for id in ids]


def _read(channel: Channel, queue: str, tasks: list[TaskRef]) -> list[Task]:
    results = channel.store.query(queue, [Query(task=one) for one in tasks])
    return [one.task for result in results for one in result.tasks if is_message(one.task)]


def _delayed(channel: Channel, queue: str) -> Iterator[Task]:
    delayed = listed_tasks(channel.store, queue, TASK_STATE_DELAYED)
    return (one.task for one in delayed if is_message(one.task))


def _requests_of(channel: Channel, state: Any, queue: str, tasks: Iterable[Task]) -> Iterator[Any]:
    """Yields nothing if another worker reports the queue's delayed tasks."""
    for index, task in enumerate(tasks):
        if index == 0 and not _becomes_reporter(channel.store, queue, state.hostname):
            return
        if message := stored_message(channel, task):
            message.accept = state.consumer.task_consumer.accept
            # On Redis, a worker would have discarded a task that it cannot decode or does not know.
            with suppress(Exception):
                yield Request(message, app=state.app, hostname=state.hostname)


def _becomes_reporter(store: Store, queue: str, hostname: str) -> bool:
    if (reporter := store.get(queue, REPORTER)) == hostname:
        store.set(queue, REPORTER, hostname, REPORTER_SECONDS)
        return True
    return reporter is None and store.set_if_unset(queue, {REPORTER: hostname}, REPORTER_SECONDS)
