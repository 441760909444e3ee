"""Turns `taskmesh://[:token@]host[:port][?option=value]` and transport options into a client.

As with Celery's other brokers, semicolons separate the URLs of several nodes.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from ..client.app import App, nodes_from_environment, positive_seconds
from ..errors import converting, invalid
from ..transport.tls import Tls

DEFAULT_PORT = 50051
TLS_FILES = ("tls_ca", "tls_certificate", "tls_key")
CLIENT_OPTIONS = ("nodes", "token", "insecure", "timeout", "tls", *TLS_FILES, "tls_server_name")
BOOLEANS = {"true": True, "1": True, "false": False, "0": False}
URL_RULE = "must be taskmesh://[:token@]host[:port], or several such URLs separated by semicolons"


def settings_of(
    urls: str | Sequence[str] | None,
    options: Mapping[str, Any] | None = None,
    extra: Collection[str] = (),
) -> dict[str, Any]:
    """Merges the URLs and the options. A URL overrides an option, but `nodes` has those of both.

    :param extra: the caller's own options that a URL may set
    """
    settings = dict(options or {})
    nodes = _addresses(settings.get("nodes"))
    for url in filter(None, urls.split(";") if isinstance(urls, str) else urls or ()):
        try:
            parts = urlsplit(url.strip() if "://" in url else f"taskmesh://{url.strip()}")
            host, port = parts.hostname, parts.port or DEFAULT_PORT
        except ValueError:
            # The cause could contain the token.
            raise invalid("url", URL_RULE) from None
        if parts.scheme != "taskmesh" or parts.path.strip("/") or "," in (host or ""):
            raise invalid("url", URL_RULE)
        if parts.username and not parts.password:
            raise invalid("url", "must have a colon before the token, so that Celery hides it")
        query = dict(parse_qsl(parts.query))
        for name in query.keys() - {*CLIENT_OPTIONS, *extra}:
            known = ", ".join([*CLIENT_OPTIONS, *extra])
            raise invalid(name, f"is not an option of a taskmesh:// URL; use one of: {known}")
        if host:
            nodes.append(f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
        nodes += _addresses(query.get("nodes"))
        settings |= query
        if parts.password:
            settings["token"] = unquote(parts.password)
    return settings | {"nodes": tuple(sorted(set(nodes or nodes_from_environment())))}


def client_for(settings: Mapping[str, Any]) -> App:
    """Returns the client for the result of `settings_of`. It connects again after a fork.

    Celery creates connections and backends freely, so equal settings share it. Do not close it.
    """
    insecure = BOOLEANS.get(str(settings.get("insecure") or False).lower())
    if insecure is None:
        raise invalid("insecure", f"must be true or false, not {settings['insecure']!r}")
    timeout = settings.get("timeout")
    with converting("timeout", timeout, "a positive number of seconds"):
        timeout = float(timeout) if isinstance(timeout, str) else timeout
    seconds = positive_seconds("timeout", timeout)
    return _client(settings["nodes"], settings.get("token"), insecure, seconds, _tls_of(settings))


def without_token(url: str) -> str:
    return re.sub(r"(?<=:)[^:@;/]+(?=@)|(?<=[?&]token=)[^&;]+", "**", url)


@functools.cache
def _client(
    nodes: tuple[str, ...],
    token: str | None,
    insecure: bool,
    timeout: float | None,
    tls: Tls | None,
) -> App:
    return App(nodes, token=token, insecure=insecure, timeout=timeout, tls=tls)


def _addresses(nodes: Any) -> list[str]:
    with converting("nodes", nodes, "a list of host:port addresses"):
        text = nodes if isinstance(nodes, str) else ",".join(nodes or ())
    return text.replace(",", " ").split()


def _tls_of(settings: Mapping[str, Any]) -> Tls | None:
    fields = {}
    if place := settings.get("tls"):
        with converting("tls", place, "the directory created by `taskmesh certs`, or a Tls"):
            fields = vars(Tls.of(place)).copy()
    for name in (*TLS_FILES, "tls_server_name"):
        if settings.get(name):
            fields[name.removeprefix("tls_")] = settings[name]
    for name in TLS_FILES:
        if fields and name.removeprefix("tls_") not in fields:
            raise invalid(name, f"is missing: set tls, or all of {', '.join(TLS_FILES)}")
    return Tls(**fields) if fields else None
