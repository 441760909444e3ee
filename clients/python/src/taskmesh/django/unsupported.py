"""Errors for the features of Celery that taskmesh does not have."""

_WORKFLOWS = "use the after option, or submit children from a task"
_MIDDLEWARE = "use app.worker_middleware"
REMEDIES = {
    **dict.fromkeys(
        ("s", "si", "signature", "subtask", "chunks", "map", "starmap", "replace"), _WORKFLOWS
    ),
    **dict.fromkeys(("link", "link_error", "chain", "chord", "group"), _WORKFLOWS),
    **dict.fromkeys(("base", "on_failure", "on_success", "on_retry", "Task"), _MIDDLEWARE),
    **dict.fromkeys(("exchange", "routing_key"), "use queue"),
    **dict.fromkeys(("conf", "config_from_object"), "use the TASKMESH setting"),
    "autodiscover_tasks": "remove the call: taskmesh_worker finds the tasks",
    "control": "use app.queues, or revoke() on a result",
    "headers": "use the metadata option",
    "rate_limit": "use app.queues.limit",
    "task_id": "read the result's id, or deduplicate with idempotency_key",
}


class UnsupportedFeatureError(NotImplementedError):
    """The code uses a feature of Celery that taskmesh does not have."""


class UnsupportedAttributeError(UnsupportedFeatureError, AttributeError):
    """Keeps `hasattr` and `getattr` with a default working."""


def unsupported(feature: str, remedy: str = "") -> UnsupportedFeatureError:
    return UnsupportedFeatureError(_message(feature, remedy))


def unsupported_option(call: str, option: str) -> UnsupportedFeatureError:
    return unsupported(f"{call}({option}=...)", REMEDIES.get(option, ""))


def unsupported_attribute(owner: str, name: str) -> AttributeError:
    return UnsupportedAttributeError(_message(f"{owner}.{name}", REMEDIES.get(name, "")))


def _message(feature: str, remedy: str) -> str:
    return f"taskmesh does not support {feature}; {remedy or 'see docs/guide/django.md'}"
