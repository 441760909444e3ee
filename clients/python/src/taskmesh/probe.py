"""Finds out whether a failed run's calls depended on a step's error.

A call that followed the error in another branch may be a fallback or an unrelated sibling. A probe
calls the handler again without effects, and withholds the error. If the handler still makes all
its calls, nothing depended on the error, and the next attempt can run the step again.
"""

from __future__ import annotations

import asyncio
import copy
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from .current_task import CurrentTask, running
from .step_failures import Failure

#: Further errors count as handled, unless a single probe clears them all.
MAX_SINGLE_PROBES = 20


def probe(current: CurrentTask, handler: Callable[[], Any]) -> None:
    for task in _probes(current):
        with suppress(Exception, asyncio.CancelledError), running(task), task._mesh.run:
            handler()


async def aprobe(current: CurrentTask, handler: Callable[[], Any]) -> None:
    async def call(task: CurrentTask) -> None:
        task._mesh.run.own_current_task()
        with suppress(Exception, asyncio.CancelledError), running(task), task._mesh.run:
            await handler()

    for task in _probes(current):
        # A probe ends by cancelling its asyncio task.
        await asyncio.create_task(call(task))


def _probes(current: CurrentTask) -> Iterator[CurrentTask]:
    """Yields the context for each call of the handler, and voids the errors that it clears."""
    steps = current._mesh.steps
    doubtful = steps.failures.doubtful
    groups = [doubtful] + [[one] for one in doubtful[:MAX_SINGLE_PROBES] if len(doubtful) > 1]
    cleared: list[Failure] = []
    for group in groups:
        if len(cleared) == len(doubtful) or current._mesh.run.is_stopped():
            break
        task = copy.copy(current)
        task.lines = deque(maxlen=0)
        task._link = current._mesh.for_probe()
        task._link.steps.start_probe(steps, group)
        try:
            yield task
        finally:
            task._link.run.close()
        if task._link.steps.has_repeated_all_calls:
            cleared += group
    steps.void(cleared)
