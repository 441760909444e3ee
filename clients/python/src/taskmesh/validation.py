"""The mesh's rules for a submission, for callers that will not be there to receive a rejection.

They mirror src/contract/input/define-task.ts. A test compares the two.
"""

import json
import re
import time
from typing import Any

from .errors import invalid
from .gen.task_service_pb2 import SubmitTaskRequest

DAY_MS = 86_400_000
MAX_AHEAD_MS = 3_660 * DAY_MS
YEAR_1990_MS = 631_152_000_000
MAX_TYPE_LENGTH, MAX_TEXT_LENGTH = 128, 256
MIN_LEASE_SECONDS, MAX_LEASE_SECONDS = 0.1, 3600
MAX_PRIORITY, MAX_ATTEMPTS = 9, 1_000
MAX_LABELS, MAX_METADATA, MAX_DEPENDENCIES = 16, 16, 10_000
MAX_USES, MAX_JSON_DEPTH = 8, 100
#: The range and the default of the mesh's `limits.bodyBytes`.
MIN_DATA_LIMIT_BYTES, DEFAULT_DATA_LIMIT_BYTES = 2**10, 2**20

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
NAME_RULE = "must be 1 to 63 letters, digits, '.', '_' or '-', starting with a letter or digit"
DEPTH_RULE = f"must be nested at most {MAX_JSON_DEPTH} levels deep"
TASK_ID = re.compile(r"[0-9A-HJKMNP-TV-Z]{26}", re.IGNORECASE | re.ASCII)
CONTROL_CHARACTER = re.compile(r"[\x00-\x1f\x7f-\x9f]")


def validate(task: SubmitTaskRequest) -> None:
    """Applies the rules that depend on neither the mesh's settings nor its state.

    :raises RefusedError: "invalid_field"
    """
    _check_text("type", task.type, MAX_TYPE_LENGTH)
    _require(not task.queue or NAME.fullmatch(task.queue), "queue", NAME_RULE)
    _require(task.priority <= MAX_PRIORITY, "priority", f"must be 0 to {MAX_PRIORITY}")
    if task.HasField("max_attempts"):
        rule = f"must be 1 to {MAX_ATTEMPTS}"
        _require(1 <= task.max_attempts <= MAX_ATTEMPTS, "max_attempts", rule)
    _require(0 <= task.backoff.jitter <= 1, "backoff.jitter", "must be 0 to 1")
    for field in ("idempotency_key", "unique_key"):
        if key := getattr(task, field):
            _check_text(field, key)
    if task.HasField("concurrency_key"):
        _check_text("concurrency_key", task.concurrency_key)
    counts = {"requires": MAX_LABELS, "metadata": MAX_METADATA, "after": MAX_DEPENDENCIES}
    for field, limit in counts.items():
        _require(len(getattr(task, field)) <= limit, field, f"must have at most {limit} entries")
    for label in task.requires:
        _check_text("requires", label, MAX_TYPE_LENGTH)
    for name, text in task.metadata.items():
        _require(NAME.fullmatch(name), "metadata", f"has an invalid key: each key {NAME_RULE}")
        _check_text(f"metadata.{name}", text)
    _require(all(map(TASK_ID.fullmatch, task.after)), "after", "must contain handles or task IDs")
    if task.on_dependency_failure:
        _require(task.after, "on_dependency_failure", "can only be used with after")
    _require(len(task.uses.items) <= MAX_USES, "uses", f"must name at most {MAX_USES} limits")
    for use in task.uses.items:
        _require(NAME.fullmatch(use.name), "uses", f"has an invalid name: each name {NAME_RULE}")
        _require(use.amount >= 1, f"uses.{use.name}", "must be at least 1, or omitted")
    if task.HasField("on_dead"):
        _check_text("on_dead", task.on_dead.type, MAX_TYPE_LENGTH)
    if task.HasField("debounce"):
        _check_debounce(task)
    _check_times(task)
    if is_too_deep(task.data or "null"):
        raise invalid("data", DEPTH_RULE)


def is_too_deep(text: str) -> bool:
    return _exceeds_depth(
        json.loads(text, object_pairs_hook=_values_of_unique_keys), MAX_JSON_DEPTH
    )


def _check_debounce(task: SubmitTaskRequest) -> None:
    debounce = task.debounce
    _check_text("debounce.key", debounce.key)
    if debounce.HasField("max_delay_ms"):
        rule = "must be at least debounce.delay"
        _require(debounce.max_delay_ms >= debounce.delay_ms, "debounce.max_delay", rule)
    _require(not task.parent, "debounce", "is not supported for a child task: set child=False")
    present = {field.name.removesuffix("_ms") for field, _ in task.ListFields()}
    for field in ("delay", "run_at", "deadline", "unique_key", "after"):
        _require(field not in present, field, "cannot be combined with debounce: omit one of them")


def _check_times(task: SubmitTaskRequest) -> None:
    for field, ms, max_ms in (
        ("timeout", task.timeout_ms, DAY_MS),
        ("backoff.delay", task.backoff.delay_ms, DAY_MS),
        ("backoff.max", task.backoff.max_ms, DAY_MS),
        ("delay", task.delay_ms, MAX_AHEAD_MS),
        ("deadline", task.deadline_ms, MAX_AHEAD_MS),
        ("debounce.delay", task.debounce.delay_ms, MAX_AHEAD_MS),
        ("debounce.max_delay", task.debounce.max_delay_ms, MAX_AHEAD_MS),
        ("retention.completed", task.retention.completed_ms, MAX_AHEAD_MS),
        ("retention.dead", task.retention.dead_ms, MAX_AHEAD_MS),
    ):
        _require(0 <= ms <= max_ms, field, f"must be 0 to {max_ms // 1000} seconds")
    wait_ms = task.delay_ms
    if task.HasField("run_at_ms"):
        _require(not task.HasField("delay_ms"), "run_at", "cannot be combined with delay")
        is_plausible = task.run_at_ms == 0 or task.run_at_ms >= YEAR_1990_MS
        _require(is_plausible, "run_at", "is before 1990: for a duration, use delay")
        wait_ms = max(0, task.run_at_ms - time.time_ns() // 1_000_000)
        _require(wait_ms <= MAX_AHEAD_MS, "run_at", "must be within ten years")
    if task.HasField("deadline_ms"):
        _require(task.deadline_ms > wait_ms, "deadline", "must be later than the start time")


def _check_text(field: str, text: str, max_length: int = MAX_TEXT_LENGTH) -> None:
    # The mesh counts UTF-16 code units.
    length = len(text.encode("utf-16-le")) // 2
    _require(1 <= length <= max_length, field, f"must have 1 to {max_length} characters")
    rule = "must have no control characters, such as NUL, tab or a line break"
    _require(not CONTROL_CHARACTER.search(text), field, rule)


def _values_of_unique_keys(pairs: list[tuple[str, Any]]) -> list[Any]:
    rule = 'has keys that are equal in JSON, such as 1 and "1": use only strings'
    _require(len(dict(pairs)) == len(pairs), "data", rule)
    return [value for _, value in pairs]


def _exceeds_depth(value: Any, levels: int) -> bool:
    if not isinstance(value, list):
        return False
    return levels == 0 or any(_exceeds_depth(item, levels - 1) for item in value)


def _require(condition: object, field: str, rule: str) -> None:
    if not condition:
        raise invalid(field, rule)
