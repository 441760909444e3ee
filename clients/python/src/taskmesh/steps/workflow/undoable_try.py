"""One try of a step that has an undo. Its outcome reaches the mesh even if its attempt has ended."""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, TypeVar

from ...errors import NonRetryableError, SoftTimeoutError, TaskmeshError, is_temporary
from ...gen.steps_pb2 import SendEventRequest
from ...values import annotation_of
from ..mode import Mode
from ..replay.branches import branch_scope, spawn_scope
from ..replay.sequencer import Replay
from ..run import RETRY_SECONDS, UNDOABLE_GRACE_SECONDS, Run, current_branch, step_scope
from ..step_function import awaited
from ..step_values import step_json
from .undo_record import LATE_PREFIX

T = TypeVar("T")

logger = logging.getLogger("taskmesh")


class UndoableTry:
    """:param announce: appends the try's marker, and returns its ID"""

    def __init__(
        self, run: Run, replay: Replay, function: Callable[[], Any], announce: Callable[[], str]
    ) -> None:
        self._run, self._replay, self._function = run, replay, function
        self._announce, self._id, self._caller = announce, "", current_branch()
        #: Returns the value of the late event. It is None while the outcome is unknown.
        self._outcome: Callable[[], object] | None = dict

    async def run(self, execute: Callable[[Callable[[], Any]], Awaitable[T]], mode: Mode) -> T:
        """Postpones a cancellation, unless the handler itself has given up on the step.

        :param execute: calls the function that it is given, and commits the outcome
        """
        run = self._run

        async def work() -> T:
            with run.lock:
                self._id = self._announce()
            try:
                return await execute(self._call if mode is Mode.BLOCKING else self._acall)
            except BaseException as error:
                if not isinstance(error, GeneratorExit):
                    await mode.call(run.connection.background, self._send(self._late_event()))
                raise

        with run.protecting(), branch_scope(None), spawn_scope(None):
            if mode is Mode.BLOCKING:
                return await work()
            task = asyncio.create_task(work())
            try:
                await asyncio.wait([task])
                return task.result()
            except asyncio.CancelledError:
                has_ended = run.is_stopped() or run.is_superseded or run.ended.is_set()
                if has_ended or self._replay.follows_error:
                    deadline = time.monotonic() + UNDOABLE_GRACE_SECONDS
                    while not task.done() and (remaining := deadline - time.monotonic()) > 0:
                        with suppress(asyncio.CancelledError):
                            await asyncio.wait([task], timeout=remaining)
                raise
            finally:
                if task.cancel():
                    await asyncio.wait([task])

    def _call(self) -> Any:
        with self._calling():
            return self._on_result(self._function())

    async def _acall(self) -> Any:
        with self._calling():
            return self._on_result(await awaited(self._function()))

    def _on_result(self, result: Any) -> Any:
        annotation = annotation_of(self._function, "return")
        self._outcome = lambda: {"result": step_json("", result, annotation)}
        return result

    @contextmanager
    def _calling(self) -> Iterator[None]:
        self._run.check()
        if scope := step_scope.get():
            scope.is_undoable, scope.branch = True, self._caller
        self._outcome = None
        try:
            yield
        except Exception as error:
            outcome = (
                {} if isinstance(error, NonRetryableError) else {"error": type(error).__name__}
            )
            self._outcome = None if isinstance(error, SoftTimeoutError) else outcome.copy
            raise

    def _late_event(self) -> str | None:
        with suppress(Exception):
            return json.dumps(self._outcome()) if self._outcome else None
        return None

    async def _send(self, value: str | None) -> None:
        task_id, deadline = self._run.assigned.task_id, time.monotonic() + UNDOABLE_GRACE_SECONDS
        while value is not None:
            try:
                request = SendEventRequest(id=task_id, name=LATE_PREFIX + self._id, value=value)
                await self._run.connection.send_event(request)
                return
            except TaskmeshError as error:
                if not is_temporary(error) or time.monotonic() >= deadline:
                    if "result" in json.loads(value):
                        logger.warning("task %s lost the result of a step: %s", task_id, error)
                    return
            await asyncio.sleep(RETRY_SECONDS)
