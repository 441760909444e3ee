"""Fails the attempts that run for too long. Used only in the background loop."""

import asyncio

from ..client.app import App
from ..errors import is_retryable
from ..steps.run import KEY_HOLD_SECONDS
from ..steps.run_writer import REDIS_FULL
from .assignments import Assignments
from .attempt import Attempt, Outcome, notify_middleware


class TimeLimits:
    """:param has_pool: whether synchronous handlers run in other processes"""

    def __init__(self, app: App, assignments: Assignments, has_pool: bool) -> None:
        self._app, self._assignments, self._has_pool = app, assignments, has_pool

    def start(self, attempt: Attempt) -> None:
        if attempt.assigned.timeout_ms > 0 and attempt.outcome is None:
            seconds = attempt.assigned.timeout_ms / 1000 - attempt.elapsed_seconds
            attempt.timeout = asyncio.get_running_loop().call_later(
                seconds, self._on_timeout, attempt
            )

    def _on_timeout(self, attempt: Attempt) -> None:
        late = [one for one in attempt.members if self._assignments.is_running(one)]
        if late and attempt.outcome is None:
            outcome = self._stop_late_handler(attempt, late)
            each = dict(zip(attempt.members, outcome.get("each", ()), strict=False))
            for one in late:
                self._report(one, each.get(one, outcome))
            self._assignments.start_waiting()

    def _report(self, attempt: Attempt, outcome: Outcome) -> None:
        if attempt.assigned.ordered:
            # The task stays running in the log, which holds its key under any leader.
            attempt.delayed_failure = outcome
            attempt.timeout = asyncio.get_running_loop().call_later(
                KEY_HOLD_SECONDS, self._assignments.report_delayed_failure, attempt
            )
        else:
            self._assignments.report(attempt.create_report(**outcome))

    def _stop_late_handler(self, attempt: Attempt, late: list[Attempt]) -> Outcome:
        """:param late: its members that the mesh has not ended"""
        if attempt.current._has_waited_for_memory:
            self._assignments.abandon(*late)
            return {"handed_back": REDIS_FULL}
        error = TimeoutError(f"the handler did not finish within {attempt.assigned.timeout_ms} ms")
        for one in late:
            one.current._timeout = error
            # A handler that stops would end its span without the error.
            one.scope.fail("timeout", error)
        self._assignments.abandon(*late)
        if self._has_pool and not self._app._handler(attempt.assigned.type).is_async:
            notify_middleware(self._app, attempt.members, error)
        retryable = is_retryable(error, self._app._handler(attempt.assigned.type).retry_on)
        return attempt.failed_outside_handler(
            "timeout",
            error,
            timed_out=True,
            retryable=retryable,
            resets_attempts=attempt.current._resets_attempts or None,
        )
