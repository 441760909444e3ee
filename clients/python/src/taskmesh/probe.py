"""Determines whether a failed run's calls depended on a step's error.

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
        with suppress(Exception, asyncio.CancelledError), running(task), task._worker_link.run:
            handler()


async def aprobe(current: CurrentTask, handler: Callable[[], Any]) -> None:
    async def call(task: CurrentTask) -> None:
        task._worker_link.run.attach_current_task()
        with suppress(Exception, asyncio.CancelledError), running(task), task._worker_link.run:
            await handler()

    for task in _probes(current):
        # A probe ends by cancelling its asyncio task.
        await asyncio.create_task(call(task))


def _probes(current: CurrentTask) -> Iterator[CurrentTask]:
    """Yields the context for each call of the handler, and voids the errors that it clears."""
    steps = current._worker_link.steps
    ambiguous = steps.failures.ambiguous
    groups = [ambiguous] + [[one] for one in ambiguous[:MAX_SINGLE_PROBES] if len(ambiguous) > 1]
    cleared: list[Failure] = []
    for group in groups:
        if len(cleared) == len(ambiguous) or current._worker_link.run.is_stopped():
            break
        task = copy.copy(current)
        task.lines = deque(maxlen=0)
        task._link = current._worker_link.for_probe()
        task._link.steps.start_probe(steps, group)
        try:
            yield task
        finally:
            task._link.run.close()
        if task._link.steps.has_repeated_all_calls:
            cleared += group
    steps.void(cleared)
