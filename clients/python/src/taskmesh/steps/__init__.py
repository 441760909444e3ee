"""Durable steps, waits and children."""

from .plain.plain_steps import (
    MAX_REPEATS,
    RENAMED_PREFIX,
    REPEAT_DELAY_SECONDS,
    REPEATED_WAIT_REMEDY,
    THREAD_ERROR_HOLD_SECONDS,
    Outcome,
)
from .step_options import Step
from .step_runner import (
    EXPIRED_PREFIX,
    NAME,
    ORDER_PREFIX,
    SHORT_BACKOFF_MS,
    Draining,
    Steps,
    elapsed_ms,
    stored_value,
)

__all__ = [
    "EXPIRED_PREFIX",
    "MAX_REPEATS",
    "NAME",
    "ORDER_PREFIX",
    "RENAMED_PREFIX",
    "REPEATED_WAIT_REMEDY",
    "REPEAT_DELAY_SECONDS",
    "SHORT_BACKOFF_MS",
    "THREAD_ERROR_HOLD_SECONDS",
    "Draining",
    "Outcome",
    "Step",
    "Steps",
    "elapsed_ms",
    "stored_value",
]
