"""Keeps tokens and keys out of Django's debug page and its error emails.

Django hides values only by the name of their setting. It shows URLs, local variables and, under
`runserver`, the environment. This module is outside `taskmesh.django`, because a project can also
use a plain `App` or Celery.
"""

import functools
import sys
from collections.abc import Callable
from typing import Any

from .redaction import redact


def protect_error_reports() -> None:
    """Does nothing in a process without Django."""
    if "django.conf" in sys.modules:
        _install()


@functools.cache
def _install() -> None:
    from django.views.debug import ExceptionReporter

    for name in ("get_traceback_html", "get_traceback_text"):
        setattr(ExceptionReporter, name, _redacting(getattr(ExceptionReporter, name)))


def _redacting(render: Callable[..., str]) -> Callable[..., str]:
    @functools.wraps(render)
    def redacted(*args: Any, **kwargs: Any) -> str:
        return redact(render(*args, **kwargs))

    return redacted
