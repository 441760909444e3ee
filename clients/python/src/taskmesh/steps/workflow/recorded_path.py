"""Compares the calls of this run with those of earlier runs.

An error outside a step is not stored. If it has led to a compensation, the next run would continue
as if the compensation had not happened.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Iterator
from typing import NamedTuple

from ...gen.steps_pb2 import STEP_KIND_RUN
from ..replay.sequencer import Replay
from ..run import Run
from ..step_log import FAILED_PREFIX, RESERVED_PREFIX, UNUSED_PREFIX, StepLog
from ..step_runner import step_label, submission_label, wait_label
from .child_record import ChildRecord
from .child_waits import WAIT_PREFIX, WAIT_START_PREFIX, child_wait_label
from .notices import add_notice
from .tries import ENDED_PREFIX, HANDLED_PREFIX, reactions_to_rerun_errors
from .undo_record import UndoRecord

#: Holds a `Detour`.
DETOUR_PREFIX = f"{RESERVED_PREFIX}detour:"
MAX_CALLS_PER_DETOUR = 20


class Recorded(NamedTuple):
    position: float
    #: What `--from-step` takes; "" for a child or a wait for children.
    name: str = ""
    is_wait: bool = False


class Detour(NamedTuple):
    """New calls that a later run must make too. Calls are given by their labels."""

    made: list[str]
    #: The recorded call that their run had not reached.
    missed: str | None
    #: Whether that run was sequential, and then failed outside its steps.
    is_certain: bool = False


class RecordedPath:
    """Hold the run's lock."""

    def __init__(
        self, run: Run, log: StepLog, replay: Replay, children: ChildRecord, undos: UndoRecord
    ) -> None:
        self._run, self._log, self._replay = run, log, replay
        self._children, self._undos = children, undos
        calls = dict(self._read(children, undos))
        self.calls = dict(sorted(calls.items(), key=lambda one: one[1].position))
        markers = log.with_prefix(UNUSED_PREFIX)
        unused = set(json.loads(markers[-1][1].step.value) if markers else ())
        unused |= reactions_to_rerun_errors(log)
        #: The calls that this run is expected to make, and has not made yet.
        self.ahead = {label: one for label, one in self.calls.items() if one.position not in unused}
        waits = [label for label, one in self.ahead.items() if one.is_wait]
        self._last_wait = waits[-1] if waits else None
        self._detours: list[Detour] = []
        #: The positions at which a run has left recorded calls unreached.
        self._departures: list[int] = []
        for _, marker in log.with_prefix(DETOUR_PREFIX):
            detour = Detour(*json.loads(marker.step.value)[: len(Detour._fields)])
            self._departures += [marker.position] if detour.missed else []
            made = [label for label in detour.made if label in self.calls]
            if made and (detour.is_certain or marker.position > log.last_rerun):
                self._detours.append(detour._replace(made=made))
            for label in made if detour.is_certain else ():
                self.ahead.pop(label, None)
        self._cursor: float = -1
        self._made: list[str] = []
        self._is_sequential = True
        self._has_departed = False

    def reach(self, label: str) -> Recorded | None:
        self.ahead.pop(label, None)
        if recorded := self.calls.get(label):
            self._cursor = recorded.position
        return recorded

    def is_added_before(self, label: str, steps: set[str]) -> bool:
        """Whether the call is new, or belongs to a detour that is newer than one of the steps."""
        if (recorded := self.calls.get(label)) is None:
            return True
        left_at = max((one for one in self._departures if one < recorded.position), default=-1)
        return left_at >= 0 and any(self._undos.started_at[one] < left_at for one in steps)

    def last_after(self, position: float) -> str | None:
        """A step that a deploy has added is out of order, so the last wait counts in any case."""
        if self._last_wait in self.ahead:
            return self._last_wait
        last = next(reversed(self.ahead), None)
        return last if last and self.ahead[last].position > position else None

    def before_effect(self, label: str, is_alone: bool) -> None:
        self._require_no_return()
        if label in self.calls:
            return
        self._made.append(label)
        self._is_sequential &= is_alone
        if not self._has_departed and (missed := self.last_after(self._cursor)):
            self._has_departed = True
            self._log.append_json(DETOUR_PREFIX, Detour([label], missed), is_required=False)

    def on_error(self) -> None:
        """The handler has raised an error that is not a step's."""
        if self._made and (missed := self.last_after(self._cursor)):
            detour = Detour(self._made[:MAX_CALLS_PER_DETOUR], missed, self._is_sequential)
            self._log.append_json(DETOUR_PREFIX, detour)
        elif self._made and self._made[-1].startswith("step "):
            self._log.append_json(DETOUR_PREFIX, Detour(self._made[-1:], None))

    def on_return(self) -> None:
        self._require_no_return()
        for detour in self._skipped():
            add_notice(self._log, "path-changed", self.calls[detour.made[0]].name or detour.made[0])

    def has_only_uncompensated_errors(self, kind_of: Callable[[str], str]) -> bool:
        """Whether calls have followed the fatal errors, and none can be a compensation.

        Each must be that of an independent branch. Branches can share state, so it must also have
        an undo, or be of a kind that was called before the first error.
        """
        log = self._log
        handled = {
            id: one
            for id, one in log.with_prefix(ENDED_PREFIX)
            if one.position > log.last_rerun and log.has(HANDLED_PREFIX + id)
        }
        if not (handled and all(one.step.value for one in handled.values())):
            return False
        failed_at = min(log.position_of(FAILED_PREFIX + id) for id in handled)
        kinds = {kind_of(label) for label, one in self.calls.items() if one.position <= failed_at}
        return all(
            self._undos.is_announced(one.name) or kind_of(label) in kinds
            for label, one in self.calls.items()
        )

    def children_hint(self) -> str:
        """A retry keeps a completed child whose data is unchanged."""
        if not self._children.children:
            return ""
        return (
            "If a compensation undid a child's work, submit a new task, because a retry keeps the "
            "child's result. "
        )

    def _skipped(self) -> Iterator[Detour]:
        counts = self._replay.counts
        for detour in self._detours:
            if (not detour.missed or counts[detour.missed]) and not any(
                map(counts.get, detour.made)
            ):
                yield detour

    def _require_no_return(self) -> None:
        for made, missed, is_certain in self._skipped():
            if is_certain:
                self._run.diverge(
                    f"an earlier run called {made[0]} instead of reaching {missed}, and then failed "
                    "outside a step. This run would continue as if that had not happened. Move "
                    f"the workflow's I/O into steps, and check the effects. {self._remedy(made)}"
                )

    def _remedy(self, made: list[str]) -> str:
        names = [one.name for one in self.calls.values() if one.name]
        if not names:
            return "Then submit the task again"
        own = next(filter(None, (self.calls[label].name for label in made)), names[-1])
        command = f"taskmesh retry {self._run.assigned.task_id} --from-step"
        return self._undos.safe_remedy(
            f"{self.children_hint()}To repeat all steps, run `{command} {shlex.quote(names[0])}`; "
            f"to continue anyway, run `{command} {shlex.quote(own)}`",
            names[0],
        )

    def _read(self, children: ChildRecord, undos: UndoRecord) -> Iterator[tuple[str, Recorded]]:
        for step, position in self._log.records():
            name = step.name
            if name.startswith(FAILED_PREFIX):
                name = name.removeprefix(FAILED_PREFIX).partition(":")[2]
            if name.startswith((WAIT_PREFIX, WAIT_START_PREFIX)):
                yield child_wait_label(int(name.split(":")[2])), Recorded(position)
            elif name.startswith(RESERVED_PREFIX) or undos.is_undo(name):
                continue
            elif step.kind != STEP_KIND_RUN:
                yield wait_label(step.kind, name), Recorded(position, name, is_wait=True)
            elif not self._replay.record.is_nested(name):
                yield step_label(name), Recorded(position, name)
        for identity, child in children.children.items():
            if child.origin.step is None:
                yield submission_label(child.origin.type, identity), Recorded(child.position)
