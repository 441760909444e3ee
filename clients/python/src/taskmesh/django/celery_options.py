"""Translates the options of Celery's `apply_async` to those of a submission."""

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any

from ..client.base import positive_seconds
from ..errors import converting, invalid
from ..steps.current_task import CurrentTask
from ..times import seconds_of
from .registry import DjangoOptions, app
from .unsupported import unsupported_option

#: Metadata for the options that the worker applies. Unlike `expires`, the mesh's `deadline`
#: would also stop a task that has started.
EXPIRES_AT, EXPIRES_IN = "celery.expires_at", "celery.expires_in"
SOFT_TIME_LIMIT, IGNORE_RESULT = "celery.soft_time_limit", "celery.ignore_result"
#: Options that are accepted with the one value that describes what taskmesh does.
FIXED_OPTIONS = {"serializer": "json", "retry": True, "track_started": True, "typing": True}


def translate(
    call: str, celery_options: Mapping[str, Any], base: Mapping[str, Any]
) -> dict[str, Any]:
    """Adds Celery's options, or native ones, to the native options in `base`.

    :param call: the function that received them, for error messages
    """
    options = dict(base)
    metadata = dict(base.get("metadata") or {})
    for name, value in celery_options.items():
        if value is None or (name in FIXED_OPTIONS and FIXED_OPTIONS[name] == value):
            continue
        if name == "countdown":
            with converting(name, value, "a number of seconds"):
                options["delay"] = max(0, seconds_of(value))
        elif name == "eta":
            options["run_at"] = to_aware_datetime(name, value)
        elif name == "expires" and isinstance(value, datetime):
            metadata[EXPIRES_AT] = to_aware_datetime(name, value).isoformat()
        elif name == "expires":
            metadata.pop(EXPIRES_AT, None)
            with converting(name, value, "a number of seconds, or a datetime"):
                metadata[EXPIRES_IN] = str(float(seconds_of(value)))
        elif name == "time_limit":
            options["timeout"] = positive_seconds(name, value or None) or 0
        elif name == "soft_time_limit":
            metadata[SOFT_TIME_LIMIT] = str(positive_seconds(name, value or None) or 0)
        elif name == "ignore_result":
            metadata[IGNORE_RESULT] = str(bool(value))
        elif name == "metadata":
            metadata.update(value)
        elif name in DjangoOptions.__annotations__:
            options[name] = value
        else:
            raise unsupported_option(call, name)
    if "delay" in options and "run_at" in options:
        raise invalid("eta", "cannot be combined with countdown")
    return {**options, "metadata": metadata} if metadata else options


def to_aware_datetime(field: str, time: Any) -> datetime:
    """Celery reads a naive time as UTC."""
    with converting(field, time, "a datetime"):
        parsed: datetime = datetime.fromisoformat(time) if isinstance(time, str) else time
        return parsed.replace(tzinfo=UTC) if parsed.utcoffset() is None else parsed


def has_expired(current: CurrentTask, expiry: datetime) -> bool:
    """Seconds count from the submission, in log time. A datetime may come from either clock."""
    if EXPIRES_AT in current.metadata and expiry > datetime.now(UTC):
        return False
    return expiry.timestamp() * 1000 <= app.connection.log_clock().now_ms()


def expiry_of(current: CurrentTask) -> datetime | None:
    if text := current.metadata.get(EXPIRES_AT):
        return datetime.fromisoformat(text)
    if text := current.metadata.get(EXPIRES_IN):
        return current.created_at + timedelta(seconds=float(text))
    return None
