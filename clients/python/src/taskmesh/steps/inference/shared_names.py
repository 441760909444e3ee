"""Concurrent callers can reach a name in another order in each run, so a replay gives each of
their calls the number that its identity has recorded.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Iterable
from functools import partial
from typing import Any

from ...gen.steps_pb2 import STEP_KIND_RUN
from ..replay.sequencer import Replay
from ..run import Run
from ..step_log import StepLog
from ..workflow.names import NOUNS, PATCH, SUBMISSION, Names, numbered, shortened
from ..workflow.notices import add_notice
from .actors import Actor, Actors
from .fingerprints import describe
from .identities import Identities, Identity
from .matching import RecordedName, varying_shapes
from .reruns import Reruns
from .worker_loops import reads_queue

#: How long an unknown job waits for the handler to start the recorded ones.
JOB_START_SECONDS = 0.25


class SharedNames(Names):
    callers: Actors

    def __init__(
        self,
        run: Run,
        log: StepLog,
        replay: Replay,
        identities: Identities,
        reruns: Reruns,
        step: str | None,
        root: object,
    ) -> None:
        super().__init__(step, Actors(run.branches, root, identities.paths))
        self._run, self._replay, self._identities = run, replay, identities
        self._log, self._reruns = log, reruns
        self._delayed: set[object] = set()
        recorded = identities.by_step.get(step, {}).values()
        create = partial(RecordedName, self.callers, log.last_rerun >= 0, varying_shapes(recorded))
        self._names = defaultdict[tuple[int, str], RecordedName](create)
        #: The recorded calls that it has yet to make, each with its index.
        self._unclaimed = {one: index for index, one in enumerate(recorded)}
        self._has_identities = bool(recorded)
        for one in recorded:
            self._names[one.kind, one.name].add_recorded(one)

    def _choose(self, kind: int, name: str, function: Any) -> str:
        caller = self.callers.current()
        self._wait_for_recorded_jobs(caller, self._names[kind, name])
        if is_traced := self.step is None and kind != SUBMISSION:
            is_shared = self._names[kind, name].is_shared
            name, passed = self._reruns.rename(kind, name, function, is_shared)
            self._used.update((kind, one) for one in passed)
        known = self._names[kind, name]
        if caller.code and not caller.takes_any_item:
            caller.takes_any_item = reads_queue(caller.code)
        number = known.next_number = self._free_number(kind, name)
        if number in known.calls or not self.callers.is_alone:
            known.is_shared |= known.latest is not None and not caller.follows(*known.latest)
            number = self._number_of(self._identity(kind, name, caller, function), caller, known)
        known.latest = caller, next(self.callers.clock)
        own = numbered(name, number)
        if is_traced:
            self._reruns.on_named(kind, name, shortened(own), function)
        if kind in NOUNS:
            for one in {caller, caller.owner}:
                one.on_call(name, f"{kind} {own}")
        return own

    def may_replay_branches(self) -> bool:
        return self._has_identities

    def has_branch_passed(self, ahead: Iterable[str]) -> bool | None:
        if not self._has_identities or self.callers.is_alone:
            return None
        caller = self.callers.current()
        for one, index in self._unclaimed.items():
            if one.follows_join and index > caller.last_identity:
                return True
            if caller.is_pooled:
                is_own = one.cause in caller.causes[:1]
            else:
                is_own = self.callers.nearest(one.path) is caller
            if is_own and one.kind != PATCH:
                return True
        if self.step is not None or not caller.seat:
            return False
        # A sequential call has no identity, and shows that the branches had joined.
        sequential = set(ahead) - {one.numbered for one in self._unclaimed}
        return any(one and not one.startswith("child:") and "~" not in one for one in sequential)

    def is_left_to_others(self, child: str, caller: Actor) -> bool:
        known = self._names.get((SUBMISSION, child))
        if known is None or (recorded := known.calls.get(1)) is None:
            return False
        if caller.is_pooled:
            return recorded.cause not in (caller.causes[:1] or ("",))
        return recorded.path != caller.path and self.callers.may_call(recorded.path, caller)

    def _wait_for_recorded_jobs(self, caller: Actor, known: RecordedName) -> None:
        if caller.is_job and caller.code not in self._delayed and known.orphans(caller):
            threading.Condition(self._run.lock).wait(JOB_START_SECONDS)  # It releases the lock.
            self._delayed.add(caller.code)

    def _identity(self, kind: int, name: str, caller: Actor, function: Any) -> Identity:
        cause, earlier_cause, *_ = *caller.causes, "", ""
        place = caller.path, caller.seat, cause, earlier_cause
        return Identity(self.step, kind, name, 0, *place, *describe(function))

    def _number_of(self, call: Identity, caller: Actor, known: RecordedName) -> int:
        recorded = self._recorded(call, caller, known)
        if (group := caller.group) and not group.has_calls:
            group.has_calls, call.follows_join = True, bool(caller.seat) and not self._unclaimed
        if recorded is not None and (call.kind, recorded.numbered) not in self._used:
            known.claim(recorded, call, caller)
            caller.owner.last_identity = self._unclaimed.pop(recorded)
            return recorded.number
        number = max(known.next_number, known.next_new_number)
        while number in known.calls or (call.kind, numbered(call.name, number)) in self._used:
            number += 1
        call.number = known.next_new_number = number
        call.is_shared = known.is_shared
        if caller.is_pooled and call.kind == STEP_KIND_RUN and known.has_twin(call):
            add_notice(self._log, "shared-name", call.name)
        known.uncounted.append(call)
        self._identities.add(call)
        return number

    def _recorded(self, call: Identity, caller: Actor, known: RecordedName) -> Identity | None:
        if not known.calls:
            return None
        following = known.calls.get(known.next_number)
        if following and len(known.calls) == 1 and following.exact_key == call.exact_key:
            return following
        if known.is_shared and (exact := known.exact(call)):
            return exact
        if not caller.is_pooled and known.has_changed_worker(call, caller):
            self.callers.mark_as_pool(caller.owner.code)
        if known.is_shared and (taken := known.misassigned(call, caller)):
            self._stop(call, f"another branch has received {taken.numbered!r}")
        if following is None:
            # The call is new, was sequential, or was recorded without its place.
            return None
        if not known.is_shared:
            has_own = following.path != call.path and not caller.is_pooled and known.has_path(call)
            if not (has_own or known.is_other_call(following, call, caller)):
                return following
        is_only_job = self._run.scope.jobs == 1 == len(self._identities.paths)
        is_in_order = (bool(caller.seat) or is_only_job) and self._replay.is_in_order
        if found := known.find(call, caller, is_in_order):
            return found
        if not caller.is_pooled and known.orphans(caller):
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
