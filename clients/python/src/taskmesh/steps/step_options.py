"""The options of a step, and the validation of durations. An invalid value is not retried."""

import random
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import Any, Literal

from ..errors import NonRetryableError, RetryAfterError, invalid, is_retryable, leaves_of
from ..gen import workflow_pb2 as pb
from ..gen.external_worker_service_pb2 import TaskToRun
from ..task_info import Backoff, backoff_of
from ..times import Duration, milliseconds

MAX_WAIT_MS = 10 * 365 * 86_400_000
MAX_ATTEMPTS = 1_000
DEFAULT_BACKOFF = Backoff(delay=1)
DEFAULT_MAX_BACKOFF_MS = 3_600_000


@dataclass(frozen=True)
class Step:
    """A step's name with options. Pass it to `step` or `astep` in place of the name."""

    name: str
    _: KW_ONLY
    #: Time limit for one call of the function, which then fails with StepTimeoutError.
    timeout: Duration | None = None
    #: Calls of the function. If the last error is not caught, the task is dead.
    #: Default: that of the workflow, or else of the task.
    max_attempts: int | None = None
    #: Delays between those calls. Default: that of the workflow, or else of the task.
    backoff: Backoff | None = None
    #: Receives the step's result if the task finally fails, is cancelled or passes its deadline.
    #: "none" declares that the step needs no undo.
    undo: Callable[[Any], object] | Literal["none"] | None = None
    #: Nothing is undone once this step has started.
    final: bool = False

    def __post_init__(self) -> None:
        if self.undo not in (None, "none") and not callable(self.undo):
            raise NonRetryableError('undo must be a function that takes the result, or "none"')
        if not isinstance(self.final, bool) or (self.final and self.undo is not None):
            raise NonRetryableError("final must be True or False, and a final step has no undo")
        if self.timeout is not None and wait_ms("timeout", self.timeout) == 0:
            raise NonRetryableError(f"timeout must be positive, not {self.timeout!r}")
        count = self.max_attempts
        if count is not None and not (type(count) is int and 1 <= count <= MAX_ATTEMPTS):
            raise NonRetryableError(f"max_attempts must be an integer from 1 to {MAX_ATTEMPTS}")
        if (backoff := self.backoff) is None:
            return
        if not isinstance(backoff, Backoff) or backoff.type not in ("exponential", "fixed"):
            raise NonRetryableError('backoff must be a Backoff of type "exponential" or "fixed"')
        if not (isinstance(backoff.jitter, int | float) and 0 <= backoff.jitter <= 1):
            raise NonRetryableError("backoff.jitter must be from 0 to 1")
        wait_ms("backoff.delay", backoff.delay)
        wait_ms("backoff.max", backoff.max)


def step_of(name: str | Step) -> Step:
    return name if isinstance(name, Step) else Step(name)


def reversal_of(step: Step) -> pb.Reversal:
    if step.undo is None:
        return pb.REVERSAL_FINAL if step.final else pb.REVERSAL_UNSPECIFIED
    return pb.REVERSAL_UNDO if callable(step.undo) else pb.REVERSAL_NONE


def step_defaults(attempts: int | None, backoff: Backoff | None, timeout: Duration | None) -> Step:
    try:
        return Step("", max_attempts=attempts, backoff=backoff, timeout=timeout)
    except NonRetryableError as error:
        field, _, rule = str(error).partition(" ")
        raise invalid(f"step_{field}", rule) from None


@dataclass(frozen=True)
class Policy:
    """A step's own options come first, then the workflow's, then the task's."""

    task: TaskToRun
    defaults: Step
    retry_on: tuple[type[BaseException], ...] | None

    def is_last(self, step: Step, tries: int) -> bool:
        limit = step.max_attempts or self.defaults.max_attempts or self.task.max_attempts
        return tries >= min(limit, MAX_ATTEMPTS)

    def delay_ms(self, step: Step, tries: int, error: Exception) -> int | None:
        """Returns None if the error is final."""
        is_excluded = step.max_attempts is None and not is_retryable(error, self.retry_on)
        if is_excluded or is_definite(error) or self.is_last(step, tries):
            return None
        if delays := [one.seconds for one in leaves_of(error) if isinstance(one, RetryAfterError)]:
            return round(min(1000 * max(0, *delays), MAX_WAIT_MS))
        of_task = backoff_of(self.task.backoff) if self.task.HasField("backoff") else None
        backoff = step.backoff or self.defaults.backoff or of_task or DEFAULT_BACKOFF
        delay_ms = milliseconds(backoff.delay)
        max_ms = milliseconds(backoff.max) or max(delay_ms, DEFAULT_MAX_BACKOFF_MS)
        if backoff.type == "exponential":
            delay_ms <<= tries - 1
        jittered_ms = min(delay_ms, max_ms) * (1 + backoff.jitter * random.random())
        return max(0, min(round(jittered_ms), MAX_WAIT_MS))


def is_definite(error: Exception) -> bool:
    return any(isinstance(one, NonRetryableError) for one in leaves_of(error))


def wait_ms(field: str, duration: Duration) -> int:
    """A negative duration counts as 0: `due - now` becomes negative when the handler replays."""
    try:
        if (ms := milliseconds(duration)) <= MAX_WAIT_MS:
            return max(0, ms)
    except TypeError, ValueError, OverflowError:
        pass
    raise NonRetryableError(
        f"{field} must be seconds or a timedelta of at most 10 years, not {duration!r}"
    )
