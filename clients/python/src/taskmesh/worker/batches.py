"""Collects the attempts that the leader has put in a batch, and gives them one slot."""

import asyncio
from collections.abc import Callable, Iterable
from typing import Any

from ..client.app import Task
from ..client.batch import BatchContext
from ..errors import invalid
from ..gen.batch_pb2 import BatchType
from ..gen.external_worker_service_pb2 import TaskToRun
from .attempt import Attempt, Outcome, combined
from .batch_call import BatchCall

#: The mesh's limit on a worker's slots times the size of a batch.
MAX_BATCHED_TASKS = 10_000
#: The leader adds tasks until a batch's wait is over, and the last ones are then still in transit.
TRANSIT_SECONDS = 0.05
#: A batch that does not wait has its final size. A task is missing only if it has ended on the way.
MISSING_SECONDS = 1.0


class BatchAttempt(Attempt):
    """One call of a batch handler, which slots, runners and time limits treat as one attempt.

    It has no report. Each of its members has its own.
    """

    current: BatchContext

    def __init__(self, members: list[Attempt]) -> None:
        first = members[0]
        assigned = TaskToRun(type=first.assigned.type)
        super().__init__(assigned, first._lease, first._on_begin, first._on_finish)
        self.current, self._members = BatchContext(), members
        self._holders = set(members)
        for one in members:
            one.batch, one.interrupt = self, self._on_member_stopped

    def __str__(self) -> str:
        return f"a batch of {len(self._members)} {self.assigned.type} tasks"

    @property
    def members(self) -> list[Attempt]:
        return self._members

    def is_released_by(self, member: Attempt) -> bool:
        self._holders.discard(member)
        return not self._holders

    def begin(self) -> bool:
        self._members = [one for one in self._members if one.begin()]
        if not self._members:
            return False
        timeouts = (one.assigned.timeout_ms for one in self._members)
        self.assigned.timeout_ms = min(filter(None, timeouts), default=0)
        self.start_clock()
        self._on_begin(self)
        return True

    def process_start_limit(self) -> float:
        return min(one.process_start_limit() for one in self._members)

    async def prepare_coroutine(self, task: Task[..., Any]) -> None:
        """Its tasks have no steps to read."""

    async def run_coroutine(self, task: Task[..., Any]) -> Outcome:
        return combined(await self._call(task).run_coroutine())

    def run_function(self, task: Task[..., Any]) -> Outcome:
        return combined(self._call(task).run_function())

    def _call(self, task: Task[..., Any]) -> BatchCall:
        return BatchCall(task, self.current, [(one.scope, one.current) for one in self._members])

    def finish(self, outcome: Outcome) -> None:
        outcomes = outcome.get("each") or [outcome] * len(self._members)
        super().finish(outcome)
        for one, own in zip(self._members, outcomes, strict=True):
            one.current.saw_cancellation |= self.current.saw_cancellation
            one.finish(own)

    def failed_outside_handler(self, name: str, error: Exception | str, **options: Any) -> Outcome:
        return combined(
            [one.failed_outside_handler(name, error, **options) for one in self._members]
        )

    def _on_member_stopped(self) -> None:
        if all(one.is_stopped for one in self._members):
            self.stop()
            for one in self._members:
                one.pending_abort = self.pending_abort


class Batches:
    """Used only in the background loop.

    :param on_ready: receives a batch that is full, or whose wait is over
    """

    def __init__(self, types: Iterable[BatchType], on_ready: Callable[[Attempt], object]) -> None:
        self._types = {one.type: one for one in types}
        self._on_ready = on_ready
        self._forming: dict[int, tuple[list[Attempt], asyncio.TimerHandle]] = {}

    def takes(self, attempt: Attempt) -> bool:
        return attempt.assigned.type in self._types

    def add(self, attempt: Attempt) -> None:
        batch, attempt.batch = attempt.assigned.batch, None
        if batch.id not in self._forming:
            declared = self._types[attempt.assigned.type]
            is_open = declared.wait_ms > 0 and batch.size == declared.size
            seconds = declared.wait_ms / 1000 + TRANSIT_SECONDS if is_open else MISSING_SECONDS
            timer = asyncio.get_running_loop().call_later(seconds, self._close, batch.id)
            self._forming[batch.id] = [], timer
        arrived, _ = self._forming[batch.id]
        arrived.append(attempt)
        if len(arrived) >= batch.size:
            self._close(batch.id)

    def remove_all(self) -> list[Attempt]:
        return [one for id in list(self._forming) for one in self._remove(id)]

    def _close(self, id: int) -> None:
        if members := self._remove(id):
            self._on_ready(BatchAttempt(members))

    def _remove(self, id: int) -> list[Attempt]:
        arrived, timer = self._forming.pop(id)
        timer.cancel()
        return [one for one in arrived if not one.is_stopped]


def check_capacity(types: Iterable[BatchType], concurrency: int) -> None:
    for one in types:
        if concurrency * one.size > MAX_BATCHED_TASKS:
            rule = f"times the batch size of {one.type} must be at most {MAX_BATCHED_TASKS}"
            raise invalid("concurrency", f"{rule}, not {concurrency} x {one.size}: lower either")
