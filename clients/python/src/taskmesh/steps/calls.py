"""A call of the handler, from its name to the delivery of its outcome, and the rules for all calls.

An ordered call is awaited on the worker's loop. The scheduler starts it and delivers its outcome
between turns. Any other call is direct: it starts immediately, and returns once it is durable.
"""

import asyncio
import heapq
import itertools
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, NoReturn

from ..errors import NonRetryableError, sources_of
from ..gen import workflow_pb2 as pb
from ..gen.steps_pb2 import Suspension
from .journal import Journal, apply_fact, has_outcome
from .loop import begin_turn, is_in_order, running_loop
from .mode import Mode, Signal
from .names import quoted, resolve_command
from .run import Interrupted, Run
from .scope import Scope, current_branch
from .step_options import Policy

MAX_OPEN_CALLS = 10_000
NEEDS_WORKFLOW = "declare the task with @app.workflow"
#: These calls neither race with others nor show how far their scope has come.
PASSIVE_KINDS = (pb.CALL_KIND_SUBMIT, pb.CALL_KIND_NOW, pb.CALL_KIND_PATCH, pb.CALL_KIND_TIMER)
EFFECT_KINDS = (pb.CALL_KIND_STEP, pb.CALL_KIND_INVOKE)
#: These never mark the position of a scope.
UNPLACED_KINDS = (
    pb.CALL_KIND_UNDO,
    pb.CALL_KIND_PATCH,
    pb.CALL_KIND_NOW,
    pb.CALL_KIND_TIMER,
    pb.CALL_KIND_ITEM,
)
MAX_NAMED_CALLS = 3
#: Ends a run of the test harness after a new outcome.
REPLAY_NOW = Suspension(snooze_ms=0)

TIMED_KINDS = pb.CALL_KIND_SLEEP, pb.CALL_KIND_EVENT, pb.CALL_KIND_TIMER


class Replay:
    """The calls of one run, by state. Hold the run's lock."""

    def __init__(self, run: Run, journal: Journal, policy: Policy) -> None:
        self.run, self.journal, self.policy = run, journal, policy
        self.scopes = {run.scope: None}
        #: Every call that the run has made.
        self.reached: dict[tuple[int, str], Call] = {}
        #: The calls that keep the task from suspending, and those of them that are in flight.
        self.busy: set[Call] = set()
        self.running: set[Call] = set()
        self.waiting: dict[Call, None] = {}
        #: Ordered calls: requests in call order, unstarted calls, and a heap of outcomes.
        self.requests: deque[Any] = deque()
        self.unstarted: deque[Call] = deque()
        self.outcomes: list[tuple[bool, int, int, Call]] = []
        self.serials = itertools.count()
        #: By the ID of each final error that was raised. The call keeps the error alive.
        self.failures: dict[int, Call] = {}
        #: For each function that has timed out: whether it has returned since.
        self.overdue: list[Callable[[], bool]] = []
        self.positions = {one.scope: one for one in journal.calls.values() if one.is_position}
        self.has_undos = any(one.reversal == pb.REVERSAL_UNDO for one in journal.calls.values())
        self.has_reached_undo = False
        #: The list items that earlier runs have left unfinished.
        self.unfinished = [
            one
            for one in journal.calls.values()
            if one.kind == pb.CALL_KIND_ITEM and one.status == pb.CALL_STATUS_OPEN
        ]
        self.turn = self.new_outcomes = 0
        #: Lets the scheduler look at the calls again.
        self.on_change: Callable[[], object] = bool

    def enter(self, is_effect: bool = True) -> Scope:
        """Precedes every call, and returns its scope."""
        scope = self.run.caller_scope()
        self.run.check(scope)
        scope.is_marked |= not is_in_order(scope)
        if scope.has_unrecorded_race:
            self.journal.stop(
                f"a step was cancelled in an event loop that is not the worker's: {NEEDS_WORKFLOW}, as `async def`, then deploy and retry the task"
            )
        if is_effect:
            unseen, scope.unseen = scope.unseen, []
            for call in unseen if not self.journal.is_rolling_back else ():
                call.on_seen()
        return scope

    def is_before_position(self, scope: Scope) -> bool:
        positions = (self.positions.get(one.prefix) for one in scope.lineage())
        return any(one and (one.kind, one.name) not in self.reached for one in positions)

    def calls_ahead(self, scope: Scope) -> list[str]:
        """The recorded calls that it has not reached. Code may skip a sleep that is over."""
        prefixes = {one.prefix for one in scope.lineage()}
        return [
            call.name
            for id, call in self.journal.calls.items()
            if call.status and call.scope in prefixes and id not in self.reached
            if call.kind not in (*UNPLACED_KINDS, pb.CALL_KIND_SLEEP)
        ]

    def check_skipped_sleep(self, scope: Scope, subject: str, at: pb.Fact) -> None:
        """Stops a loop that skips its sleep once the clock has passed it.

        The next iteration takes that sleep's record, so what follows the sleep comes first before
        it, and then early.

        :param subject: the same for the calls that repeat each other
        """
        record = self.journal.calls.get((at.kind, at.name))
        is_repeat = (at.kind, subject) == scope.inserted_before_sleep
        others = (one for one in scope.open_calls if one.kind not in PASSIVE_KINDS)
        is_alone = not (self.journal.is_rolling_back or any(others))
        is_inserted = record.is_inserted if record else self.is_before_position(scope)
        first, scope.inserted_before_sleep = scope.first_inserted if is_alone else None, None
        if first and record and at.kind == pb.CALL_KIND_SLEEP:
            both = (at.kind, at.name), (first[0], first[2])
            is_older = next(id for id in self.journal.calls if id in both) == both[0]
            scope.inserted_before_sleep = first[:2] if is_older else None
        first = first or (at.kind, subject, at.name)
        scope.first_inserted = first if is_alone and is_inserted else None
        if is_repeat and record is None:
            self.journal.stop(
                f"{quoted(at.name)} follows a sleep that may belong to an earlier iteration: use "
                "ctx.sleep_until or ctx.now() instead of the clock, then deploy and retry the task. "
                f"To run it now, use {resolve_command(self.run.assigned.task_id, at.name)} --not-done",
                at,
            )

    def is_rollback_unreached(self) -> bool:
        plan = self.journal.state.rollback
        return any(
            (one.kind, one.name) not in self.reached for one in (*plan.unfinished, *plan.undos)
        )

    def stop_at(self, record: pb.Call, problem: str, verdict: str) -> NoReturn:
        """Stops the task at a recorded call that this run has not made."""
        resolve = resolve_command(self.run.assigned.task_id, record.name)
        fact = pb.Fact(kind=record.kind, name=record.name, scope=record.scope)
        noun = "item" if record.kind == pb.CALL_KIND_ITEM else "step"
        self.journal.stop(f"{noun} {quoted(record.name)} {problem} {resolve} {verdict}", fact)

    def check_completion(self) -> None:
        """The handler has returned. A step that a deploy has renamed may have lost its undo too."""
        for call in self.run.scope.unseen:
            call.require_certain()
        added = (one.record for one in self.reached.values() if one.kind in EFFECT_KINDS)
        new = next((one for one in added if one.is_inserted and not one.is_resolved), None)
        if new is None:
            return
        for id, old in self.journal.calls.items():
            is_due = old.reversal == pb.REVERSAL_UNDO and old.status == pb.CALL_STATUS_COMPLETED
            if is_due and id not in self.reached:
                problem = (
                    f"has an undo and is no longer called, and step {quoted(new.name)} was added, so "
                    "its effect may have happened twice: check that, reverse one of them if so, and run"
                )
                self.stop_at(old, problem, "--not-done")

    def has_unseen_failure(self) -> bool:
        return any(call.error for scope in self.scopes for call in scope.unseen)

    def failures_in(self, error: BaseException) -> list[Call]:
        """The calls whose final errors it is or wraps."""
        return [self.failures[id(one)] for one in sources_of(error) if id(one) in self.failures]

    def suspend(self, child_ids: Sequence[str] = ()) -> NoReturn:
        suspension = Suspension(known_events=self.journal.state.known_events, child_ids=child_ids)
        for call in self.waiting:
            call.describe(suspension)
        if times := [at for call in self.waiting if (at := call.wake_at_ms) is not None]:
            suspension.snooze_ms = max(0, min(times) - self.journal.now_ms())
        self.run.suspend(suspension)


class Call:
    """A subclass creates it with the run's lock, and implements `start`."""

    kind: pb.CallKind
    reversal = pb.REVERSAL_UNSPECIFIED
    #: Whether its outcome depends on the mesh, and not only on the clock.
    needs_refresh = False
    #: Whether a rollback may start it.
    is_harmless = False
    #: Whether a direct caller must call `execute` when it wakes.
    is_due = False

    def __init__(self, replay: Replay, scope: Scope, name: str, mode: Mode) -> None:
        self.replay, self.run, self.journal = replay, replay.run, replay.journal
        self.scope, self.name, self.mode, self.task = scope, name, mode, current_branch()
        self.is_listed = (self.kind, name) in self.journal.calls
        self.record = self.journal.calls.get((self.kind, name)) or pb.Call(
            kind=self.kind, name=name, key_name=name, key_salt=self.journal.state.key_salt
        )
        is_observed = self.run.loop is not None and running_loop() is self.run.loop
        self.is_ordered = mode is Mode.ASYNC and is_observed and not scope.is_nested
        is_own_thread = self.run.home_loop is None and self.task is scope.owner
        #: Otherwise the engine cannot see what else the handler is doing.
        self.can_suspend = self.is_ordered or (
            mode is Mode.BLOCKING and is_own_thread and not scope.is_nested
        )
        self.error: Exception | None = None
        self.is_delivered, self.is_uncertain = False, self.record.is_uncertain
        self.signal = Signal(mode)
        self._wake_at_ms: int | None = None
        self._due: float | None = None
        if self.kind != pb.CALL_KIND_SUBMIT:
            self._check_scope(replay.reached.get((self.kind, name)))
            replay.reached[self.kind, name] = self

    @property
    def is_live(self) -> bool:
        """Whether the handler still awaits it."""
        return self in self.scope.open_calls and not self.signal.is_cancelled

    @property
    def wake_at_ms(self) -> int | None:
        """By the mesh's clock, which a first attempt learns only with its first refresh."""
        if self._due is None:
            return self._wake_at_ms
        return self.journal.now_ms() + round((self._due - time.monotonic()) * 1000)

    def fact(self, **fields: Any) -> pb.Fact:
        fact = pb.Fact(kind=self.kind, name=self.name, scope=self.scope.prefix, **fields)
        fact.is_nested, fact.reversal = self.scope.is_nested, self.reversal
        fact.is_inserted = self.record.is_inserted
        return fact

    def write(self, type: pb.FactType, value: str = "", **fields: Any) -> None:
        with self.run.lock:
            apply_fact(self.record, fact := self.fact(type=type, **fields), value)
            self.journal.calls[self.kind, self.name] = self.record
            self.journal.append(fact, value)

    def stop(self, reason: str) -> NoReturn:
        self.journal.stop(reason, self.fact())

    def resolve_command(self) -> str:
        return resolve_command(self.run.assigned.task_id, self.name)

    # The rules that apply when the handler makes a call.

    def _check_scope(self, earlier: Call | None) -> None:
        """A name with a "/" can match one in another scope. Only a step's next try may repeat it."""
        scope, record = self.scope, self.record
        is_next_try = earlier and earlier.scope.is_nested and earlier.scope.prefix == scope.prefix
        # The records of earlier releases have no exact scope.
        is_exact = self.run.is_strict and self.is_listed and not record.is_inserted
        if (earlier and not is_next_try) or (is_exact and record.scope != scope.prefix):
            self.journal.stop(f"two scopes have a call named {quoted(self.name)}: rename one")

    def check_order(self, subject: str, is_repeat: bool) -> None:
        """Rule 3: a replay must give each name to the same call, and each race the same winner.

        :param subject: the name that the handler has given it, or the type of its child
        """
        scope = self.scope
        if not scope.is_nested:
            self.replay.check_skipped_sleep(scope, subject, self.fact())
        scope.latest = self.name
        others = (one for one in scope.open_calls if one.kind not in PASSIVE_KINDS and one.is_live)
        other = next(others, None)
        scope.has_overlapped |= other is not None
        if is_repeat and (scope.is_marked or (scope.is_nested and scope.has_overlapped)):
            problem = "repeats a name"
        elif other and scope.is_marked and not scope.is_nested:
            problem = f"overlaps with {quoted(other.name)}"
        elif len(scope.open_calls) >= MAX_OPEN_CALLS:
            self.journal.stop(
                f"more than {MAX_OPEN_CALLS} calls are open: use ctx.each or children"
            )
        else:
            return
        remedy = "move that work into a step"
        if self.kind != pb.CALL_KIND_EACH:
            remedy += ", or use ctx.each for a list"
        if self.run.home_loop and not self.run.loop:
            remedy = NEEDS_WORKFLOW
        self.journal.stop(
            f"{quoted(self.name)} {problem} in code whose order depends on timing, because it awaits "
            f"something other than ctx or runs in parallel outside the engine: {remedy}, then deploy "
            "and retry the task. Under a new name, a finished call runs again"
        )

    def declare(self, reversal: pb.Reversal) -> None:
        """Rule 5. Outside a test, a step that declares nothing only stops a rollback."""
        replay, recorded = self.replay, self.record.reversal
        if not reversal and self.record.status == pb.CALL_STATUS_COMPLETED:
            reversal = recorded  # Only "none" withdraws the undo of an effect that has happened.
        if self.scope.is_nested:
            if reversal in (pb.REVERSAL_UNDO, pb.REVERSAL_FINAL):
                raise NonRetryableError(
                    f"step {self.name!r} is inside another, so it cannot have an undo or be final"
                )
        elif reversal == pb.REVERSAL_UNDO:
            replay.has_undos = replay.has_reached_undo = True
        elif not reversal and not replay.has_reached_undo:
            # It precedes every undo in the code, so running late must not make it block a rollback.
            is_late = recorded == pb.REVERSAL_NONE if self.is_listed else replay.has_undos
            reversal = pb.REVERSAL_NONE if is_late else reversal
        elif not reversal and self.run.is_strict and not self.is_listed:
            self.journal.stop(
                f"step {quoted(self.name)} follows a step with an undo, so it must declare "
                'undo=function, undo="none" or final=True'
            )
        self.reversal = reversal
        if self.is_listed and reversal != recorded:
            self.write(pb.FACT_TYPE_DECLARED)

    def check_position(self) -> None:
        """Rule 8: a rollback cannot place an effect that a deploy has put in the task's past."""
        if self.is_listed or self.scope.is_nested:
            return
        if not self.replay.is_before_position(self.scope):
            return
        self.record.is_inserted = self.scope.has_inserted = True
        if self.run.is_strict:
            self.stop(
                f"a replay has taken another path, and made the new call {quoted(self.name)}: read "
                "the clock with ctx.now(), and move I/O and random values into steps"
            )
        is_declared = self.reversal in (pb.REVERSAL_UNDO, pb.REVERSAL_FINAL)
        if is_declared and (ahead := self.replay.calls_ahead(self.scope)):
            self.stop(
                f"step {quoted(self.name)} has an undo or is final, but comes before calls that this "
                f"task has already made: {', '.join(map(quoted, ahead[:MAX_NAMED_CALLS]))}. If it is "
                "one of them under a new name, restore the old one. If it was added, guard it with "
                "ctx.patched. Then deploy and retry the task. To run it now instead, use "
                f"{self.resolve_command()} --not-done. If those calls were removed, resolve them "
                "with --not-done"
            )

    # Its life. Hold the run's lock, except for the coroutines.

    async def outcome(self) -> pb.Call:
        replay = self.replay
        try:
            with self.run.lock:
                self.run.check(self.scope)
                self.open()
            if self.mode is Mode.ASYNC and not self.is_ordered:
                await asyncio.sleep(0)  # Parallel calls overlap, however fast this one is.
            while not self.is_delivered:
                await self.signal.wait()
                self.run.check(self.scope)
                if self.is_due:
                    self.is_due, self.signal = False, Signal(self.mode)
                    await self.execute()
        finally:
            with self.run.lock:
                self.scope.open_calls.pop(self, None)
                if not self.is_delivered:
                    self.abandon()
                elif not self.is_ordered:
                    replay.busy.discard(self)
        begin_turn(self.scope)
        record = self.record
        if record.status == pb.CALL_STATUS_FAILED or record.has_failures:
            self.scope.unseen.append(self)
        return record

    def open(self) -> None:
        self.scope.open_calls[self] = None
        self.replay.busy.add(self)
        if has_outcome(self.record):
            self._queue_outcome(False, self.record.order)
        elif self.is_ordered:
            self.replay.unstarted.append(self)
        else:
            self.admit()
        self.replay.on_change()

    def admit(self) -> None:
        """A rollback holds a call, unless a deploy has put it before one that must be reached."""
        if self.journal.is_rolling_back and not self.scope.is_nested:
            is_new = not self.is_listed and self.replay.is_before_position(self.scope)
            is_inserted = is_new or self.record.is_inserted
            if not (self.is_harmless and is_inserted and self.replay.is_rollback_unreached()):
                self.hold()
                return
        if self.is_ordered and self._may_precede_position():
            self.replay.busy.discard(self)
            self.replay.unstarted.append(self)
            return
        self.replay.busy.add(self)
        if self.kind not in PASSIVE_KINDS:
            self.check_position()
            self.scope.on_start()
        self.start()

    def _may_precede_position(self) -> bool:
        """After a rollback and a retry, the position can lie behind a step that runs again."""
        if self.is_listed or self.reversal not in (pb.REVERSAL_UNDO, pb.REVERSAL_FINAL):
            return False
        calls = (one for scope in self.scope.lineage() for one in scope.open_calls)
        effects = (one for one in calls if one.kind in (pb.CALL_KIND_STEP, pb.CALL_KIND_INVOKE))
        return self.replay.is_before_position(self.scope) and any(one.is_listed for one in effects)

    def hold(self) -> None:
        self.replay.busy.discard(self)
        if not self.can_suspend:
            self.run.close()

    def start(self) -> None:
        raise NotImplementedError

    async def execute(self) -> None:
        raise NotImplementedError

    def wait(self, delay_ms: int | None = None) -> None:
        """Without a delay, it keeps its recorded wake time. A delay counts once it is durable."""

        def count_delay() -> None:
            self._due = None if delay_ms is None else time.monotonic() + delay_ms / 1000
            self.replay.on_change()

        self._wake_at_ms = self.record.wake_at_ms if self.record.HasField("wake_at_ms") else None
        self.replay.busy.discard(self)
        self.replay.running.discard(self)
        self.replay.waiting[self] = None
        self.journal.after(count_delay)

    def due_at_ms(self, now_ms: int) -> int | None:
        """For a waiting call that can continue: since when."""
        at = self.wake_at_ms
        return at if at is not None and at <= now_ms else None

    def wake(self) -> None:
        """The scheduler has taken it from the waiting calls."""
        self.write(pb.FACT_TYPE_COMPLETED)
        self.finish()

    def describe(self, suspension: Suspension) -> None:
        """Adds what it waits for, apart from the time."""

    def finish(self) -> None:
        """Follows the fact of its outcome."""

        def on_durable() -> None:
            self.replay.running.discard(self)
            with suppress(Interrupted):
                self._queue_outcome(True, sequence)
            self.replay.on_change()

        sequence = self.journal.sequence
        self.replay.running.add(self)
        self.journal.after(on_durable)

    def _queue_outcome(self, is_new: bool, order: int) -> None:
        if self not in self.scope.open_calls:
            self.replay.busy.discard(self)
        elif self.is_ordered:
            heapq.heappush(self.replay.outcomes, (is_new, order, next(self.replay.serials), self))
        else:
            self.deliver(is_new)

    def deliver(self, is_new: bool) -> None:
        replay, limit = self.replay, self.run.replays_after
        if is_new and limit and self.can_suspend and not self.journal.is_rolling_back:
            replay.new_outcomes += 1
            is_idle = not replay.running and all(one.open_calls for one in replay.scopes)
            if is_idle and replay.new_outcomes >= limit:
                self.run.suspend(REPLAY_NOW)
        if self.is_ordered:
            replay.busy.discard(self)
            self.scope.has_raced |= is_new and self._may_reorder_branches()
        self.is_delivered = True
        self.signal.set()

    def _may_reorder_branches(self) -> bool:
        """The mesh's times decide a race of known waits, which earlier releases did not record."""
        calls = self.scope.open_calls
        is_known = self.is_listed or self.kind == pb.CALL_KIND_EVENT
        return len(calls) > 1 and not (is_known and all(one.kind in TIMED_KINDS for one in calls))

    def abandon(self) -> None:
        """The handler no longer awaits it. A wait then consumes no event."""
        self.replay.waiting.pop(self, None)
        if self not in self.replay.running:
            self.replay.busy.discard(self)

    def on_seen(self) -> None:
        """Rule 9: the handler has acted on its failure."""
        self.require_certain()
        if not self.record.is_seen:
            self.write(pb.FACT_TYPE_SEEN)

    def require_certain(self) -> None:
        """Rule 7: a fallback could add a second effect to one that nothing would undo."""
        is_declared = self.reversal in (pb.REVERSAL_UNDO, pb.REVERSAL_FINAL)
        if is_declared and self.is_uncertain and not self.record.is_seen:
            self.stop(
                f"step {quoted(self.name)} may have taken effect, but has no result: check it, and "
                f"run {self.resolve_command()} with --done and its --value, or with --not-done. A "
                "retry calls it again with the same key"
            )

    def raise_final(self, error: Exception) -> NoReturn:
        self.error, self.replay.failures[id(error)] = error, self
        raise error
