"""Reads PEM data that is given as text or as the path of a file."""

import base64
import binascii
import os
import re
import tempfile
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ..errors import invalid
from ..redaction import redact

Source = str | Path

BLOCK = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----([^-]+)-----END \1-----")
MFD_CLOEXEC = 1
CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----([^-]+)-----END CERTIFICATE-----")
#: A line of a key that has lost its header, or of PEM text that was encoded again.
ENCODED_LINE = re.compile(r"(?=[^.]*[A-Z])[A-Za-z0-9+/]{64}")


def is_text(source: Source) -> bool:
    return isinstance(source, str) and ("-----BEGIN" in source or "-----END" in source)


def name_of(source: Source) -> str:
    """For messages. Any value may be a key that was passed in the wrong place or form."""
    name = str(source)
    if is_text(name):
        return "<PEM text>"
    is_suspect = ENCODED_LINE.search(name) and not os.path.exists(name)
    return "<hidden value>" if is_suspect else redact(name)


def read(source: Source) -> bytes:
    """:raises RefusedError: "invalid_field", for a file that cannot be read"""
    if is_text(source):
        return _normalized(str(source))
    try:
        return Path(source).read_bytes()
    except OSError as error:
        reason = error.strerror
    # The original error has the path, which may be a key.
    raise invalid("tls", f"cannot be read: {reason}: {name_of(source)}; pass a path or PEM text")


@contextmanager
def path_of(source: Source) -> Iterator[Source]:
    """The ssl module loads keys only from paths. On Linux, text stays in memory."""
    if not is_text(source):
        yield source
    elif (descriptor := _open_memory_file()) >= 0:
        with open(descriptor, "wb", buffering=0) as file:
            file.write(read(source))
            yield f"/proc/self/fd/{file.fileno()}"
    else:
        with tempfile.TemporaryDirectory() as private_folder:
            (path := Path(private_folder, "pem")).write_bytes(read(source))
            yield path


def _open_memory_file() -> int:
    """A file descriptor, or -1 if the system has no files in memory."""
    if not os.path.isdir("/proc/self/fd"):
        return -1
    if hasattr(os, "memfd_create"):
        return os.memfd_create("taskmesh-pem")
    # Builds that target an old C library, such as conda's, lack the wrapper.
    import ctypes

    create = getattr(ctypes.CDLL(None), "memfd_create", None)
    return -1 if create is None else int(create(b"taskmesh-pem", MFD_CLOEXEC))


def certificates_in(source: Source) -> list[bytes]:
    """In DER; none if the data is corrupt."""
    try:
        return [base64.b64decode(body) for body in CERTIFICATE.findall(read(source))]
    except binascii.Error:
        return []


def _normalized(text: str) -> bytes:
    """Hosting platforms store a line break as a literal `\\n` or as a space."""
    lines: list[str] = []
    for label, body in BLOCK.findall(text):
        encoded = re.sub(r"\\+[nr]|\s", "", body)
        lines += f"-----BEGIN {label}-----", *textwrap.wrap(encoded, 64), f"-----END {label}-----"
    return "\n".join([*lines, ""]).encode()
