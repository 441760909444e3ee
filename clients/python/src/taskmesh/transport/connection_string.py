"""Parses `taskmesh://[:token@]host[:port][?option=value]`. Its errors never show a value."""

import base64
import re
import ssl
from collections.abc import Collection
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from ..errors import invalid
from ..redaction import TOKEN

SCHEME = "taskmesh://"
DEFAULT_PORT = 50051
TLS_OPTIONS = ("tls", "tls_ca", "tls_certificate", "tls_key", "tls_server_name", "ca", "mesh")
OPTIONS = ("nodes", "token", "insecure", "timeout", *TLS_OPTIONS)
RULE = "must be taskmesh://[:token@]host[:port][?option=value]"
#: What surrounds a pasted value.
PADDING = " \t\r\n\"'"
#: In `nodes`, a line break between two whole addresses separates them.
BETWEEN_NODES = re.compile(r"(:\d+)\s*\n\s*(?=(?:[\w.-]+|\[[^\]]+\]):\d)")
#: With its indentation. A shell continues a line with a backslash.
LINE_BREAK = re.compile(r"\s*\\?\r?\n\s*")
#: What a tool that escapes a file's content makes of a line break.
ESCAPED_LINE_BREAK = re.compile(r"\\[rn]\s*")
#: These options take paths, in which a backslash is ordinary text.
PATH_OPTION = re.compile(r"[?&]tls\w*=")
WITHOUT_PORT = re.compile(r"[\w.-]+|\[.+\]")


def is_connection_string(value: object) -> bool:
    return isinstance(value, str) and value.lstrip(PADDING).startswith(SCHEME)


def parse(text: str, field: str, extra: Collection[str] = ()) -> dict[str, Any]:
    """Returns the options of a URL, with its host first in `nodes` and its password as `token`.

    :param extra: the caller's own options that the URL may set
    """
    start, mark, query = text.partition("?")
    text = LINE_BREAK.sub("", start + mark + BETWEEN_NODES.sub(r"\1,", query)).strip(PADDING)
    if not PATH_OPTION.search(text):
        text = ESCAPED_LINE_BREAK.sub("", text)
    try:
        url = urlsplit(text)
        host, port = url.hostname or "", url.port or DEFAULT_PORT
    except ValueError:
        url = None
    # Raised outside the handler, because the original error can contain the token.
    if url is None or url.scheme != "taskmesh" or url.path.strip("/") or "," in host:
        raise invalid(field, RULE)
    if TOKEN.search(host) or (url.username and not url.password):
        raise invalid(field, "must have the token between a colon and @: taskmesh://:token@host")
    # An empty value must not turn TLS off.
    if ("ca", "") in parse_qsl(url.query, keep_blank_values=True):
        raise invalid("ca", "is empty: copy the whole connection string")
    options: dict[str, Any] = dict(parse_qsl(url.query))
    for name in options.keys() - {*OPTIONS, *extra}:
        known = ", ".join([*OPTIONS, *extra])
        shown = name if re.fullmatch(r"[a-z_]{1,40}", name) else f"a parameter of {field}"
        raise invalid(shown, f"is not an option of a taskmesh:// URL; use one of: {known}")
    nodes = options.get("nodes", "").replace(",", " ").split()
    if host:
        others = [f"{one}:{DEFAULT_PORT}" if WITHOUT_PORT.fullmatch(one) else one for one in nodes]
        nodes = [f"[{host}]:{port}" if ":" in host else f"{host}:{port}", *others]
    token = {"token": unquote(url.password)} if url.password else {}
    return options | token | {"nodes": list(dict.fromkeys(nodes))}


def pem_of(authorities: str) -> str:
    """Converts the value of `ca`: certificates in DER and base64url, separated by commas."""
    try:
        certificates = [base64.urlsafe_b64decode(f"{one}==") for one in authorities.split(",")]
        for certificate in certificates:
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=certificate)
    except AttributeError, TypeError, ValueError, OSError:
        raise invalid(
            "ca", "is not a valid certificate: copy the whole connection string"
        ) from None
    return "".join(map(ssl.DER_cert_to_PEM_cert, certificates))
