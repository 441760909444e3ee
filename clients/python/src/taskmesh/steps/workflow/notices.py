"""The markers that the mesh reports as `unsafe-replay`."""

from __future__ import annotations

from ..step_log import MAX_PLAIN_NAME_LENGTH, NOTICE_PREFIX, StepLog

MAX_NOTICES_PER_RUN = 20
MESSAGES = {
    "shared-name": "parallel branches share the name {!r}, and a replay cannot check which result "
    "belongs to which; put the item's ID in the name",
    "path-changed": "a later run continued without step {!r}, which may have been a compensation; "
    "check its effects, and move I/O into steps",
    "kept-result": "{!r} has kept its result, although an earlier step was undone and now has "
    "another one; if it uses that result, give it an undo",
    "undone-result": "step {!r} has returned the result that was undone; "
    "pass current_task().idempotency_key to the service",
    "unconfirmed-step": "a rollback prevented the next try of step {!r}; check its effects",
    "unstopped-child": "an invoked child {!r} may have taken effect despite the rollback; "
    "check it, and give the invoke and the child's steps undos",
}


def add_notice(log: StepLog, kind: str, subject: str) -> None:
    marker = f"{NOTICE_PREFIX}{kind}:{subject[:MAX_PLAIN_NAME_LENGTH]}"
    if not log.has_marker(marker) and next(log.notice_numbers) < MAX_NOTICES_PER_RUN:
        log.mark(marker)
