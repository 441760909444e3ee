"""A task's journal in memory. It has the part of the mesh's rules that a unit test can reach."""

from .gen import workflow_pb2 as pb
from .steps.calls import EFFECT_KINDS, UNPLACED_KINDS
from .steps.journal import apply_fact, has_outcome
from .steps.names import UNDO_PREFIX, quoted


class MemoryJournal:
    def __init__(self) -> None:
        self.calls: dict[tuple[int, str], pb.Call] = {}
        #: The latest STARTED fact of each call, or else its first fact.
        self.facts: dict[tuple[int, str], pb.Fact] = {}
        self.events: dict[str, pb.ReceivedEvent] = {}
        self.known_events = self._length = 0
        #: The error that has started the active rollback.
        self.cause: Exception | None = None

    def add_event(self, name: str, value: str, at_ms: int) -> None:
        self.known_events += 1
        slot = str(self.known_events)
        self.events[slot] = pb.ReceivedEvent(slot=slot, name=name, value=value, at_ms=at_ms)

    def append(self, fact: pb.Fact, value: str, at_ms: int) -> None:
        if fact.type in (pb.FACT_TYPE_STOPPED, pb.FACT_TYPE_FATAL):
            return
        id, self._length = (fact.kind, fact.name), self._length + 1
        first = pb.Call(kind=fact.kind, name=fact.name, scope=fact.scope, key_name=fact.name)
        first.is_inserted = fact.is_inserted
        call = self.calls.setdefault(id, first)
        was_trying = call.status == pb.CALL_STATUS_OPEN and not call.HasField("wake_at_ms")
        apply_fact(call, fact, self.events.pop(fact.slot).value if fact.slot else value)
        if id not in self.facts or fact.type == pb.FACT_TYPE_STARTED:
            self.facts[id] = fact
        if fact.type in (pb.FACT_TYPE_SEEN, pb.FACT_TYPE_DECLARED):
            return
        call.order = self._length if has_outcome(call) else 0
        call.ClearField("wake_at_ms")
        if fact.HasField("delay_ms") or fact.HasField("wake_at_ms"):
            call.wake_at_ms = fact.wake_at_ms or at_ms + fact.delay_ms
        if fact.is_definite or fact.type == pb.FACT_TYPE_COMPLETED:
            call.is_uncertain = False
        elif fact.is_uncertain or (was_trying and fact.type == pb.FACT_TYPE_STARTED):
            call.is_uncertain = True

    def state(self, now_ms: int) -> pb.SyncWorkflowResponse:
        calls = [one for one in self.calls.values() if one.kind != pb.CALL_KIND_UNDO]
        state = pb.SyncWorkflowResponse(calls=calls, events=self.events.values(), now_ms=now_ms)
        state.known_events = self.known_events
        passed = (one for one in state.calls if one.status and not one.is_inserted)
        for call in {one.scope: one for one in passed if one.kind not in UNPLACED_KINDS}.values():
            call.is_position = True
        if self.cause:
            self._plan(state)
        return state

    def path(self) -> set[tuple[int, str]]:
        """The calls that a faithful replay makes."""
        calls = ((id, call) for id, call in self.calls.items() if not self.facts[id].is_nested)
        return {id for id, one in calls if one.status and not one.is_inserted} - {
            id for id in self.calls if id[0] in UNPLACED_KINDS
        }

    def effects(self) -> list[pb.Call]:
        calls = (one for id, one in self.calls.items() if not self.facts[id].is_nested)
        return [one for one in calls if one.kind in EFFECT_KINDS and one.status]

    def retry(self) -> None:
        """Reopens the failures that nothing has seen, and renews the steps that were undone."""
        for call in list(self.calls.values()):
            is_failure = call.status == pb.CALL_STATUS_FAILED and not call.is_seen
            is_undone = self._undo_of(call).status == pb.CALL_STATUS_COMPLETED
            if self.cause and call.kind != pb.CALL_KIND_UNDO:
                continue
            if is_undone and call.kind in EFFECT_KINDS:
                generation = int(call.key_name.removeprefix(call.name).lstrip("~") or 1)
                call.key_name, call.digest = f"{call.name}~{generation + 1}", ""
                del self.calls[pb.CALL_KIND_UNDO, call.name]
            if is_failure or (is_undone and call.kind in EFFECT_KINDS):
                call.status, call.order, call.failed_tries = pb.CALL_STATUS_UNSPECIFIED, 0, 0
                call.is_uncertain = False

    def _are_apart(self, scope: str, other: str) -> bool:
        """Whether they belong to different items of one list."""
        parts, others = scope.split("/")[:-1], other.split("/")[:-1]
        at = next((at for at, (a, b) in enumerate(zip(parts, others, strict=False)) if a != b), 0)
        return (pb.CALL_KIND_EACH, "/".join(parts[:at])) in self.calls

    def _undo_of(self, call: pb.Call) -> pb.Call:
        return self.calls.get((pb.CALL_KIND_UNDO, call.name)) or pb.Call()

    def _plan(self, state: pb.SyncWorkflowResponse) -> None:
        plan, effects = state.rollback, self.effects()
        plan.SetInParent()
        for call in effects:
            has_started = self.facts[call.kind, call.name].type == pb.FACT_TYPE_STARTED
            matters = call.kind == pb.CALL_KIND_INVOKE or call.reversal != pb.REVERSAL_NONE
            if call.status == pb.CALL_STATUS_OPEN and has_started and matters:
                plan.unfinished.add(kind=call.kind, name=call.name)
        completed = [one for one in effects if one.status == pb.CALL_STATUS_COMPLETED]
        finals = {one.scope for one in completed if one.reversal == pb.REVERSAL_FINAL}
        plan.is_final = bool(finals)
        if plan.unfinished:
            return
        effects = [one for one in effects if all(self._are_apart(one.scope, s) for s in finals)]
        completed = [one for one in effects if one.status == pb.CALL_STATUS_COMPLETED]
        for call in sorted(completed, key=lambda one: -one.order):
            undo = self._undo_of(call)
            if call.reversal == pb.REVERSAL_UNDO and undo.status != pb.CALL_STATUS_COMPLETED:
                plan.undos.add(kind=call.kind, name=call.name)
                state.calls.append(undo)
                listed = state.calls[-1]
                listed.kind, listed.name, listed.scope = pb.CALL_KIND_UNDO, call.name, call.scope
                listed.key_name = UNDO_PREFIX + call.key_name
            if undo.status == pb.CALL_STATUS_FAILED:
                plan.stop.reason = (
                    f"step {quoted(UNDO_PREFIX + call.name)} has failed: {undo.value}"
                )
        for call in effects:
            is_declared = call.reversal in (pb.REVERSAL_UNDO, pb.REVERSAL_FINAL)
            if is_declared and call.is_uncertain:
                plan.stop.reason = (
                    f"step {quoted(call.name)} may have taken effect, but has no result"
                )
            elif call.reversal == pb.REVERSAL_FINAL and plan.undos:
                plan.stop.reason = f"step {quoted(call.name)} is final and has failed"
