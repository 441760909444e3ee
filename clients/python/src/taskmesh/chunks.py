"""Converts and validates the values of `CurrentTask.stream`."""

from typing import Any

from .round_trip import untyped_json
from .validation import DEPTH_RULE, MAX_JSON_DEPTH, is_too_deep

MAX_BYTES = 65_536


def chunk_of(value: Any) -> bytes:
    """Returns JSON in UTF-8.

    :raises ValueError: if the mesh cannot store the value
    """
    text = untyped_json(value, "chunk")
    if len(chunk := text.encode()) > MAX_BYTES:
        raise ValueError(f"chunk is {len(chunk)} bytes of JSON; the limit is {MAX_BYTES}: split it")
    # The mesh would reject the whole call, which has the chunks of other tasks too.
    if text.count("[") + text.count("{") > MAX_JSON_DEPTH and is_too_deep(text):
        raise ValueError(f"chunk {DEPTH_RULE}")
    return chunk
