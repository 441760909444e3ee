"""Gives each call its stored name: `name`, `name#2` and so on, or `outer/name` in a step.

Sequential calls are numbered in call order. Concurrent callers can reach a name in another order
in each run, so a replay gives each of their calls the number that its identity has recorded.
"""

from __future__ import annotations

import hashlib
import threading
from collections import defaultdict
from functools import partial
from typing import Any

from ...gen.steps_pb2 import STEP_KIND_EVENT, STEP_KIND_RUN, STEP_KIND_SLEEP
from ..replay.sequencer import Replay
from ..run import Run
from .callers import Caller, Callers
from .fingerprints import describe
from .identities import Identities, Identity, numbered
from .matching import RecordedName
from .notices import Notices
from .reruns import Reruns
from .worker_loops import reads_queue

MAX_NAME_LENGTH = 256
DIGEST_LENGTH = 32
#: How long an unknown job waits for the handler to start the recorded ones.
JOB_START_SECONDS = 0.25
#: The kinds of calls that are not stored as steps.
PATCH, SUBMISSION = -1, -2
NOUNS: dict[int, str] = {STEP_KIND_RUN: "step", STEP_KIND_SLEEP: "sleep", STEP_KIND_EVENT: "event"}


class Names:
    """Those of the handler, or of one try of a step. Hold the run's lock."""

    def __init__(
        self,
        run: Run,
        replay: Replay,
        identities: Identities,
        notices: Notices,
        reruns: Reruns,
        step: str | None,
        root: object,
    ) -> None:
        self._run, self._replay, self._identities, self._notices = run, replay, identities, notices
        self.step, self._reruns = step, reruns
        self.callers = Callers(run.branches, root, identities.paths)
        self._delayed: set[object] = set()
        self._used: set[tuple[int, str]] = set()
        self._names: defaultdict[tuple[int, str], RecordedName]
        self._names = defaultdict(partial(RecordedName, self.callers, reruns.has_any))
        recorded = identities.by_step.get(step, {}).values()
        #: The recorded calls that it has yet to make, each with its index.
        self.unclaimed = {one: index for index, one in enumerate(recorded)}
        self.has_identities = bool(recorded)
        for one in recorded:
            self._names[one.kind, one.name].add_recorded(one)

    def claim(self, kind: int, name: str, function: Any = None) -> str:
        caller, given = self.callers.current(), name
        self._wait_for_recorded_jobs(caller, self._names[kind, name])
        if is_traced := self.step is None and kind != SUBMISSION:
            is_shared = self._names[kind, name].is_shared
            name, passed = self._reruns.rename(kind, name, function, caller, is_shared)
            self._used.update((kind, one) for one in passed)
        known = self._names[kind, name]
        if caller.code and not caller.takes_any_item:
            caller.takes_any_item = reads_queue(caller.code)
        while (kind, numbered(name, known.next_number)) in self._used:
            known.next_number += 1
        number = known.next_number
        if number in known.calls or not self.callers.is_alone:
            known.is_shared |= known.latest is not None and not caller.follows(*known.latest)
            number = self._number_of(self._identity(kind, name, caller, function), caller, known)
        known.latest = caller, next(self.callers.clock)
        self._used.add((kind, own := numbered(name, number)))
        if is_traced:
            self._reruns.check(kind, given, shortened(own), function, caller, name != given)
            self._reruns.on_call(kind, name, shortened(own), function)
        if kind in NOUNS:
            for one in {caller, caller.owner}:
                one.on_call(name, f"{kind} {own}")
        return shortened(own if self.step is None else f"{self.step}/{own}")

    def is_left_to_others(self, kind: int, name: str, caller: Caller) -> bool:
        """Whether this recorded call belongs to another caller, which may still make it."""
        known = self._names.get((kind, name))
        if known is None or (recorded := known.calls.get(1)) is None:
            return False
        if caller.is_pooled:
            return recorded.cause not in (caller.causes[:1] or ("",))
        return recorded.path != caller.path and self.callers.may_call(recorded.path, caller)

    def _wait_for_recorded_jobs(self, caller: Caller, known: RecordedName) -> None:
        if caller.is_job and caller.code not in self._delayed and known.orphans(caller):
            threading.Condition(self._run.lock).wait(JOB_START_SECONDS)  # It releases the lock.
            self._delayed.add(caller.code)

    def _identity(self, kind: int, name: str, caller: Caller, function: Any) -> Identity:
        cause, earlier_cause, *_ = *caller.causes, "", ""
        place = caller.path, caller.seat, cause, earlier_cause
        return Identity(self.step, kind, name, 0, *place, *describe(function))

    def _number_of(self, call: Identity, caller: Caller, known: RecordedName) -> int:
        recorded = self._recorded(call, caller, known)
        if (group := caller.group) and not group.has_calls:
            group.has_calls, call.follows_join = True, bool(caller.seat) and not self.unclaimed
        if recorded is not None and (call.kind, recorded.numbered) not in self._used:
            known.claim(recorded, call, caller)
            caller.owner.last_identity = self.unclaimed.pop(recorded)
            return recorded.number
        number = max(known.next_number, known.next_new_number)
        while number in known.calls or (call.kind, numbered(call.name, number)) in self._used:
            number += 1
        call.number = known.next_new_number = number
        call.is_shared = known.is_shared
        if caller.is_pooled and call.kind == STEP_KIND_RUN and known.has_twin(call):
            self._notices.add("shared-name", call.name)
        known.add_new(call)
        self._identities.add(call)
        return number

    def _recorded(self, call: Identity, caller: Caller, known: RecordedName) -> Identity | None:
        if known.is_shared and (exact := known.exact(call)):
            return exact
        if not caller.is_pooled and known.has_changed_worker(call, caller):
            self.callers.mark_as_pool(caller.owner.code)
        if known.is_shared and (taken := known.misassigned(call, caller)):
            self._stop(call, f"another branch has received {taken.numbered!r}")
        if (following := known.calls.get(known.next_number)) is None:
            # The call is new, was sequential, or was recorded by an earlier release.
            return None
        if not known.is_shared:
            has_own = following.path != call.path and not caller.is_pooled and known.has_path(call)
            if not (has_own or known.is_other_call(following, call, caller)):
                return following
        is_only_job = self._run.scope.jobs == 1 == len(self._identities.paths)
        is_in_order = (bool(caller.seat) or is_only_job) and self._replay.is_in_order
        if found := known.find(call, caller, is_in_order):
            has_moved = found.path != call.path and found.cause != call.cause
            if has_moved and found.values != call.values and not known.shares_item(found, call):
                self._notices.add("shared-name", call.name)
            return found
        if caller.is_pooled:
            if all(one.shape != call.shape for one in known.calls.values()):
                self._notices.add("shared-name", call.name)
        elif known.orphans(caller):
            self._stop(call, "this replay cannot tell which of the recorded calls it is making")
        known.is_shared = True
        return None

    def _stop(self, call: Identity, reason: str) -> None:
        if noun := NOUNS.get(call.kind):
            self._replay.record.unstored_identities.clear()
            self._run.diverge(
                f"parallel branches share the {noun} name {call.name!r}, and {reason}. Roll back "
                "the deploy or restore the list of items, and retry the task. For new tasks, put "
                f'the item\'s ID in the name, as in f"{call.name}-{{id}}"'
            )


def shortened(name: str) -> str:
    if len(name) <= MAX_NAME_LENGTH:
        return name
    hashed = hashlib.sha256(name.encode()).hexdigest()[:DIGEST_LENGTH]
    return f"{name[: MAX_NAME_LENGTH - DIGEST_LENGTH - 1]}~{hashed}"
