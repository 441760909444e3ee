"""The code of an exception and the exceptions that it wraps, as the mesh stores them."""

import errno
import socket
import ssl
from collections.abc import Iterator
from itertools import islice

from ..errors import message_of
from ..gen import task_pb2
from ..log_text import sanitize_text

MAX_CAUSES = 16
MAX_NAME_LENGTH = 128
MAX_MESSAGE_LENGTH = 512

ADDRESS_ERRORS = {value: name for name, value in vars(socket).items() if name.startswith("EAI_")}


def details_of(error: BaseException) -> task_pb2.ErrorDetails | None:
    """None if the exception has no code and wraps nothing."""
    causes = list(islice(_causes(error, 1, {id(error): error}), MAX_CAUSES))
    code = _code_of(error)
    return task_pb2.ErrorDetails(code=code, causes=causes) if code or causes else None


def _causes(
    error: BaseException, depth: int, seen: dict[int, BaseException]
) -> Iterator[task_pb2.ErrorCause]:
    """Depth first. It is lazy, so the caller's limit also limits the recursion."""
    for relation, wrapped in _wrapped_by(error):
        if id(wrapped) in seen:
            continue
        seen[id(wrapped)] = wrapped
        # The members of a group have their own entries.
        message = (
            _attribute(wrapped, "message")
            if isinstance(wrapped, BaseExceptionGroup)
            else message_of(wrapped)
        )
        yield task_pb2.ErrorCause(
            relation=relation,
            depth=depth,
            name=sanitize_text(type(wrapped).__name__, MAX_NAME_LENGTH),
            message=sanitize_text(message, MAX_MESSAGE_LENGTH) if isinstance(message, str) else "",
            code=_code_of(wrapped),
        )
        yield from _causes(wrapped, depth + 1, seen)


def _wrapped_by(error: BaseException) -> Iterator[tuple[str, BaseException]]:
    """Follows the same links as a traceback, so `raise ... from None` hides the context."""
    if isinstance(cause := _attribute(error, "__cause__"), BaseException):
        yield "ERROR_RELATION_CAUSE", cause
    elif _attribute(error, "__suppress_context__") is not True and isinstance(
        context := _attribute(error, "__context__"), BaseException
    ):
        yield "ERROR_RELATION_CONTEXT", context
    members = _attribute(error, "exceptions") if isinstance(error, BaseExceptionGroup) else ()
    for member in members[:MAX_CAUSES] if isinstance(members, tuple) else ():
        if isinstance(member, BaseException):
            yield "ERROR_RELATION_MEMBER", member


def _code_of(error: BaseException) -> str:
    number = _attribute(error, "errno") if isinstance(error, OSError) else None
    code: object
    # The numbers of TLS and resolver errors are not those of the operating system.
    if isinstance(error, ssl.SSLError):
        code = _attribute(error, "reason")
    elif isinstance(number, int) and not isinstance(error, socket.herror):
        names = ADDRESS_ERRORS if isinstance(error, socket.gaierror) else errno.errorcode
        code = names.get(number, number)
    else:
        code = _attribute(error, "code")
    if isinstance(code, int) and not isinstance(code, bool) and code.bit_length() <= 64:
        return str(int(code))
    return sanitize_text(code, MAX_NAME_LENGTH) if isinstance(code, str) else ""


def _attribute(error: BaseException, name: str) -> object:
    """A property may raise anything."""
    try:
        return getattr(error, name)
    except Exception:
        return None
