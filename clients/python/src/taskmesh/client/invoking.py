"""Submits a child and returns its result."""

from dataclasses import replace
from typing import Any

from ..errors import ChildFailedError, NonRetryableError, TaskFailedError
from ..steps.child_waits import Invocation
from ..steps.engine import Engine
from ..steps.mode import Mode
from ..steps.step_options import Step
from .handle import Handle
from .options import Submission
from .submitting import Outgoing


def split_step(original: Submission) -> tuple[Submission, Step]:
    """Separates the options that concern the parent's rollback from those of the child."""
    options = original.options.copy()
    step = Step(original.type, undo=options.pop("undo", None), final=options.pop("final", False))
    if options.get("child") is False:
        raise NonRetryableError("invoke submits a child; remove child=False, or use submit")
    for name in ("unique_key", "idempotency_key", "debounce"):
        if callable(step.undo) and options.get(name) is not None:
            raise NonRetryableError(
                f"invoke cannot have both undo and {name}, which can select another task; use key"
            )
    return replace(original, options=options), step


async def invoke(engine: Engine, outgoing: Outgoing, step: Step, mode: Mode) -> Any:
    replay, family = engine.replay, engine.parts.family
    with outgoing:
        assert outgoing.child is not None
        outgoing.child.request.requires_parent_attempt = True
        await family.submit(outgoing.connection, [outgoing.child], None, mode)
        outgoing.reserve_id()
    with engine.run.lock:
        annotation = engine.result_types(step.name)
        invocation = Invocation(replay, family, outgoing.child, step, annotation, mode)
    return await invocation.invoke(outgoing.connection)


def local_result(handle: Handle[Any]) -> Any:
    """For a workflow that a test calls directly, in the eager or capture mode."""
    try:
        return handle.result()
    except TaskFailedError as failure:
        child = failure.task
        raise ChildFailedError(child.id, child.type, child.status, child.error) from None
