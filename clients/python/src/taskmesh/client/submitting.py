"""Sends submissions to the mesh, through client middleware and the running parent task."""

import asyncio
import json
from collections.abc import Callable, Coroutine, Sequence
from contextlib import ExitStack
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Self, cast

from ..errors import RefusedError, TaskmeshError, invalid
from ..gen.task_pb2 import Task, TypeDefaults
from ..gen.task_service_pb2 import SubmitTaskRequest, SubmitTaskResponse
from ..steps.child_waits import ResultTypes
from ..steps.current_task import parent_engine
from ..steps.family import Child, Family
from ..steps.mode import Mode
from ..transport.connection import Connection
from ..transport.writes import list_needs_redis, needs_redis, new_id
from .handle import Difference, Handle
from .middleware import Chain
from .options import Submission, apply_declarations, child_key, submission_of

#: How many tasks of `submit_many` are in flight together.
GROUP_SIZE = 4_000

SubmissionOutcome = Handle[Any] | TaskmeshError


class Outgoing:
    """Enter it in the caller's context, and run `send` in the background loop."""

    def __init__(
        self,
        connection: Connection,
        chain: Chain[Submission],
        result_types: ResultTypes,
        encode: Callable[[str, Any], str],
        defaults_of: Callable[[str], TypeDefaults | None],
        original: Submission,
    ) -> None:
        self.connection, self._chain, self._result_types = connection, chain, result_types
        self._encode, self._defaults_of = encode, defaults_of
        self._submission = original._copy()
        self._is_atomic = False
        self.child: Child | None = None
        self.family: Family | None = None

    def __enter__(self) -> Self:
        task = self._submission
        with ExitStack() as stack:
            stack.enter_context(self._chain.around(task))
            self._request = submission_of(
                task.type, task.data, task.options, partial(self._encode, task.type)
            )
            if not isinstance(task.options.get("child"), bool | None):
                raise invalid("child", "must be True or False; use key to name a child")
            parent = None if task.options.get("child") is False else parent_engine(self.connection)
            if self._is_atomic and parent is not None:
                raise invalid("child", "must be False in an atomic batch that a handler submits")
            key = child_key(task.options, parent is not None)
            if parent is not None:
                self.family = parent.parts.family
                self.child = self.family.adopt(self._request, key)
            # A child's identity depends only on the options of its call.
            apply_declarations(self._request, self._defaults_of)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error: Any) -> None:  # noqa: PYI036
        self._stack.__exit__(*error)

    def reserve_id(self) -> str:
        """Fixes the task's ID, for a `send` after the block has exited."""
        self._submission.id = self._request.id = self._request.id or new_id()
        return self._request.id

    def join_atomic(self, earlier_ids: Sequence[str]) -> None:
        """Replaces the positions in `after` with the IDs of those tasks. Call it before entering."""
        self._is_atomic = True
        after = self._submission.options.get("after")
        if isinstance(after, str | bytes) or not isinstance(after, Sequence):
            return
        if any(type(one) is int and not 0 <= one < len(earlier_ids) for one in after):
            rule = "must contain handles, task IDs, or positions of earlier tasks, counted from 0"
            raise invalid("after", rule)
        self._submission.options["after"] = [
            earlier_ids[one] if type(one) is int else one for one in after
        ]

    async def send(self) -> Handle[Any]:
        return await self.connection.write(self.send_once, is_child=self.child is not None)

    async def send_once(self) -> Handle[Any]:
        request = self._request
        if self.family is None or self.child is None:
            response = await self.connection.submit(request)
            # A resent submission finds the task that its first try created.
            created = response.created or response.task.id == request.id
        else:
            response = await self.family.send(self.connection, self.child)
            created = response.created
        return self._handle_of(response, created)

    def _handle_of(self, response: SubmitTaskResponse, created: bool) -> Handle[Any]:
        request = self._request
        id = self._submission.id = response.task.id or request.id
        is_existing = not created and response.task.type != ""
        differs = _differences(response.task, request) if is_existing else ()
        return Handle(self.connection, id, created, response.index, self._result_types, differs)


async def dispatch[T](
    connection: Connection,
    tasks: Sequence[Outgoing],
    send: Callable[[], Coroutine[Any, Any, T]],
    mode: Mode,
) -> T:
    """Runs `send` in the background loop. In a handler, it has the same turn in every run."""
    if (engine := parent_engine(connection)) and not engine.run.is_late_submitter():
        children = [task.child for task in tasks if task.child]
        if children or engine.parts_if_used:
            return cast(T, await engine.parts.family.submit(connection, children, send, mode))
    background = connection.background
    return background.run(send()) if mode is Mode.BLOCKING else await background.arun(send())


def _differences(task: Task, request: SubmitTaskRequest) -> tuple[Difference, ...]:
    """A debounced submission has replaced the data, so that does not differ."""
    is_comparable = not task.payload_hidden and not request.HasField("debounce")
    differs: dict[Difference, bool] = {
        "type": task.type != request.type,
        "queue": request.queue not in ("", task.queue),
        "data": is_comparable
        and task.data != request.data
        and json.loads(task.data or "null") != json.loads(request.data or "null"),
    }
    return tuple(field for field, is_different in differs.items() if is_different)


class Group:
    """Submissions that are sent together, and accepted or rejected independently."""

    def __init__(self, tasks: Sequence[Outgoing], connection: Connection) -> None:
        self._tasks, self.connection = tasks, connection
        #: By position. Separate contexts keep one task's middleware from affecting the next.
        self._entered: dict[int, Context] = {}
        self._outcomes: dict[int, SubmissionOutcome] = {}

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            for index, task in enumerate(self._tasks):
                context = copy_context()
                try:
                    context.run(task.__enter__)
                except TaskmeshError as error:
                    self._outcomes[index] = error
                    continue
                self._entered[index] = context
                stack.push(partial(self._exit_one, index))
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error: Any) -> None:  # noqa: PYI036
        self._stack.__exit__(*error)

    @property
    def entered(self) -> list[Outgoing]:
        return [self._tasks[index] for index in self._entered]

    async def send(self) -> list[SubmissionOutcome]:
        list_needs_redis.set(any(needs_redis(task._request) for task in self.entered))
        await asyncio.gather(*map(self._send_one, self._entered))
        return [self._outcomes[index] for index in range(len(self._tasks))]

    async def _send_one(self, index: int) -> None:
        try:
            self._outcomes[index] = await self._tasks[index].send()
        except TaskmeshError as error:
            self._outcomes[index] = error

    def _exit_one(self, index: int, *error: Any) -> None:
        outcome = self._outcomes.get(index)
        if isinstance(outcome, TaskmeshError):
            error = (type(outcome), outcome, outcome.__traceback__)
        elif outcome is not None:
            error = (None, None, None)
        self._entered[index].run(self._tasks[index].__exit__, *error)


class AtomicGroup(Group):
    """Submissions that are all stored, or all rejected with one error."""

    def __enter__(self) -> Self:
        ids: list[str] = []
        with ExitStack() as stack:
            for index, task in enumerate(self._tasks):
                context = copy_context()
                try:
                    task.join_atomic(ids)
                    context.run(task.__enter__)
                except RefusedError as error:
                    raise _item_error(index, error) from error
                self._entered[index] = context
                stack.push(partial(self._exit_one, index))
                ids.append(task.reserve_id())
            self._stack = stack.pop_all()
        return self

    async def send(self) -> list[SubmissionOutcome]:
        requests = [task._request for task in self._tasks]
        if not requests:
            return []
        responses = await self.connection.write(partial(self.connection.submit_atomic, requests))
        # A resent batch finds the tasks that its first try created.
        return [
            task._handle_of(response, response.created or response.task.id == request.id)
            for task, request, response in zip(self._tasks, requests, responses, strict=True)
        ]


def _item_error(position: int, error: RefusedError) -> RefusedError:
    field = f"items.{position}.{error.field}" if error.field else f"items.{position}"
    return RefusedError(error.code, f"item {position} of the atomic batch: {error}", field=field)
