"""Converts and validates the values of `CurrentTask.stream`."""

from collections import deque
from contextlib import suppress
from typing import Any

from .round_trip import untyped_json
from .validation import DEPTH_RULE, MAX_JSON_DEPTH, is_too_deep

MAX_BYTES = 65_536
MAX_HALVES = 100
#: Takes the number of a chunk that is never sent, so that the stream gets a gap.
GAP = b""
#: The step of a chunk that any of several running steps may have caused. It is never restarted.
SHARED_STEP = "taskmesh:shared"


class SplitCharacters:
    """JSON from a JavaScript service can split a character into two surrogates, and UTF-8 cannot
    hold one. The first half waits for the string that continues it.
    """

    def __init__(self) -> None:
        #: Each with its path, and with the step and numbers around it, such as a choice's index.
        self._halves: deque[tuple[str, str, str]] = deque(maxlen=MAX_HALVES)

    def encode(self, value: Any, step: str = "") -> bytes:
        """Like `chunk_of`. A half that has no partner becomes U+FFFD, or is dropped."""
        with suppress(ValueError):
            return chunk_of(value)
        with suppress(RecursionError):
            value = self._joined(value, "", step)
        return chunk_of(value)

    def _joined(self, value: Any, path: str, source: str) -> Any:
        if isinstance(value, str):
            return self._whole(value, path, source)
        if not isinstance(value, dict) and type(value) not in (list, tuple):
            return value
        entries = value if isinstance(value, dict) else dict(enumerate(value))
        source += str([one for one in entries.values() if type(one) is int])
        joined = {key: self._joined(one, f"{path}.{key}", source) for key, one in entries.items()}
        return joined if isinstance(value, dict) else list(joined.values())

    def _whole(self, text: str, path: str, source: str) -> str:
        if self._halves and "\udc00" <= text[:1] <= "\udfff":
            # The latest half whose place is most alike.
            held = max(reversed(self._halves), key=lambda one: (one[1] == path, one[2] == source))
            self._halves.remove(held)
            text = held[0] + text
        if "\ud800" <= text[-1:] <= "\udbff":
            self._halves.append((text[-1], path, source))
            text = text[:-1]
        return text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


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
    if chunk == GAP:
        return {"gap": True}
    line, _, text = (
        chunk.decode().partition("\n") if chunk[0] in b"!=" else ("", "", chunk.decode())
    )
    return {"chunk": text, "step": line[1:], "restarted": line.startswith("!")}
