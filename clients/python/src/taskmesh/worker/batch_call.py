"""One call of a batch handler, from the data of its tasks to an outcome for each."""

from collections.abc import Generator, Sequence
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from ..client.app import Task
from ..client.batch import BatchContext, BatchItem, outcomes_of
from ..errors import UnusableResult
from ..gen.task_pb2 import TaskError
from ..steps.current_task import ObservedTask, running
from ..steps.mode import Mode, block_on
from ..steps.run import Interrupted
from .attempt import Outcome, handling, outcome_of_run, result_of, start_run
from .attempt_scope import AttemptScope

WITHHELD = "its batch failed, which also had tasks of other tenants or queues: see the worker's log"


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

    def withhold_error(self) -> None:
        """It may quote the task of another tenant or application, so only its name is stored."""
        if failure := self.outcome.get("failure"):
            failure.error.CopyFrom(TaskError(name=failure.error.name, message=WITHHELD))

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
        """A framework's scope has failed."""
        for scope, current in self._attempts:
            start_run(self._task, scope.assigned, current)
        return [outcome_of_run(scope, current, error) for scope, current in self._attempts]

    async def _run(self, mode: Mode) -> list[Outcome]:
        members = [Member(self._task, *attempt) for attempt in self._attempts]
        if called := [one for one in members if one.item]:
            outcome = await self._call([one.item for one in called if one.item], mode)
            is_shared = isinstance(outcome, BaseException)
            owners = {(one.current.queue, one.current.concurrency_key) for one in called}
            for at, member in enumerate(called):
                member.current.saw_cancellation |= self._context.saw_cancellation
                member.finish(outcome if isinstance(outcome, BaseException) else outcome[at])
                if is_shared and len(owners) > 1 and not isinstance(outcome, UnusableResult):
                    member.withhold_error()
        return [one.outcome for one in members]

    async def _call(
        self, items: Sequence[BatchItem[Any]], mode: Mode
    ) -> Sequence[Any] | BaseException:
        """Returns an outcome for each item, or the error that has failed them all."""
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
            return error
