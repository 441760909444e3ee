"""Classifies a failed call: rejected, certainly not applied, or perhaps applied."""

import enum
from http import HTTPStatus

from grpclib.const import Status

from ..errors import PROXY_LIMIT_HINT, RefusedError, TaskmeshError, UnavailableError
from ..gen.task_service_pb2 import Problem
from .channel import RpcError

#: Marks a read that has to wait for other large reads.
LARGE_READ_FIELD = "size"


class CallOutcome(enum.Enum):
    """The outcome of a failed call."""

    REJECTED = enum.auto()
    #: The node is not the leader and could not find one.
    NOT_APPLIED = enum.auto()
    #: The response was lost, so the call may have been applied.
    LOST = enum.auto()


#: The statuses that gRPC or a proxy reports if the node's response did not arrive.
LOST_STATUSES = {
    Status.UNAVAILABLE,
    Status.DEADLINE_EXCEEDED,
    Status.CANCELLED,
    Status.ABORTED,
    Status.UNKNOWN,
    Status.INTERNAL,
    Status.DATA_LOSS,
}


def classify_failure(failure: RpcError) -> tuple[CallOutcome, TaskmeshError]:
    problem = problem_of(failure)
    if failure.http_status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
        message = f"a proxy rejected the request as too large (HTTP 413); {PROXY_LIMIT_HINT}"
        return CallOutcome.REJECTED, RefusedError("body_too_large", message)
    if problem is None:
        reason = f"{failure.status.name}: {failure}"
        if failure.status in LOST_STATUSES:
            return CallOutcome.LOST, no_node(reason)
        code = "not_upgraded" if failure.status is Status.UNIMPLEMENTED else "internal"
        return CallOutcome.REJECTED, UnavailableError(code, f"the call was rejected with {reason}")
    awaits_turn = problem.code == "overloaded" and problem.field == LARGE_READ_FIELD
    if awaits_turn or problem.code in ("not_leader", "no_leader", "wrong_node"):
        return CallOutcome.NOT_APPLIED, error_of(problem)
    if problem.code == "outcome_unknown":
        return CallOutcome.LOST, error_of(problem)
    return CallOutcome.REJECTED, error_of(problem)


def problem_of(failure: object) -> Problem | None:
    """The problem that the node reported, or None if it did not respond."""
    return failure.problem if isinstance(failure, RpcError) else None


def error_of(problem: Problem) -> TaskmeshError:
    kind = RefusedError if problem.http_status < 500 else UnavailableError
    return kind(
        problem.code,
        problem.message,
        field=problem.field or None,
        retry_after=problem.retry_after_ms / 1000 or None,
    )


def no_node(reason: str) -> UnavailableError:
    return UnavailableError("no_node", f"no node responded: {reason}")


def not_accepted(error: TaskmeshError) -> TaskmeshError:
    """Marks a failure after which a write is known to have had no effect."""
    error.args = (f"not accepted: {error}",)
    return error


def outcome_unknown() -> UnavailableError:
    message = "the response was lost: the operation may or may not have been applied"
    return UnavailableError("outcome_unknown", message)
