"""Connects a task's context to the mesh, under the rules with which the task started."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from ..errors import TaskmeshError
from .family import Family, ResultTypes
from .inference.heuristics import Heuristics
from .mode import Mode, block_on
from .plain.plain_family import PlainFamily
from .plain.plain_steps import PlainSteps
from .relatives import Relatives
from .run import Run
from .run_writer import RunWriter
from .step_log import RERUN_PREFIX, StepLog
from .step_options import Step
from .workflow.event_slots import TASK_CLASSES
from .workflow.policy import Policy
from .workflow.start_order import StartOrder
from .workflow.workflow_family import WorkflowFamily
from .workflow.workflow_steps import WORKFLOW_MARKER, WorkflowSteps


class Link:
    """Its parts are created on first use.

    :param step_defaults: None unless the handler is declared as a workflow
    """

    def __init__(
        self,
        run: Run,
        result_types: ResultTypes,
        step_defaults: Step | None = None,
        retry_on: tuple[type[BaseException], ...] | None = None,
        resets_attempts: bool = False,
    ) -> None:
        self._resets_attempts = resets_attempts
        self.run, self.writer = run, RunWriter(run)
        self._result_types, self._defaults, self._retry_on = result_types, step_defaults, retry_on
        self._select_rules(is_workflow=step_defaults is not None)
        self._knows_rules = not run.assigned.resumed
        self._log: StepLog | None = None
        self.steps_if_used: PlainSteps | WorkflowSteps | None = None
        self._family: Family[Any] | None = None

    async def load(self, mode: Mode) -> None:
        """Reads the rules of a resumed task. Call it before any application code."""
        if not self._knows_rules:
            await mode.call(self.run, self._read_rules())

    def call(self, handler: Callable[[], Any]) -> Any:
        if (workflow := self.workflow) is None:
            return handler()
        block_on(self._before_handler(workflow, Mode.BLOCKING))
        call = partial(workflow.rollback.run, handler) if workflow.rollback else handler
        return workflow.on_return(workflow.scopes.call(call))

    async def acall(self, handler: Callable[[], Awaitable[Any]]) -> Any:
        if (workflow := self.workflow) is None:
            return await handler()
        await self._before_handler(workflow, Mode.ASYNC)
        call = partial(workflow.rollback.arun, handler) if workflow.rollback else handler
        return workflow.on_return(await workflow.scopes.acall(call))

    async def _before_handler(self, workflow: WorkflowSteps, mode: Mode) -> None:
        if workflow.rollback is None:
            for cause in workflow.undo_record.unstored.values():
                workflow.stop_unstored(cause)
        elif isinstance(family := self.family, WorkflowFamily):
            workflow.rollback.undos.problems += await family.stop_invoked(mode)

    @property
    def resets_attempts(self) -> bool:
        """Whether this run counts as attempt 1."""
        steps = self.steps_if_used
        return self._resets_attempts and steps is not None and steps.log.has_progressed

    @property
    def workflow(self) -> WorkflowSteps | None:
        steps = self.steps if self._is_workflow else None
        return steps if isinstance(steps, WorkflowSteps) else None

    @property
    def steps(self) -> PlainSteps | WorkflowSteps:
        run = self.run
        with run.lock:
            if self.steps_if_used is None:
                log = self._log or StepLog(run)
                if self._is_workflow:
                    policy = Policy(run.assigned, self._defaults, self._retry_on)
                    self.steps_if_used = WorkflowSteps(run, log, policy, Heuristics)
                else:
                    self.steps_if_used = PlainSteps(run, log)
            return self.steps_if_used

    @property
    def family(self) -> Family[Any]:
        with self.run.lock:
            if self._family is None:
                if isinstance(steps := self.steps, WorkflowSteps):
                    self._family = WorkflowFamily(self.run, steps, self._result_types)
                else:
                    self._family = PlainFamily(self.run, steps, self._result_types)
            return self._family

    def _select_rules(self, is_workflow: bool) -> None:
        self._is_workflow = self.writer.is_workflow = is_workflow
        self.run.branches.start_gate = StartOrder() if is_workflow else None
        self.run.branches.task_classes = TASK_CLASSES if is_workflow else {}

    async def _read_rules(self) -> None:
        log = self._log = StepLog(self.run)
        try:
            await log.load()
        except TaskmeshError:
            # A plain handler may have no steps. Otherwise its first one reports the error.
            if self._is_workflow:
                raise
        has_records = any(not one.step.name.startswith(RERUN_PREFIX) for one in log.records())
        is_new_workflow = self._is_workflow and not has_records
        if is_new_workflow:
            is_new_workflow = not (await Relatives(self.run).page(limit=1)).children.total
        self._select_rules(is_new_workflow or log.has(WORKFLOW_MARKER))
        self._knows_rules = True
