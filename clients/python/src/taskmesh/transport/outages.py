"""Lets the calls of a workflow wait out an outage, so that it never compensates for one."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from ..errors import TaskmeshError, is_temporary
from .delivery import current_delivery
from .writer import current_writer, is_redis_full, is_reserve_exhausted

T = TypeVar("T")

RETRY_SECONDS = 0.2


def waits_out_outages() -> bool:
    writer = current_writer.get(None)
    return writer is not None and writer.is_workflow and not writer.has_finished


async def until_available(call: Callable[[], Awaitable[T]], is_idempotent: bool = True) -> T:
    """Repeats a workflow's call for as long as its attempt lives. Other callers get one try."""
    while True:
        try:
            return await call()
        except TaskmeshError as error:
            writer = current_writer.get(None)
            if not (writer and waits_out_outages() and _is_outage(error)) or writer.is_stopped():
                raise
            if error.code == "outcome_unknown" and not is_idempotent:
                raise
            if delivery := current_delivery.get():
                delivery.is_resend = True
            await asyncio.sleep(max(RETRY_SECONDS, error.retry_after or 0))


def _is_outage(error: TaskmeshError) -> bool:
    """`until_admitted` handles a full Redis."""
    is_full = is_reserve_exhausted(error) or is_redis_full(error)
    return is_temporary(error) and error.code != "not_upgraded" and not is_full
