"""Decides which mesh a client calls and with which credentials.

An explicit option wins over the parts of a connection string, and both win over variables.
"""

import functools
import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ..errors import RefusedError, converting, invalid
from . import connection_string
from .access_token import Token
from .tls import Tls

CONNECTION_STRING = "TASKMESH_CONNECTION_STRING"
NODES = "TASKMESH_NODES"
DEFAULT_NODE = "localhost:50051"
TRUE, FALSE = ("true", "1", "yes", "on"), ("false", "0", "no", "off")
TLS_FIELDS = ("ca", "certificate", "key", "server_name")

#: Celery resolves the same options for each of its connections.
_pem_of = functools.lru_cache(maxsize=16)(connection_string.pem_of)


@dataclass(frozen=True)
class Target:
    nodes: tuple[str, ...]
    token: Token | None
    tls: Tls | None
    insecure: bool
    #: As it was given, or in seconds if it was text.
    timeout: Any
    #: What a failed connection should say about the source of the addresses.
    hint: str = ""


def target_of(options: Mapping[str, Any]) -> Target:
    """:param options: `connection_string`, and any option of one. `nodes` is a sequence"""
    fields = _fields_of(options)
    if text := options.get("connection_string"):
        fields = _fields_of_string(text, "connection_string") | fields
    # A program that names its mesh must not receive the settings of another one.
    hint = ""
    if "nodes" in fields:
        defaults = {"token": _variable("TASKMESH_TOKEN")}
        if ignored := _ignored_variable(defaults | fields):
            hint = f"{ignored} is set but ignored, because the program names its own address"
    elif text := _variable(CONNECTION_STRING):
        defaults = _fields_of_string(text, CONNECTION_STRING)
    else:
        defaults = _fields_of_variables(needs_tls="ca" not in fields)
        if not _nodes_of_variable():
            cause = f"{CONNECTION_STRING} was not set when the client was created"
            hint = f"this is the default address, because {cause}"
    fields = defaults | fields
    token, file = fields.get("token"), fields.get("token_file")
    return Target(
        nodes=tuple(fields["nodes"]),
        token=Token(token) if token else Token(file, is_file=True) if file else None,
        tls=_tls_of(fields),
        insecure=fields.get("insecure", False),
        timeout=fields.get("timeout"),
        hint=hint,
    )


def target_of_arguments(
    nodes: str | Sequence[str],
    text: str | None,
    token: str | None,
    insecure: object,
    timeout: object,
    tls: object,
) -> Target:
    """Like `target_of`, for the arguments of `App`. `text` is the connection string."""
    if not text and connection_string.is_connection_string(nodes):
        nodes, text = (), str(nodes)
    if isinstance(nodes, str):
        is_one_target = nodes.startswith(("ipv4:", "ipv6:", "unix"))
        nodes = [nodes] if is_one_target else nodes.replace(",", " ").split()
    options = {"nodes": nodes, "connection_string": text, "token": token, "tls": tls}
    insecure = None if insecure is None else bool(insecure)
    return target_of(options | {"insecure": insecure, "timeout": timeout})


def nodes_from_environment() -> list[str]:
    return _nodes_of_variable() or [DEFAULT_NODE]


def _nodes_of_variable() -> list[str]:
    """A plain number is the node count of `taskmesh up`."""
    text = _variable(NODES)
    return [] if text.isdigit() else text.replace(",", " ").split()


def _ignored_variable(used: Mapping[str, Any]) -> str | None:
    """The variable that names a mesh, unless the program has passed on its value."""
    if not (text := _variable(CONNECTION_STRING)):
        nodes = _nodes_of_variable()
        return NODES if nodes and set(nodes) != set(used["nodes"]) else None
    with suppress(RefusedError):
        fields = _fields_of_string(text, CONNECTION_STRING)
        if set(fields.pop("nodes")) == set(used["nodes"]) and fields.items() <= used.items():
            return None
    return CONNECTION_STRING


def _variable(name: str) -> str:
    return os.environ.get(name, "").strip()


def _fields_of_variables(needs_tls: bool) -> dict[str, Any]:
    options = {
        "nodes": nodes_from_environment(),
        "token": _variable("TASKMESH_TOKEN"),
        "insecure": _variable("TASKMESH_TLS_INSECURE").lower() in TRUE,
        "tls": _variable("TASKMESH_TLS_FOLDER") if needs_tls else None,
    }
    return _fields_of(options) | {"token_file": _variable("TASKMESH_TOKEN_FILE")}


def _fields_of_string(text: object, field: str) -> dict[str, Any]:
    if not isinstance(text, str) or ";" in text:
        raise invalid(field, f"{connection_string.RULE}, with further nodes in the option nodes")
    options = connection_string.parse(text, field)
    if not options["nodes"]:
        raise invalid(field, f"has no host: it {connection_string.RULE}")
    return _fields_of(options)


def _fields_of(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the parts of a `Target` and of its `Tls` that the options set."""
    fields = {name: options[name] for name in ("nodes", "token") if options.get(name)}
    if (insecure := options.get("insecure")) not in (None, ""):
        if str(insecure).lower() not in (*TRUE, *FALSE):
            raise invalid("insecure", "must be true or false")
        fields["insecure"] = str(insecure).lower() in TRUE
    if (timeout := options.get("timeout")) is not None:
        with converting("timeout", timeout, "a positive number of seconds"):
            fields["timeout"] = float(timeout) if isinstance(timeout, str) else timeout
    if authorities := options.get("ca"):
        fields["ca"] = _pem_of(str(authorities))
    if mesh := options.get("mesh"):
        if not re.fullmatch(r"[a-z0-9-]+", str(mesh)):
            raise invalid("mesh", "must have only lowercase letters, digits and hyphens")
        fields["mesh"] = mesh
    if place := options.get("tls"):
        if not isinstance(place, Tls | str | os.PathLike):
            raise invalid("tls", "must be a directory, a CA certificate as PEM text, or a Tls")
        fields |= {name: value for name, value in vars(Tls.of(place)).items() if value is not None}
    return fields | {
        name: options[f"tls_{name}"] for name in TLS_FIELDS if options.get(f"tls_{name}")
    }


def _tls_of(fields: Mapping[str, Any]) -> Tls | None:
    values = {name: fields[name] for name in TLS_FIELDS if name in fields}
    if not values:
        return None
    if "ca" not in values:
        raise invalid("tls_ca", "is missing: set it, or tls, to verify the nodes")
    if "mesh" in fields:
        values.setdefault("server_name", f"node.{fields['mesh']}")
    return Tls(**values)
