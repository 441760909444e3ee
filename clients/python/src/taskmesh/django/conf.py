"""Reads and validates the TASKMESH setting."""

import difflib
import os
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Any, Literal

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from ..times import Duration, seconds_of
from ..transport.target import Target, target_of_arguments
from ..transport.tls import Tls

Mode = Literal["mesh", "eager", "capture"]


@dataclass(frozen=True)
class Config:
    """The keys of TASKMESH, in lower case."""

    nodes: str | Sequence[str] = field(default=(), repr=False)
    connection_string: str | None = field(default=None, repr=False)
    token: str | None = field(default=None, repr=False)
    insecure: bool | None = None
    timeout: Duration | None = None
    tls: Tls | str | Path | None = field(default=None, repr=False)
    mode: Mode = "mesh"
    test_mode: Mode = "capture"
    eager_propagates: bool = True
    on_commit: bool = True
    outbox: str | None = None
    imports: Sequence[str] = ()
    schedules: Mapping[str, Any] | None = None
    schedule_owner: str | None = None

    def target(self) -> Target:
        """:raises RefusedError: for an invalid connection string"""
        return target_of_arguments(
            self.nodes, self.connection_string, self.token, self.insecure, self.timeout, self.tls
        )


def is_strings(value: Any) -> bool:
    return isinstance(value, list | tuple) and all(isinstance(one, str) for one in value)


def is_duration(value: Any) -> bool:
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    return (is_number or isinstance(value, timedelta)) and seconds_of(value) > 0


def _is_postgres(alias: Any) -> bool:
    from django.db import connections

    return (
        isinstance(alias, str)
        and alias in connections
        and connections[alias].vendor == "postgresql"
    )


Rule = tuple[Callable[[Any], bool], str]
BOOLEAN: Rule = (lambda value: isinstance(value, bool), "True or False")
STRING: Rule = (lambda value: isinstance(value, str), "a string")
MAPPING: Rule = (lambda value: isinstance(value, Mapping), "a dict")
MODE: Rule = (lambda value: value in ("mesh", "eager", "capture"), '"mesh", "eager" or "capture"')
RULES: dict[str, Rule] = {
    "NODES": (
        lambda value: isinstance(value, str) or is_strings(value),
        'an address such as "localhost:50051", or a list of them',
    ),
    "CONNECTION_STRING": STRING,
    "TOKEN": STRING,
    "INSECURE": BOOLEAN,
    "TIMEOUT": (is_duration, "a positive number of seconds, or a timedelta"),
    "TLS": (
        lambda value: isinstance(value, Tls | str | Path),
        "a directory, PEM text or a taskmesh.Tls",
    ),
    "MODE": MODE,
    "TEST_MODE": MODE,
    "EAGER_PROPAGATES": BOOLEAN,
    "ON_COMMIT": BOOLEAN,
    "OUTBOX": (_is_postgres, 'the alias of a PostgreSQL database in DATABASES, such as "default"'),
    "IMPORTS": (is_strings, "a list of module names"),
    "SCHEDULES": MAPPING,
    "SCHEDULE_OWNER": STRING,
}


def problems_of(
    path: str, values: Any, rules: Mapping[str, Rule], required: Iterable[str] = ()
) -> list[str]:
    """A value of None counts as omitted. Messages leave out values, which may be secret."""
    if not isinstance(values, Mapping):
        return [f"{path} must be a dict"]
    problems = [f"{path}[{key!r}] is required" for key in required if values.get(key) is None]
    for key, value in values.items():
        if key not in rules:
            similar = difflib.get_close_matches(str(key).upper(), rules, n=1)
            remedy = f"did you mean {similar[0]!r}?" if similar else f"use {', '.join(rules)}"
            problems.append(f"{path}[{key!r}] is not a valid key; {remedy}")
        elif value is not None and not rules[key][0](value):
            problems.append(f"{path}[{key!r}] must be {rules[key][1]}")
    return problems


def setting_problems() -> list[str]:
    return problems_of("TASKMESH", getattr(settings, "TASKMESH", {}), RULES)


def read_config() -> Config:
    """:raises ImproperlyConfigured: naming each invalid key"""
    if problems := setting_problems():
        raise ImproperlyConfigured("; ".join(problems))
    values = getattr(settings, "TASKMESH", {})
    return Config(**{key.lower(): value for key, value in values.items() if value is not None})


def is_testing() -> bool:
    """Whether this process runs tests. Importing a test tool is not enough."""
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    # pytest imports test modules before it sets up Django's test environment.
    is_pytest = "PYTEST_VERSION" in os.environ and "_pytest" in sys.modules
    # Apps are loaded before the test command sets it up, too.
    is_command = sys.argv[1:2] == ["test"] and Path(sys.argv[0]).name in (
        "manage.py",
        "django-admin",
    )
    return is_pytest or is_command or hasattr(state, "saved_data")
