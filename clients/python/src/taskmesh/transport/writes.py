"""Sends submissions and steps to the leader in batches. Used only in the background loop."""

import asyncio
import secrets
import time
import uuid
from collections.abc import Callable, Sequence
from contextvars import ContextVar

from ..errors import RefusedError, UnavailableError
from ..gen.steps_pb2 import StepWrite
from ..gen.task_service_pb2 import (
    RecordStepsRequest,
    SubmitTaskRequest,
    SubmitTaskResponse,
    SubmitTaskResult,
    SubmitTasksRequest,
    SubmitTasksResponse,
)
from .batcher import Batch, Batcher, BatchResponse
from .delivery import current_delivery
from .mesh import Mesh
from .outcomes import error_of, outcome_unknown

#: The limits of an atomic batch. The mesh also counts options toward the size.
MAX_ATOMIC_ITEMS, MAX_ATOMIC_BYTES = 10_000, 8 * 1_048_576

CROCKFORD = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
#: The two digits of every 10-bit number, which halves the work of encoding an ID.
DIGIT_PAIRS = [high + low for high in CROCKFORD for low in CROCKFORD]

#: Another task of the caller's list needs Redis. A list stays in one batcher, which keeps its order.
list_needs_redis = ContextVar("taskmesh_list_needs_redis", default=False)


def needs_redis(task: SubmitTaskRequest) -> bool:
    return bool(task.idempotency_key or task.unique_key or task.debounce.key or task.after)


class Writes:
    def __init__(self, mesh: Mesh, retry_for: float, now: Callable[[], float]) -> None:
        self._mesh, self._now = mesh, now
        self._submissions = Batcher(
            self._send_submissions, retry_for, now, expires=True, adds_tasks=True
        )
        # During an outage, the leader holds a call that needs Redis, with every task in it.
        self._held_submissions = Batcher(
            self._send_submissions,
            retry_for,
            now,
            expires=True,
            adds_tasks=True,
            ahead=self._submissions,
        )
        # Steps never expire here, because dropping one would repeat its work.
        self._steps = Batcher(self._send_steps, retry_for, now, expires=False)
        self._last_id = 0
        self._retry_for, self._atomic_sender = retry_for, str(uuid.uuid4())

    def submit(self, task: SubmitTaskRequest) -> asyncio.Future[SubmitTaskResponse]:
        """The ID is fixed before the first attempt, so a resent submission stays one task.

        Of the task in the response, only the ID is always set.
        """
        task.id = task.id or self._new_ulid()
        key = task.concurrency_key or task.debounce.key
        is_held = needs_redis(task) or list_needs_redis.get() or self._held_submissions.has_key(key)
        return (self._held_submissions if is_held else self._submissions).add(task, key)

    async def submit_atomic(self, tasks: Sequence[SubmitTaskRequest]) -> list[SubmitTaskResponse]:
        """Stores all of the tasks or none, in one call. Each must have its ID."""
        _require_at_most(len(tasks), MAX_ATOMIC_ITEMS, "items")
        data_bytes = sum(len(task.data.encode()) for task in tasks)
        _require_at_most(data_bytes, MAX_ATOMIC_BYTES, "bytes of data")
        deadline, delivery = self._now() + self._retry_for, current_delivery.get()

        async def send(expires_at_ms: int) -> SubmitTasksResponse:
            response: SubmitTasksResponse = await self._mesh.call(
                lambda node: node.tasks.SubmitTasks,
                lambda sent_before: SubmitTasksRequest(
                    items=tasks,
                    atomic=True,
                    resend=sent_before or (delivery is not None and delivery.is_resend),
                    expires_at_ms=expires_at_ms,
                    brief=True,
                    without_data=True,
                    sender=self._atomic_sender,
                ),
                retry_for=deadline - self._now(),
                is_write=True,
                stream=lambda node: node.tasks.StreamSubmissions,
            )
            return response

        response = await self._mesh.with_log_time_expiry(send)
        outcomes = outcomes_of(tasks, response.results)
        responses = [one for one in outcomes if isinstance(one, SubmitTaskResponse)]
        if len(responses) < len(tasks):
            raise outcome_unknown()
        return responses

    async def record_step(self, step: StepWrite) -> None:
        """Returns once the step is durable. The steps of a task are committed in order."""
        # A step stays in its batch after a timeout.
        if delivery := current_delivery.get():
            delivery.count(1)
        await self._steps.add(step, step.task_id)

    async def _send_submissions(
        self, batch: Batch[SubmitTaskRequest]
    ) -> BatchResponse[SubmitTaskResponse]:
        deadline = self._now() + batch.retry_for
        tasks, deliveries = batch.items, batch.deliveries
        # The positions of the tasks in the request.
        sent = list(range(len(tasks)))
        # An earlier attempt of the parent may have submitted a child.
        may_exist = any(task.parent for task in tasks) or any(one.is_resend for one in deliveries)

        def count(change: int) -> None:
            for index in sent:
                deliveries[index].count(change)

        async def send(expires_at_ms: int) -> SubmitTasksResponse:
            def request(sent_before: bool) -> SubmitTasksRequest:
                sent[:] = [index for index in sent if not deliveries[index].is_withdrawn]
                if not sent:
                    raise withdrawn_error()
                return SubmitTasksRequest(
                    items=[tasks[index] for index in sent],
                    resend=sent_before or batch.was_sent or may_exist,
                    expires_at_ms=expires_at_ms,
                    brief=True,
                    without_data=True,
                    sender=batch.sender,
                    waits_for_redis=not self._mesh.outage.is_fixed,
                )

            response: SubmitTasksResponse = await self._mesh.call(
                lambda node: node.tasks.SubmitTasks,
                request,
                retry_for=deadline - self._now(),
                is_write=True,
                stream=lambda node: node.tasks.StreamSubmissions,
                on_delivery=count,
                waits_out_rate_limit=batch.is_split,
            )
            return response

        response = await self._mesh.with_log_time_expiry(send)
        outcomes = outcomes_of([tasks[index] for index in sent], response.results)
        if len(sent) < len(tasks):
            known = dict(zip(sent, outcomes, strict=True))
            outcomes = [
                known[index] if index in known else withdrawn_error() for index in range(len(tasks))
            ]
        return BatchResponse(outcomes, response.credit_bytes)

    async def _send_steps(self, batch: Batch[StepWrite]) -> BatchResponse[None]:
        request = RecordStepsRequest(steps=batch.items, sender=batch.sender)
        response = await self._mesh.call(
            lambda node: node.tasks.RecordSteps,
            lambda _: request,
            retry_for=batch.retry_for,
            is_write=True,
            stream=lambda node: node.tasks.StreamSteps,
            on_delivery=lambda _: None,
            waits_out_rate_limit=batch.is_split,
        )
        errors = {step.position: error_of(step.problem) for step in response.rejected}
        outcomes = [errors.get(position) for position in range(len(batch.items))]
        return BatchResponse(outcomes, response.credit_bytes)

    def _new_ulid(self) -> str:
        """48 bits of time in milliseconds and 80 random bits (https://github.com/ulid/spec).

        Each is greater than the previous one, because tasks run in the order of their IDs.
        The step is random, because a copy of this process has the same previous ID.
        """
        candidate = (time.time_ns() // 1_000_000) << 80 | secrets.randbits(80)
        self._last_id = max(candidate, self._last_id + 1 + secrets.randbits(60))
        return _ulid_of(self._last_id)


def new_id() -> str:
    """A ULID. Microseconds follow the milliseconds, so that IDs sort in the order of the calls."""
    milliseconds, microseconds = divmod(time.time_ns() // 1_000, 1_000)
    return _ulid_of(milliseconds << 80 | microseconds << 70 | secrets.randbits(70))


def _ulid_of(number: int) -> str:
    return "".join([DIGIT_PAIRS[number >> shift & 1023] for shift in range(120, -1, -10)])


def time_ms_of(id: str) -> int:
    """When a ULID was generated."""
    return sum(CROCKFORD.index(digit) << 5 * at for at, digit in enumerate(id.upper()[9::-1]))


def _require_at_most(amount: int, maximum: int, unit: str) -> None:
    if amount > maximum:
        remedy = "split it, or submit it without atomic"
        message = f"the atomic batch has {amount} {unit}; the maximum is {maximum}: {remedy}"
        raise RefusedError("too_many_items", message, field="items")


def withdrawn_error() -> UnavailableError:
    return UnavailableError("no_node", "not accepted: the call timed out before it was sent")


def outcomes_of(
    tasks: Sequence[SubmitTaskRequest], results: Sequence[SubmitTaskResult]
) -> list[SubmitTaskResponse | Exception]:
    """Expands a brief response. A missing or malformed result leaves the outcome unknown."""
    outcomes: list[SubmitTaskResponse | Exception] = []
    for task, result in zip(tasks, results, strict=False):
        kind = result.WhichOneof("outcome")
        like = outcomes[result.like] if kind == "like" and result.like < len(outcomes) else None
        if kind == "submitted":
            outcomes.append(result.submitted)
        elif kind == "refused":
            outcomes.append(error_of(result.refused))
        elif isinstance(like, SubmitTaskResponse) and like.created:
            response = SubmitTaskResponse(created=True, index=like.index)
            response.task.id = task.id
            outcomes.append(response)
        else:
            outcomes.append(outcome_unknown())
    return outcomes + [outcome_unknown() for _ in tasks[len(outcomes) :]]
