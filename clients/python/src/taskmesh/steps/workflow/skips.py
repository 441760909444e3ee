"""Lets a rollback pass the calls that a deploy has added before a step with an undo.

The code after a skipped call runs without its effect, so only a second replay skips, after the
first one has failed to reach every undo.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NoReturn

from ...errors import NonRetryableError
from ...gen.steps_pb2 import Suspension
from ..run import Interrupted, Run, step_scope
from ..step_log import RESERVED_PREFIX, StepLog
from .callers import Caller
from .undo_record import ROLLBACK_PREFIX
from .undos import Undos

SKIPPING_PREFIX = f"{RESERVED_PREFIX}skipping:"
#: Ends an added loop that nothing else would.
MAX_SKIPS = 10_000
OPERATORS = "add sub mul matmul truediv floordiv mod divmod pow lshift rshift and or xor"
PROTOCOLS = (
    "getattr setattr delattr bool str repr bytes format hash eq ne lt le gt ge call len iter next "
    "reversed contains getitem setitem delitem int float complex index round trunc floor ceil neg "
    "pos abs invert enter exit aenter aexit await aiter fspath reduce_ex"
)


class Placeholder:
    """Stands for the result of a skipped call."""

    def __init__(self, on_use: Callable[[], NoReturn]) -> None:
        vars(self)["_on_use"] = on_use


for _name in (*PROTOCOLS.split(), *(side + one for one in OPERATORS.split() for side in ("", "r"))):
    setattr(Placeholder, f"__{_name}__", lambda self, *_, **__: self._on_use())


class Skips:
    """Hold the run's lock."""

    def __init__(self, run: Run, log: StepLog, undos: Undos) -> None:
        self._run, self._log, self._undos = run, log, undos
        self._is_active = log.last_position(SKIPPING_PREFIX) > log.last_position(ROLLBACK_PREFIX)
        self._count = 0

    def placeholder(self, label: str, caller: Caller) -> Any:
        """Returns None if this new call must be held."""
        # A pool's worker has its position from another item.
        if not self._undos.is_any_missing_after(-1 if caller.is_pooled else caller.cursor):
            return None
        self._count += 1
        if not self._is_active or self._count > MAX_SKIPS:
            return None

        def on_use() -> NoReturn:
            message = (
                f"the rollback has skipped the new {label}, whose result is needed; "
                "guard it with ctx.patched"
            )
            if step_scope.get():
                raise NonRetryableError(message)
            # An ordinary error would lead to a fallback, or cancel the other branches.
            self._undos.obstacles[message] = None
            raise Interrupted(message)

        return Placeholder(on_use)

    def replay_if_needed(self) -> None:
        if self._undos.missing and self._count and not self._is_active:
            self._log.append_json(SKIPPING_PREFIX, None)
            self._run.suspend(Suspension(snooze_ms=0))
