"""One call of a batch handler, from the data of its tasks to an outcome for each."""

import logging
from collections.abc import Generator, Sequence
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from ..client.app import Task
from ..client.batch import BatchContext, BatchItem, outcomes_of
from ..errors import RetryAfterError, leaves_of, message_of
from ..steps.current_task import ObservedTask, running
from ..steps.mode import Mode, block_on
from ..steps.run import Interrupted
from ..transport.writer import excuses
from .attempt import Outcome, handling, outcome_of_run, result_of, start_run
from .attempt_scope import AttemptScope

logger = logging.getLogger("taskmesh")


class Member:
    """A task's part in the call. It pauses inside its middleware, in a context of its own."""

    def __init__(self, task: Task[..., Any], scope: AttemptScope, current: ObservedTask) -> None:
        start_run(task, scope.assigned, current)
        self.current, self._scope = current, scope
        self.outcome: Outcome = {}
        self._context, self._life = copy_context(), self._live(task)
        #: None if the task has failed before the call.
        self.item = self._context.run(lambda: next(self._life, None))

    def finish(self, outcome: Any) -> None:
        """:param outcome: the task's result, or its exception"""
        with suppress(StopIteration):
            self._context.run(self._life.send, outcome)

    def _live(self, task: Task[..., Any]) -> Generator[BatchItem[Any], Any]:
        current = self.current
        with self._scope.entered():
            outcome, traceback = None, None
            try:
                with handling(task, current):
                    outcome = yield task._batch_item(current)
                    if current._worker_engine.run.suspension is not None:
                        raise Interrupted("the task is suspended")
                    if isinstance(outcome, BaseException):
                        traceback = outcome.__traceback__
                        raise outcome
                    self.outcome = {"result": result_of(task, outcome)}
            except BaseException as error:
                if current._failed_batch_size and current._worker_engine.run.suspension is None:
                    self._scope.fail(type(error).__name__, error)
                    self.outcome = {"batch_failed": current._failed_batch_size}
                else:
                    self.outcome = outcome_of_run(self._scope, current, error)
            finally:
                # Other tasks may fail with the same exception, and each raise adds frames to it.
                if isinstance(outcome, BaseException):
                    outcome.__traceback__ = traceback


class BatchCall:
    def __init__(
        self,
        task: Task[..., Any],
        context: BatchContext,
        attempts: Sequence[tuple[AttemptScope, ObservedTask]],
    ) -> None:
        self._task, self._context, self._attempts = task, context, attempts

    async def run_coroutine(self) -> list[Outcome]:
        try:
            async with self._task.app._coroutine_scope():
                return await self._run(Mode.ASYNC)
        except KeyboardInterrupt, GeneratorExit:
            raise
        except BaseException as error:
            return self._fail_all(error)

    def run_function(self) -> list[Outcome]:
        def run() -> list[Outcome]:
            try:
                with self._task.app._function_scope():
                    return block_on(self._run(Mode.BLOCKING))
            except BaseException as error:
                return self._fail_all(error)

        return self._task.app._function_context().run(run)

    def _fail_all(self, error: BaseException) -> list[Outcome]:
        """A framework's scope has failed, which smaller batches would not change."""
        for scope, current in self._attempts:
            start_run(self._task, scope.assigned, current)
        return [outcome_of_run(scope, current, error) for scope, current in self._attempts]

    async def _run(self, mode: Mode) -> list[Outcome]:
        members = [Member(self._task, *attempt) for attempt in self._attempts]
        if called := [one for one in members if one.item]:
            outcomes = await self._call([one.item for one in called if one.item], mode)
            for member, outcome in zip(called, outcomes, strict=True):
                member.current.saw_cancellation |= self._context.saw_cancellation
                member.finish(outcome)
        return [one.outcome for one in members]

    async def _call(self, items: Sequence[BatchItem[Any]], mode: Mode) -> Sequence[Any]:
        task, context = self._task, self._context
        assert task._batch is not None
        call = partial(task._batch.function, context.items_of(items))
        try:
            with running(context):
                returned = await task._arun(call) if mode is Mode.ASYNC else task._run(call)
            return outcomes_of(returned, len(items))
        except BaseException as error:
            if mode is Mode.ASYNC and isinstance(error, KeyboardInterrupt | GeneratorExit):
                raise
            if len(items) > 1 and self._may_be_one_tasks_fault(error, items):
                log_batch_failure(task.name, len(items), error)
                for item in items:
                    item.task._failed_batch_size = len(items)
            return [error] * len(items)

    def _may_be_one_tasks_fault(
        self, error: BaseException, items: Sequence[BatchItem[Any]]
    ) -> bool:
        is_snoozed = all(item.task._worker_engine.run.suspension is not None for item in items)
        is_delayed = any(isinstance(one, RetryAfterError) for one in leaves_of(error))
        is_aborted = self._context._is_cancelled
        return not (is_snoozed or is_delayed or is_aborted or excuses(self._task.name, error))


def log_batch_failure(type: str, size: int, error: BaseException) -> None:
    """The mesh does not store this error, because it belongs to no task."""
    logger.warning(
        "a batch of %d %s tasks failed, so they run again in smaller batches: %s: %s",
        size,
        type,
        error.__class__.__name__,
        message_of(error),
        exc_info=error,
        extra={"task_type": type},
    )
