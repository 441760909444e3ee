"""The markers of steps that have an undo, of open invokes, and of rollbacks."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from functools import cached_property
from itertools import count

from ...gen.steps_pb2 import STEP_KIND_EVENT, STEP_KIND_UNDOABLE, STEP_STATUS_COMPLETED
from ..step_log import FAILED_PREFIX, FINAL_PREFIX, RESERVED_PREFIX, RETRIED_PREFIX, StepLog, try_id
from .names import shortened

#: Precedes each try. The rest of the name, `<fence>:<try>`, is the ID of that announcement.
UNDOABLE_PREFIX = f"{RESERVED_PREFIX}undoable:"
UNDONE_PREFIX = f"{RESERVED_PREFIX}undone:"
#: The event with the outcome of a try that could not commit: "result" (JSON text), "error", or {}.
LATE_PREFIX = f"{RESERVED_PREFIX}late:"
#: A run has found this unknown outcome. An operator confirms its reversal by retrying the task.
REPORTED_PREFIX = f"{RESERVED_PREFIX}reported:"
#: In a task that has an undo, it precedes the submission of the child with this ID.
INVOKED_PREFIX = f"{RESERVED_PREFIX}invoked:"
#: The mesh adds these.
ROLLBACK_PREFIX = f"{RESERVED_PREFIX}rollback:"
ROLLED_BACK_PREFIX = f"{RESERVED_PREFIX}rolled-back:"
CONTINUED_PREFIX = f"{RESERVED_PREFIX}continued:"


class UndoRecord:
    """Hold the run's lock."""

    def __init__(self, log: StepLog, fence: int) -> None:
        self._log, self._fence, self.has_reported = log, fence, False
        finished_at = log.last_position(ROLLED_BACK_PREFIX)
        self.is_rolling_back = log.last_position(ROLLBACK_PREFIX) > finished_at
        since = self.settled_at = max(finished_at, log.last_position(RETRIED_PREFIX))
        #: By step: the IDs of the announcements that no rollback or retry has dealt with.
        self._announced: dict[str, list[str]] = {}
        #: By step: the position of its first announcement.
        self.started_at: dict[str, int] = {}
        for id, marker in log.with_prefix(UNDOABLE_PREFIX):
            self.started_at.setdefault(step := json.loads(marker.step.value), marker.position)
            ids = self._announced.setdefault(step, [])
            ids += [id] if marker.position > since and id.split(":")[1] != "0" else []
        #: By marked name: the position of its last `undone:` marker.
        self._undone_at = {
            id.partition(":")[2]: one.position for id, one in log.with_prefix(UNDONE_PREFIX)
        }
        #: By step: why its result could not be stored, until a retry of the failed steps.
        self.unstored: dict[str, str] = {}
        for _, failed in log.with_prefix(FAILED_PREFIX):
            step = (error := json.loads(failed.step.value)).get("unstored")
            if step and failed.position > log.last_rerun:
                self.unstored[step] = error["message"]
        #: The open invokes of a task that has no undo yet.
        self.unmarked_invokes: dict[str, None] = {}
        self._undos = set(map(undo_name, self._announced))
        for name in self._undos:
            log.find(name)  # No replay asks for it, and yet it is not unused.

    def announce(self, step: str, try_number: int) -> str:
        """:param try_number: 0 for an `invoke` or a stored result, which cannot be interrupted"""
        id = f"{self._fence}:{try_id(step, try_number)}"
        self._announced.setdefault(step, [])
        while self.unmarked_invokes:
            self.on_invoke(self.unmarked_invokes.popitem()[0])
        self._log.append_marker(UNDOABLE_PREFIX + id, json.dumps(step), kind=STEP_KIND_UNDOABLE)
        return id

    def on_invoke(self, id: str) -> None:
        """Lets a rollback find the child without a replay."""
        if self._announced:
            self._log.mark(INVOKED_PREFIX + id)
        else:
            self.unmarked_invokes[id] = None

    def on_cancelled(self, id: str) -> None:
        if not self.revival_marker(id):
            self._log.mark(f"{UNDONE_PREFIX}{self._fence}:cancelled:{id}")

    def revival_marker(self, id: str) -> str | None:
        """If a rollback has cancelled the child: the marker to add once it runs again."""
        position = self.undone_at(f"cancelled:{id}")
        marker = f"{RESERVED_PREFIX}revived:{position}:{id}"
        return None if position < 0 or self._log.has_marker(marker) else marker

    def is_announced(self, step: str) -> bool:
        return step in self._announced

    def is_undo(self, name: str) -> bool:
        return name in self._undos

    def generations(self, step: str) -> Iterator[str]:
        """`step`, `step~2` and so on, up to the first that has not been undone."""
        for number in count(1):
            yield (name := step if number == 1 else shortened(f"{step}~{number}"))
            if not self.is_undone(name):
                return

    def is_undone(self, step: str) -> bool:
        is_stored = self._log.has(step)
        return self._log.has(self.undone_marker(step) if is_stored else _reversed_marker(step))

    def undone_at(self, step: str) -> int:
        """Unlike `is_undone`, it outlasts a retry that discards the step. -1 if it was not undone."""
        return self._undone_at.get(try_id(step, 0).partition(":")[2], -1)

    def report_unknown(self, step: str, id: str, problem: str) -> list[str]:
        """Returns the problem until an operator has reversed the step, which then counts as undone."""
        if self._log.precedes(REPORTED_PREFIX + id, CONTINUED_PREFIX):
            self._log.mark(_reversed_marker(step))
            return []
        self._log.mark(REPORTED_PREFIX + id)
        self.has_reported = True
        return [f"{problem}, so check it, and reverse any effect"]

    def undone_marker(self, step: str) -> str:
        stored = self._log.find(step)
        return UNDONE_PREFIX + try_id(step, stored.step.fence if stored else self._fence)

    def span_of(self, step: str) -> range:
        """The positions between the result of a step and the end of its undo."""
        log = self._log
        return range(log.position_of(step) + 1, log.position_of(self.undone_marker(step)))

    @cached_property
    def undone_spans(self) -> list[range]:
        return [self.span_of(step) for step in self._announced if self.is_undone(step)]

    def outstanding(self) -> set[str]:
        """The steps that have a result to undo."""
        steps = (one for one in self._announced if self._log.has(one) or self.late_result(one))
        return {step for step in steps if not self.is_undone(step)}

    def safe_remedy(self, remedy: str, start: str) -> str:
        """:param remedy: has a `--from-step` command, which discards `start` and later steps"""
        if self.is_rolling_back:
            return "Revert any deploy, and retry the task to continue its rollback"
        log = self._log
        positions = map(log.position_of, (start, FAILED_PREFIX + try_id(start, 1)))
        since = min((one for one in positions if one >= 0), default=-1)
        lost = {one for one in self.outstanding() if not 0 <= log.position_of(one) < since}
        lost |= self._announced.keys() - self.started_at.keys()
        if not lost:
            return remedy
        return (
            f"{remedy}. Retrying from {start!r} discards steps whose undos have not run, "
            f"such as {min(lost)!r}, so undo their effects first"
        )

    def late_result(self, step: str) -> str | None:
        if step in self.unstored or self.is_undone(step):
            return None
        outcomes = (self._late_outcome(id) or {} for id in reversed(self._announced.get(step, ())))
        return next((one["result"] for one in outcomes if "result" in one), None)

    def interrupted(self) -> dict[str, str]:
        """By step: the last announcement whose outcome is unknown."""
        return {
            step: id
            for step, ids in self._announced.items()
            if not (self._log.has(step) or self.late_result(step))
            for id in ids
            if step in self.unstored
            or (
                self._late_outcome(id) is None
                and not self._log.has(FAILED_PREFIX + id.partition(":")[2])
            )
        }

    def unconfirmed(self) -> Iterator[str]:
        """The steps that were due another try, which might have shown that they took effect."""
        for step, ids in self._announced.items():
            tries = [id.partition(":")[2] for id in ids]
            has_failed = any("error" in (self._late_outcome(id) or ()) for id in ids)
            has_failed |= any(self._log.has(FAILED_PREFIX + one) for one in tries)
            is_known = self._log.has(step) or self.late_result(step) or self.is_undone(step)
            is_known = is_known or step in self.unstored
            if has_failed and not (is_known or self._log.has(FINAL_PREFIX + tries[-1])):
                yield step

    def _late_outcome(self, id: str) -> dict[str, str] | None:
        # An event that follows the timeout of its wait goes to the next slot.
        for slot in (id, f"{id}#2"):
            event = self._log.find(LATE_PREFIX + slot, STEP_KIND_EVENT)
            if event and event.step.status == STEP_STATUS_COMPLETED:
                return dict(json.loads(event.step.value))
        return None


def _reversed_marker(step: str) -> str:
    return UNDONE_PREFIX + try_id(step, 0)


def first_generation(step: str) -> str:
    return re.sub(r"~\d{1,4}$", "", step)


def undo_name(step: str) -> str:
    return shortened(f"undo:{step}")
