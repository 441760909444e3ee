"""Sleeps, waits for events, asyncio's timers, clock readings and patches."""

import json
from datetime import datetime
from typing import Any

from ..errors import NonRetryableError
from ..gen import workflow_pb2 as pb
from ..gen.steps_pb2 import Suspension
from ..task_info import time_of
from .calls import NEEDS_WORKFLOW, Call, Replay
from .journal import has_outcome
from .loop import Timer
from .mode import Mode
from .names import quoted
from .scope import Scope
from .step import MAX_LABELS


def outer_scope(replay: Replay, action: str, is_effect: bool = True) -> Scope:
    scope = replay.enter(is_effect)
    if scope.is_nested:
        raise NonRetryableError(
            f"cannot {action} inside step {scope.prefix[:-1]!r}; move it outside"
        )
    return scope


class Wait(Call):
    def check_order(self, subject: str, is_repeat: bool) -> None:
        super().check_order(subject, is_repeat)
        if not self.can_suspend:
            remedy = "wait in the handler's own thread, and in `async def` with the prefix `a`"
            if self.mode is Mode.ASYNC and self.run.home_loop and not self.run.loop:
                remedy = NEEDS_WORKFLOW
            self.journal.stop(
                f"{quoted(self.name)} waits in a thread or event loop that the engine cannot "
                f"suspend: {remedy}, then deploy and retry the task"
            )


class TimedWait(Wait):
    """Takes a delay, a wake time, or neither."""

    def __init__(
        self, replay: Replay, name: str, mode: Mode, delay_ms: int | None, at_ms: int | None = None
    ) -> None:
        scope = outer_scope(replay, "wait")
        full_name, is_repeat = scope.claim(self.kind, name)
        super().__init__(replay, scope, full_name, mode)
        self.check_order(name, is_repeat)
        self._delay_ms, self._at_ms = delay_ms, at_ms
        self.digest = str(delay_ms) if at_ms is None else f"until {at_ms}"

    def start(self, event: str = "") -> None:
        if self.record.status == pb.CALL_STATUS_OPEN:
            self.wait()
            return
        self.journal.has_progressed = True
        times: dict[str, Any] = {"delay_ms": self._delay_ms, "wake_at_ms": self._at_ms}
        self.write(pb.FACT_TYPE_STARTED, digest=self.digest, event=event, **times)
        if self._at_ms is not None:
            self.record.wake_at_ms = self._at_ms
        self.wait(self._delay_ms)


class Sleep(TimedWait):
    kind = pb.CALL_KIND_SLEEP

    def open(self) -> None:
        """A sleep of `due - now` is skipped once it is over, which shifts the names of a loop."""
        record = self.record
        is_shifted = record.status == pb.CALL_STATUS_OPEN and self.scope.has_inserted
        is_shifted &= self._delay_ms != 0 and not self.journal.is_rolling_back
        is_changed = record.digest not in ("", self.digest) and not record.is_resolved
        if is_changed and (is_shifted or self.run.is_strict):
            self.stop(
                f"sleep {quoted(self.name)} has another duration than in an earlier run: use "
                "ctx.sleep_until with a time from the task's data, a step or ctx.now()"
            )
        super().open()

    def describe(self, suspension: Suspension) -> None:
        if len(suspension.sleeps) < MAX_LABELS:
            suspension.sleeps.append(self.name)


class EventWait(TimedWait):
    kind = pb.CALL_KIND_EVENT
    needs_refresh = True

    def __init__(self, replay: Replay, name: str, mode: Mode, timeout_ms: int | None) -> None:
        super().__init__(replay, name, mode, timeout_ms)
        self._event, self._turn = name, replay.turn

    def start(self, event: str = "") -> None:
        for other in self.replay.waiting:
            if (
                isinstance(other, EventWait)
                and other._event == self._event
                and other._turn != self._turn
            ):
                self.journal.stop(
                    f"{quoted(self.name)} waits for the same event as {quoted(other.name)}, which "
                    "is still open: reuse or cancel the first wait, or use distinct names"
                )
        super().start(self._event)

    def _next_event(self) -> pb.ReceivedEvent | None:
        event, limit = next(iter(self.journal.events.get(self._event, ())), None), self.wake_at_ms
        return event if event and (limit is None or event.at_ms < limit) else None

    def due_at_ms(self, now_ms: int) -> int | None:
        event = self._next_event()
        return event.at_ms if event else super().due_at_ms(now_ms)

    def wake(self) -> None:
        if event := self._next_event():
            self.journal.consume(event)
            self.write(pb.FACT_TYPE_COMPLETED, event=self._event, slot=event.slot)
            self.record.value = event.value
        else:
            self.write(pb.FACT_TYPE_TIMED_OUT, event=self._event)
        self.finish()

    def describe(self, suspension: Suspension) -> None:
        if self._event not in suspension.events:
            suspension.events.append(self._event)


class TimerCall(Call):
    """A timer of the loop that can race with a call. It costs no fact if it is cancelled first."""

    kind = pb.CALL_KIND_TIMER

    def __init__(self, replay: Replay, scope: Scope, timer: Timer) -> None:
        name = scope.claim_after_latest(self.kind, timer.suffix)
        super().__init__(replay, scope, name, Mode.ASYNC)
        self.timer, self.task = timer, timer.task if timer.is_sleep else None
        # Earlier releases did not record a sleep between two steps.
        self.is_harmless = timer.is_sleep and not scope.open_calls

    @property
    def is_live(self) -> bool:
        return super().is_live and not self.timer.handle.cancelled()

    def remaining_ms(self) -> int:
        assert self.run.loop is not None
        return max(0, round((self.timer.handle.when() - self.run.loop.time()) * 1000))

    def start(self) -> None:
        self.wait(None if self.record.HasField("wake_at_ms") else self.remaining_ms())

    def persist(self) -> None:
        if not self.record.HasField("wake_at_ms"):
            self.write(pb.FACT_TYPE_STARTED, delay_ms=(delay_ms := self.remaining_ms()))
            self.record.wake_at_ms = self.journal.now_ms() + delay_ms

    def deliver(self, is_new: bool) -> None:
        super().deliver(is_new)
        del self.scope.open_calls[self]
        has_wait = any(isinstance(one, Wait) for one in self.scope.open_calls)
        if not (self.timer.is_sleep or has_wait):
            self.scope.unseen.append(self)
        self.timer.fire(is_recorded=True)

    def on_seen(self) -> None:
        """It stays expired. Only if it fails the attempt does `restart` give the step more time."""

    def restart(self) -> None:
        self.write(pb.FACT_TYPE_STARTED)


class Now(Call):
    kind, is_harmless = pb.CALL_KIND_NOW, True

    @classmethod
    async def read(cls, replay: Replay, mode: Mode) -> datetime:
        with replay.run.lock:
            scope = outer_scope(replay, "call now()", is_effect=False)
            call = cls(replay, scope, scope.claim_after_latest(cls.kind), mode)
        return time_of(json.loads((await call.outcome()).value))

    def start(self) -> None:
        self.write(pb.FACT_TYPE_COMPLETED, str(self.journal.now_ms()))
        self.finish()


class Patch(Call):
    kind = pb.CALL_KIND_PATCH

    @classmethod
    def applies(cls, replay: Replay, name: str) -> bool:
        """False needs no record, because the task stays past this point."""
        with replay.run.lock:
            scope = outer_scope(replay, "call patched()", is_effect=False)
            call = cls(replay, scope, scope.claim(cls.kind, name)[0], Mode.BLOCKING)
            if call.is_listed:
                return True
            undelivered = (one for one in scope.open_calls if not one.is_delivered and one.is_live)
            is_replaying = any(one.record.order and has_outcome(one.record) for one in undelivered)
            if is_replaying or replay.is_before_position(scope):
                return False
            if not replay.journal.is_rolling_back:
                call.write(pb.FACT_TYPE_COMPLETED)
            return True
