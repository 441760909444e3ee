"""Turns Celery's URLs and transport options into a client.

As with Celery's other brokers, semicolons separate the URLs of several nodes.
"""

import functools
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any

from ..client.base import Client, positive_seconds
from ..errors import converting, invalid
from ..transport.connection_string import SCHEME, parse
from ..transport.target import Target, target_of

DATABASE_NUMBER = re.compile(r"\s*taskmesh://[^/?]*/\d+/?(\?|$)")


def settings_of(
    urls: str | Sequence[str] | None,
    options: Mapping[str, Any] | None = None,
    extra: Collection[str] = (),
) -> dict[str, Any]:
    """Merges the URLs and the options. A URL overrides an option, but `nodes` has those of both.

    :param extra: the caller's own options that a URL may set
    """
    settings = dict(options or {})
    with converting("nodes", given := settings.get("nodes"), "a list of host:port addresses"):
        text = given if isinstance(given, str) else ",".join(given or ())
    nodes = text.replace(",", " ").split()
    for url in filter(None, urls.split(";") if isinstance(urls, str) else urls or ()):
        if DATABASE_NUMBER.match(url):
            remedy = "remove it, and give each application its own global_keyprefix"
            raise invalid("url", f"has a database number, but a mesh has no databases: {remedy}")
        settings |= parse(url if "://" in url else SCHEME + url.strip(), "url", extra)
        nodes += settings["nodes"]
    return settings | {"nodes": sorted(set(nodes))}


def client_for(settings: Mapping[str, Any]) -> Client:
    """Returns the client for the result of `settings_of`. It connects again after a fork.

    Celery creates connections and backends freely, so equal settings share it. Do not close it.
    """
    target = target_of(settings)
    return _client(replace(target, timeout=positive_seconds("timeout", target.timeout)))


@functools.cache
def _client(target: Target) -> Client:
    return Client(target)
