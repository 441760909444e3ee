"""The markers that the mesh reports as `unsafe-replay`."""

from __future__ import annotations

from typing import Literal

from ..step_log import MAX_PLAIN_NAME_LENGTH, NOTICE_PREFIX, StepLog

MAX_NOTICES_PER_RUN = 20
MESSAGES = {
    "shared-name": "parallel branches share the name {!r}, and a replay cannot check which result "
    "belongs to which; put the item's ID in the name",
    "path-changed": "a later run continued without step {!r}, which may have been a compensation; "
    "check its effects, and move I/O into steps",
    "kept-result": "{!r} has kept its result, although an earlier step was undone and now has "
    "another one; if it uses that result, give it an undo",
}


class Notices:
    def __init__(self, log: StepLog) -> None:
        self._log = log
        self._added: set[str] = set()

    def add(
        self, kind: Literal["shared-name", "path-changed", "kept-result"], subject: str
    ) -> bool:
        """Returns whether the notice is new."""
        marker = f"{NOTICE_PREFIX}{kind}:{subject[:MAX_PLAIN_NAME_LENGTH]}"
        is_known = marker in self._added or self._log.has(marker)
        if not is_known and len(self._added) < MAX_NOTICES_PER_RUN:
            self._added.add(marker)
            self._log.append_marker(marker)
        return not is_known
