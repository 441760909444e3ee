"""A task's journal: the state of its calls, and the facts that this run appends."""

import asyncio
import json
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import NoReturn

from ..errors import RefusedError, TaskmeshError, TaskStoppedError
from ..gen import workflow_pb2 as pb
from ..gen.steps_pb2 import STEP_KIND_FACT, StepWrite
from .mode import Mode, Signal
from .names import quoted
from .run import Interrupted, Run

STATUS_AFTER = {
    pb.FACT_TYPE_STARTED: pb.CALL_STATUS_OPEN,
    pb.FACT_TYPE_TRY_FAILED: pb.CALL_STATUS_OPEN,
    pb.FACT_TYPE_COMPLETED: pb.CALL_STATUS_COMPLETED,
    pb.FACT_TYPE_FAILED: pb.CALL_STATUS_FAILED,
    pb.FACT_TYPE_TIMED_OUT: pb.CALL_STATUS_TIMED_OUT,
}


def has_outcome(record: pb.Call) -> bool:
    return record.status not in (pb.CALL_STATUS_UNSPECIFIED, pb.CALL_STATUS_OPEN)


def apply_fact(record: pb.Call, fact: pb.Fact, value: str) -> None:
    """The part of the mesh's fold that a run needs of its own facts."""
    record.is_seen |= fact.type == pb.FACT_TYPE_SEEN
    if fact.type == pb.FACT_TYPE_DECLARED or fact.type in STATUS_AFTER:
        record.reversal = fact.reversal
    if fact.type in STATUS_AFTER:
        record.status, record.value = STATUS_AFTER[fact.type], value
        record.digest = fact.digest or record.digest
        record.child_id = fact.child_id or record.child_id
        record.has_failures = fact.has_failures
        record.failed_tries += fact.type == pb.FACT_TYPE_TRY_FAILED


class Journal:
    """Safe to use from any thread. Callbacks run with the run's lock."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self.calls: dict[tuple[int, str], pb.Call] = {}
        #: Those that no wait has consumed, by name and in the order of arrival.
        self.events: dict[str, list[pb.ReceivedEvent]] = {}
        #: The latest response, apart from its calls and events.
        self.state = pb.SyncWorkflowResponse()
        #: Why a resumed run could not read it. That fails only a handler that makes a call.
        self.load_error: TaskmeshError | None = None
        #: Whether the run has committed a step, started a wait or submitted a child.
        self.has_progressed = False
        self.sequence = 0
        self._clock_offset_ms = (time.time() - time.monotonic()) * 1000
        self._consumed: set[str] = set()
        self._unsent: list[StepWrite] = []
        self._waiters: list[tuple[int, Callable[[], object]]] = []
        #: Set while the callbacks of a write are running.
        self._deferred: list[Callable[[], object]] | None = None
        #: The sequence up to which facts are durable.
        self._durable = 0
        self._is_sending = False

    @property
    def is_rolling_back(self) -> bool:
        return self.state.HasField("rollback")

    @property
    def is_durable(self) -> bool:
        return self._durable >= self.sequence

    def now_ms(self) -> int:
        """The mesh's clock, or the local one before the first response."""
        return round(time.monotonic() * 1000 + self._clock_offset_ms)

    def consume(self, event: pb.ReceivedEvent) -> None:
        self._consumed.add(event.slot)
        self.events[event.name].remove(event)

    def append(self, fact: pb.Fact, value: str = "") -> None:
        task = self._run.assigned
        with self._run.lock:
            fact.sequence = self.sequence = self.sequence + 1
            write = StepWrite(task_id=task.task_id, fence=task.fence, fact=fact, value=value)
            write.kind = STEP_KIND_FACT
            self._unsent.append(write)
            self._start_sending()

    def after(self, callback: Callable[[], object]) -> None:
        """Calls it once all facts so far are durable, or the run has halted."""
        with self._run.lock:
            if self.is_durable:
                callback()
            else:
                self._waiters.append((self.sequence, callback))

    def defer(self, callback: Callable[[], object]) -> bool:
        """Returns whether the callbacks of a write are running. It then calls this one last."""
        if self._deferred is not None:
            self._deferred.append(callback)
        return self._deferred is not None

    async def flush(self, mode: Mode) -> None:
        if not self.is_durable:
            self.after((signal := Signal(mode)).set)
            await signal.wait()
        if self._run.is_halted:
            raise Interrupted("the attempt has ended")

    def stop(self, reason: str, at: pb.Fact | None = None, halts: bool = False) -> NoReturn:
        """:param at: names the call that an operator can resolve"""
        with self._run.lock:
            if self._run.error is None:
                fact = pb.Fact()
                fact.MergeFrom(at or fact)
                fact.type = pb.FACT_TYPE_STOPPED
                self.append(fact, json.dumps(reason))
            self._run.fail(TaskStoppedError(reason), halts)

    def obey(self, stop: pb.Stop) -> NoReturn:
        if stop.is_recorded:
            self._run.fail(TaskStoppedError(stop.reason))
        self.stop(stop.reason, pb.Fact(kind=stop.kind, name=stop.name))

    def give_up(self, error: Exception) -> NoReturn:
        """Ends a run that cannot read or write its journal."""
        self._run.fail(error, halts=True)

    def _start_sending(self) -> None:
        if not self._is_sending:
            self._is_sending = True
            # The facts of all branches share a call, so it must not have the context of one.
            Context().run(self._run.connection.background.start, self._send_all())

    # The remaining methods run in the background loop.

    async def load(self) -> None:
        try:
            self.calls = await self.sync(is_refresh=False)
        except TaskmeshError as error:
            self.load_error = error

    async def sync(
        self, waits: Sequence[pb.Call] = (), is_refresh: bool = True
    ) -> dict[tuple[int, str], pb.Call]:
        """Updates the events and the state, and returns the listed calls.

        :param waits: get their `ready`. Only those that started before the request may use it
        """
        task, pages = self._run.assigned, list[pb.SyncWorkflowResponse]()
        request = pb.SyncWorkflowRequest(id=task.task_id, fence=task.fence, is_refresh=is_refresh)
        while not pages or request.cursor:
            pages.append(await self._run.read(lambda node: node.tasks.SyncWorkflow, request))
            request.cursor = pages[-1].next_cursor
            if len(pages) == 1:
                self._clock_offset_ms = pages[0].now_ms - time.monotonic() * 1000
        listed: dict[tuple[int, str], pb.Call] = {
            (one.kind, one.name): one for page in pages for one in page.calls
        }
        with self._run.lock:
            self.state, self.events = pages[0], {}
            for wait in waits:
                if (fresh := listed.get((wait.kind, wait.name))) and fresh.HasField("ready"):
                    wait.ready.CopyFrom(fresh.ready)
            for event in (one for page in pages for one in page.events):
                if event.slot not in self._consumed:
                    self.events.setdefault(event.name, []).append(event)
        return listed

    async def _send_all(self) -> None:
        """One group is in flight at a time, so the durable facts are always a prefix."""
        while True:
            with self._run.lock:
                group, self._unsent = self._unsent, []
            with suppress(Interrupted):
                await self._send(group)
            with self._run.lock:
                self._durable = group[-1].fact.sequence
                self._notify_waiters()
                if not self._unsent:
                    self._is_sending = False
                    return

    def _notify_waiters(self) -> None:
        waiters, self._waiters, self._deferred = self._waiters, [], []
        for sequence, callback in waiters:
            if sequence <= self._durable:
                callback()
            else:
                self._waiters.append((sequence, callback))
        deferred, self._deferred = self._deferred, None
        for callback in deferred:
            callback()

    async def _send(self, group: list[StepWrite]) -> None:
        try:
            await (
                self._write(group[0])
                if len(group) == 1
                else asyncio.gather(*map(self._write, group))
            )
        except Exception as error:
            self.give_up(error)

    async def _write(self, write: StepWrite) -> None:
        try:
            await self._run.retrying(partial(self._run.connection.record_step, write))
        except RefusedError as error:
            if error.code not in ("invalid_field", "too_many_items"):
                raise
            fact = write.fact
            at = pb.Fact(kind=fact.kind, name=fact.name, scope=fact.scope, key=fact.key)
            at.is_nested, at.reversal = fact.is_nested, fact.reversal
            remedy = "store less or split the work among children, deploy and retry the task"
            self.stop(f"{quoted(fact.name)} cannot be recorded ({error}): {remedy}", at, halts=True)
