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


def with_step(chunk: bytes, step: str, restarted: bool) -> bytes:
    """Adds the line that the mesh expects before the JSON."""
    return f"{'!' if restarted else '='}{step}\n".encode() + chunk if step or restarted else chunk


def fields_of(chunk: bytes) -> dict[str, Any]:
    """Reverses `with_step`, as the mesh does for a `StreamItem`."""
    line, _, text = (
        chunk.decode().partition("\n") if chunk[0] in b"!=" else ("", "", chunk.decode())
    )
    return {"chunk": text, "step": line[1:], "restarted": line.startswith("!")}
