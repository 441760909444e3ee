"""Submits a child and returns its result, on a mesh or in a local mode."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from ..errors import ChildFailedError, NonRetryableError, TaskFailedError
from ..steps.current_task import current_task, parent_link
from ..steps.mode import Mode, block_on
from ..steps.step_options import Step
from ..steps.workflow.invocations import has_lost_result
from ..steps.workflow.local_steps import current_invoke, invoked_from
from ..steps.workflow.names import child_step
from ..steps.workflow.skips import Placeholder
from ..steps.workflow.workflow_family import WorkflowFamily
from ..transport.connection import Connection
from .handle import Handle
from .options import Options


def invoke(
    connection: Connection, type: str, options: Options, submit: Callable[[], Handle[Any]]
) -> Any:
    with _invoking(type, options) as step:
        if family := _family(connection, options):
            child = submit()
            return (
                child
                if isinstance(child, Placeholder)
                else block_on(family.result(step, child.id, Mode.BLOCKING))
            )
        with _locally(step):
            child = submit()
            return _with_local_undo(step, child.id, child.result())


async def ainvoke(
    connection: Connection,
    type: str,
    options: Options,
    submit: Callable[[], Awaitable[Handle[Any]]],
) -> Any:
    with _invoking(type, options) as step:
        if family := _family(connection, options):
            child = await submit()
            return (
                child
                if isinstance(child, Placeholder)
                else await family.result(step, child.id, Mode.ASYNC)
            )
        with _locally(step):
            child = await submit()
            return _with_local_undo(step, child.id, await child.aresult())


def _family(connection: Connection, options: Options) -> WorkflowFamily | None:
    """Returns None in a local mode."""
    if options.get("child") is False:
        raise NonRetryableError("invoke submits a child; remove child=False, or use submit")
    steps = current_task()._local_steps
    if connection.is_local and ((steps and steps.policy) or not current_task().id):
        return None
    link = parent_link(connection)
    if link is None or not isinstance(family := link.family, WorkflowFamily):
        raise NonRetryableError(
            "invoke requires a task that has started as an @app.workflow, and in another thread, "
            "a copy of its context; elsewhere, use submit(...).result()"
        )
    link.run.require_outside_step("invoke a task")
    return family


@contextmanager
def _invoking(type: str, options: Options) -> Iterator[Step]:
    step = Step(type, undo=options.get("undo"))
    for name in ("unique_key", "idempotency_key", "debounce"):
        if step.undo and options.get(name) is not None:
            raise NonRetryableError(
                f"invoke cannot have both undo and {name}, which can select another task; use key"
            )
    from_token, token = invoked_from.set(current_task().id), current_invoke.set(step)
    try:
        yield step
    finally:
        invoked_from.reset(from_token)
        current_invoke.reset(token)


def _with_local_undo(step: Step, id: str, result: Any) -> Any:
    if step.undo and (steps := current_task()._local_steps):
        steps.undos.append((replace(step, name=child_step(step.name, id)), lambda: result))
    return result


@contextmanager
def _locally(step: Step) -> Iterator[None]:
    try:
        yield
    except TaskFailedError as failure:
        child = failure.task
        error = ChildFailedError(child.id, child.type, child.status, child.error)
        if steps := current_task()._local_steps:
            if has_lost_result(error):
                steps.stop_unstored(step, str(error))
            steps.final_errors.append(error)
        raise error from None
