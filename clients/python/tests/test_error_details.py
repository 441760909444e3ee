"""The codes and chains of exceptions, as a worker reports them and a client reads them."""

import socket
import ssl
from uuid import uuid4

import pytest
from conftest import eventually
from handlers import app

from taskmesh import ErrorCause, TaskFailedError
from taskmesh.worker.attempt import failure_of
from taskmesh.worker.error_details import MAX_CAUSES, MAX_MESSAGE_LENGTH, details_of


def causes_of(error: BaseException) -> list[tuple[str, int, str, str]]:
    causes = map(ErrorCause.of, failure_of(error).error.details.causes)
    return [(one.relation, one.depth, one.name, one.message) for one in causes]


def test_a_plain_exception_has_no_details() -> None:
    assert not failure_of(ValueError("plain")).error.HasField("details")


def test_causes_contexts_and_members_are_listed_depth_first() -> None:
    member = KeyError("id")
    member.__context__ = ValueError("first")
    error = RuntimeError("outer")
    error.__context__ = TypeError("replaced by the cause")
    error.__cause__ = ExceptionGroup("both", [member, OSError("disk")])

    assert causes_of(error) == [
        ("cause", 1, "ExceptionGroup", "both"),
        ("member", 2, "KeyError", "'id'"),
        ("context", 3, "ValueError", "first"),
        ("member", 2, "OSError", "disk"),
    ]


def test_raise_from_none_hides_the_context() -> None:
    error = RuntimeError("outer")
    error.__context__ = ValueError("secret")
    error.__cause__ = None

    assert details_of(error) is None


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (OSError(2, "missing"), "ENOENT"),
        (OSError(99_999, "unknown"), "99999"),
        (socket.gaierror(socket.EAI_NONAME, "unknown host"), "EAI_NONAME"),
        (ssl.SSLError(1, "handshake"), ""),
        (type("HttpError", (Exception,), {"code": 503})(), "503"),
    ],
)
def test_the_error_code_is_extracted(error: Exception, code: str) -> None:
    assert failure_of(error).error.details.code == code


def test_cycles_and_long_chains_are_limited() -> None:
    first = last = ValueError("x" * 10_000)
    first.__cause__ = first
    assert causes_of(first) == []

    for _ in range(100):
        last, cause = ValueError("x" * 10_000), last
        last.__cause__ = cause
    assert [len(message) for *_, message in causes_of(last)] == [MAX_MESSAGE_LENGTH] * MAX_CAUSES


def test_a_cause_that_cannot_be_read_keeps_its_name() -> None:
    class Hostile(Exception):
        @property
        def code(self) -> str:
            raise RuntimeError

        def __str__(self) -> str:
            raise RuntimeError

    error = ValueError("outer")
    error.__cause__ = Hostile()

    assert causes_of(error) == [("cause", 1, "Hostile", "the exception cannot be formatted")]


@pytest.mark.usefixtures("worker")
def test_a_connection_error_is_stored_and_found_by_its_code() -> None:
    queue = uuid4().hex
    handle = app.submit("connect_to_closed_port", queue=queue, max_attempts=1)

    with pytest.raises(TaskFailedError) as failed:
        handle.result(timeout=60)

    [cause] = failed.value.task.error_causes
    assert (cause.name, cause.code) == ("ConnectionRefusedError", "ECONNREFUSED")
    eventually(
        "the search finds the task",
        lambda: len(list(app.list(queue=queue, error="ECONNREFUSED"))) == 1,
    )
