"""One try of a step that has an undo. Its outcome reaches the mesh even if its attempt has ended."""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, TypeVar

from ...errors import SoftTimeoutError, TaskmeshError, is_temporary
from ...gen.steps_pb2 import SendEventRequest
from ..replay.branches import branch_scope, spawn_scope
from ..run import RETRY_SECONDS, UNDOABLE_GRACE_SECONDS, Run, current_branch, step_scope
from ..step_function import awaited
from ..step_values import step_json
from .undo_record import LATE_PREFIX

T = TypeVar("T")

logger = logging.getLogger("taskmesh")


class UndoableTry:
    """:param announce: appends the try's marker, and returns its ID"""

    def __init__(
        self, run: Run, function: Callable[[], Any], annotation: Any, announce: Callable[[], str]
    ) -> None:
        self._run, self._function, self._annotation = run, function, annotation
        self._announce, self._id, self._caller = announce, "", current_branch()
        #: Empty if the function has not started or has failed, and None while that is unknown.
        self._results: list[Any] | None = []

    async def run_blocking(self, execute: Callable[[Callable[[], Any]], Awaitable[T]]) -> T:
        """:param execute: calls the function that it is given, and commits the outcome"""
        with self._run.protecting():
            self._id = self._announce()
            try:
                return await execute(self._call)
            except BaseException:
                self._run.connection.background.run(self._send(self._late_event()))
                raise

    async def arun(
        self,
        execute: Callable[[Callable[[], Any]], Awaitable[T]],
        follows_error: Callable[[], bool],
    ) -> T:
        """Postpones a cancellation, unless the handler itself has given up on the step."""
        run = self._run

        async def work() -> T:
            self._id = self._announce()
            try:
                return await execute(self._acall)
            except (Exception, asyncio.CancelledError):
                await run.connection.background.arun(self._send(self._late_event()))
                raise

        with run.working(), run.protecting(), branch_scope(None), spawn_scope(None):
            task = asyncio.create_task(work())
            try:
                await asyncio.wait([task])
                return task.result()
            except asyncio.CancelledError:
                if run.is_stopped() or run.is_superseded or run.ended.is_set() or follows_error():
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
            self._results = [result := self._function()]
        return result

    async def _acall(self) -> Any:
        with self._calling():
            self._results = [result := await awaited(self._function())]
        return result

    @contextmanager
    def _calling(self) -> Iterator[None]:
        self._run.check()
        if scope := step_scope.get():
            scope.is_undoable, scope.branch = True, self._caller
        self._results = None
        try:
            yield
        except Exception as error:
            self._results = None if isinstance(error, SoftTimeoutError) else []
            raise

    def _late_event(self) -> str | None:
        if not self._results:
            return None if self._results is None else "{}"
        with suppress(Exception):
            return json.dumps({"result": step_json("", self._results[0], self._annotation)})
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
                    if self._results:
                        logger.warning("task %s lost the result of a step: %s", task_id, error)
                    return
            await asyncio.sleep(RETRY_SECONDS)
