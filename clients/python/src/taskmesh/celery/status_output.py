"""Keeps tokens and keys out of `inspect stats`, `inspect conf` and `report`, which Flower shows.

kombu and Celery hide only what they recognize as a password, and offer a transport no hook for it.
"""

import functools
from collections.abc import Callable, Mapping
from typing import Any

from celery.app import utils as app_utils
from kombu import Connection

from ..redaction import MASK, redact, redact_url
from ..transport import pem
from ..transport.connection_string import is_connection_string
from ..transport.tls import Tls


@functools.cache
def install() -> None:
    _extend_connection()
    app_utils.filter_hidden_settings = _filtering(app_utils.filter_hidden_settings)
    # `report` passes the backend's URL to one of these, depending on Celery's version.
    for name in ("sanitize_url", "maybe_sanitize_url"):
        if hasattr(app_utils, name):
            setattr(app_utils, name, _sanitizing(getattr(app_utils, name)))


def _extend_connection() -> None:
    complete_info = Connection.info

    def info(connection: Any) -> Any:
        values = complete_info(connection)
        if connection.transport.driver_type != "taskmesh":
            return values
        return _redacted(values) | {
            "hostname": values["hostname"] and redact_url(values["hostname"]),
            "alternates": [redact_url(url) for url in values["alternates"]],
        }

    def reduce(connection: Any) -> Any:
        """kombu's own would pickle the result of `info`."""
        return type(connection), tuple(complete_info(connection).values()), None

    Connection.info, Connection.__reduce__ = info, reduce


def _filtering(original: Callable[[Any], dict[Any, Any]]) -> Callable[[Any], dict[Any, Any]]:
    def filter_hidden_settings(settings: Mapping[Any, Any]) -> dict[Any, Any]:
        # Celery would parse these URLs, and quote a malformed one in its error.
        urls = {name: _redacted(one) for name, one in settings.items() if _has_url(one)}
        others = original({name: one for name, one in settings.items() if name not in urls})
        return {name: urls[name] if name in urls else _redacted(others[name]) for name in settings}

    return filter_hidden_settings


def _sanitizing(original: Callable[..., Any]) -> Callable[..., Any]:
    def sanitize_url(url: Any, *args: Any, **kwargs: Any) -> Any:
        return redact_url(url) if is_connection_string(url) else original(url, *args, **kwargs)

    return sanitize_url


def _has_url(value: object) -> bool:
    return any(map(is_connection_string, value if isinstance(value, list | tuple) else [value]))


def _redacted(value: Any, name: object = None) -> Any:
    if name == "token" and isinstance(value, str) and value.strip("*"):
        return MASK
    if isinstance(value, Tls):
        return repr(value)
    if isinstance(value, str):
        text = pem.name_of(value) if str(name).startswith("tls") else value
        return redact_url(text) if is_connection_string(text) else redact(text)
    if type(value) is dict:
        return {key: _redacted(one, key) for key, one in value.items()}
    return type(value)(map(_redacted, value)) if type(value) in (list, tuple) else value
