"""Submits a child and returns its result, on a mesh or in a local mode."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

from ..errors import ChildFailedError, NonRetryableError, TaskFailedError
from ..steps.current_task import current_task, parent_link
from ..steps.mode import Mode, block_on
from ..steps.workflow.local_steps import invoked_from
from ..steps.workflow.skips import Placeholder
from ..steps.workflow.workflow_family import WorkflowFamily
from ..transport.connection import Connection
from .handle import Handle
from .options import Options


def invoke(
    connection: Connection, type: str, options: Options, submit: Callable[[], Handle[Any]]
) -> Any:
    with _invoking():
        if family := _family(connection, options):
            child = submit()
            return (
                child
                if isinstance(child, Placeholder)
                else block_on(family.result(type, child.id, Mode.BLOCKING))
            )
        with _locally():
            return submit().result()


async def ainvoke(
    connection: Connection,
    type: str,
    options: Options,
    submit: Callable[[], Awaitable[Handle[Any]]],
) -> Any:
    with _invoking():
        if family := _family(connection, options):
            child = await submit()
            return (
                child
                if isinstance(child, Placeholder)
                else await family.result(type, child.id, Mode.ASYNC)
            )
        with _locally():
            return await (await submit()).aresult()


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
def _invoking() -> Iterator[None]:
    token = invoked_from.set(current_task().id)
    try:
        yield
    finally:
        invoked_from.reset(token)


@contextmanager
def _locally() -> Iterator[None]:
    try:
        yield
    except TaskFailedError as failure:
        child = failure.task
        error = ChildFailedError(child.id, child.type, child.status, child.error)
        if steps := current_task()._local_steps:
            steps.final_errors.append(error)
        raise error from None
