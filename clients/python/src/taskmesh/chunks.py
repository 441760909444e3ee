"""Converts and validates the values of `CurrentTask.stream`."""

from typing import Any

from .round_trip import untyped_json

MAX_BYTES = 65_536


def chunk_of(value: Any) -> bytes:
    """Returns JSON in UTF-8.

    :raises ValueError: if the mesh cannot store the value
    """
    chunk = untyped_json(value, "chunk").encode()
    if len(chunk) > MAX_BYTES:
        raise ValueError(f"chunk is {len(chunk)} bytes of JSON; the limit is {MAX_BYTES}: split it")
    return chunk
