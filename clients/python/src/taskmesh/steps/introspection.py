"""Reads what frames and the callbacks of asyncio futures show about their code."""

from functools import partial
from types import CodeType, FrameType
from typing import Any


def race_of(task: Any) -> object:
    """Identifies the `asyncio.wait` or `as_completed` that awaits the task, if any."""
    callbacks = callbacks_of(task)
    return callbacks.get("_on_completion") or callbacks.get("_handle_completion")


def callbacks_of(future: Any) -> dict[str, Any]:
    pairs = getattr(future, "_callbacks", None) or ()
    return {getattr(callback, "__name__", ""): callback for callback, _ in pairs}


def code_of(function: Any) -> CodeType | None:
    """Looks through `Context.run`, whose first argument is the function."""
    if isinstance(function, partial):
        return next(filter(None, map(code_of, (function.func, *function.args[:1]))), None)
    code = getattr(function, "__code__", None) if callable(function) else None
    return code if isinstance(code, CodeType) else None


def is_sdk_frame(frame: FrameType) -> bool:
    """Whether it belongs to this package, apart from the framework integrations."""
    module = module_of(frame)
    is_integration = module.startswith(("taskmesh.celery.", "taskmesh.django."))
    return module.startswith("taskmesh.") and not is_integration


def module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))
