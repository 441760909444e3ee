"""Conversions that need no mesh: values, options and errors."""

import json
import pickle
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import IntEnum
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, NewType, TypedDict
from uuid import UUID

import pytest
from pydantic import BaseModel, Field, SecretStr

from taskmesh import (
    App,
    InvalidDataError,
    RefusedError,
    RetryAfterError,
    TimedOutError,
    Worker,
)
from taskmesh.client.options import submission_of
from taskmesh.values import json_of, restore

if TYPE_CHECKING:
    from stubs_only import Fraction

ID = UUID(int=7)
BIG = 2**63 - 1
UserId = NewType("UserId", int)


class Size(IntEnum):
    LARGE = 3


class Invoice(BaseModel, strict=True):
    invoice_id: int = Field(alias="invoiceId")
    total: Decimal


class Login(BaseModel):
    passwords: list[SecretStr]


@dataclass
class Card:
    kind: Literal["card"]


@dataclass
class Cash:
    kind: Literal["cash"]


@dataclass(frozen=True)
class Tree:
    id: UUID
    branches: list[Tree] = field(default_factory=list)


class Pair(NamedTuple):
    id: UUID
    size: Size


class Row(TypedDict):
    id: UUID


@pytest.mark.parametrize(
    ("annotation", "value", "plain"),
    [
        (UUID | None, ID, str(ID)),
        (UUID | str, str(ID), str(ID)),
        (datetime, datetime(2026, 1, 2, tzinfo=UTC), "2026-01-02T00:00:00+00:00"),
        (date, date(2026, 1, 2), "2026-01-02"),
        (timedelta, timedelta(minutes=1), 60),
        (Decimal, Decimal("0.10"), "0.10"),
        (UserId, -BIG, str(-BIG)),
        (int, 10**18, 10**18),
        (int, "five", "five"),
        (str, str(BIG), str(BIG)),
        (bytes, b"\xff", "/w=="),
        (Path, Path("a"), "a"),
        (set[int], {1, 2}, [1, 2]),
        (tuple[int, ...], (1, BIG), [1, str(BIG)]),
        (tuple[str, Size], ("a", Size.LARGE), ["a", 3]),
        (dict[int, dict[UUID, Size]], {1: {ID: Size.LARGE}}, {"1": {str(ID): 3}}),
        (Pair, Pair(ID, Size.LARGE), [str(ID), 3]),
        (Row, {"id": ID}, {"id": str(ID)}),
        (Card | Cash, Cash("cash"), {"kind": "cash"}),
        (
            Tree,
            Tree(ID, [Tree(ID)]),
            {"id": str(ID), "branches": [{"id": str(ID), "branches": []}]},
        ),
        (Invoice, Invoice(invoiceId=BIG, total=Decimal(2)), {"invoiceId": str(BIG), "total": "2"}),
    ],
)
def test_round_trip(annotation: Any, value: Any, plain: Any) -> None:
    assert json.loads(json_of(value)) == plain
    assert repr(restore(plain, annotation, "data")) == repr(value)


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ({"a": [1, object()]}, "data.a.1 has the unsupported type object"),
        ({"a": float("nan")}, "data.a is nan"),
        ({(1, 2): 3}, "tuple as a key"),
        ("\ud800", "invalid Unicode"),
        (Login(passwords=["x"]), "data.passwords.0 is a secret"),
    ],
)
def test_an_encoding_error_names_the_path(value: Any, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        json_of(value)


def test_arguments_are_restored_despite_an_unresolvable_annotation() -> None:
    @App().task
    def task(id: UUID, share: Fraction | None = None, **trees: Tree) -> Any:
        return id, share, trees

    data = {"id": str(ID), "share": 1, "oak": {"id": str(ID), "removed": 1}}
    assert task.bind(data)() == (ID, 1, {"oak": Tree(ID)})
    assert task.bind(str(ID))() == (ID, None, {})
    with pytest.raises(InvalidDataError, match=r"oak\.id is not a valid UUID"):
        task.bind(data | {"oak": {"id": "x"}})


def test_options_accept_everyday_values() -> None:
    app = App("a:1, b:2")
    app.task(name="t")(lambda: None)
    options: Any = {"requires": "gpu", "timeout": 0.0001, "unique_key": ID, "metadata": {"n": 1}}
    task = submission_of("t", None, options | {"after": [app.handle("A"), "B"]})

    assert (task.requires, task.timeout_ms, task.unique_key) == (["gpu"], 1, str(ID))
    assert (task.metadata, task.after) == ({"n": "1"}, ["A", "B"])
    assert app.nodes == ("a:1", "b:2")
    assert Worker(app, queues="mail")._registration.queues == ["mail"]
    with pytest.raises(RefusedError, match="max_retries is not a valid option"):
        app.task(max_retries=1)


@pytest.mark.parametrize(
    ("name", "call"),
    [
        ("delay", lambda app: app.submit("t", delay=float("inf"))),
        ("type", lambda app: app.submit(print)),
        ("key", lambda app: app.submit("t", key="outside a handler")),
        ("status", lambda app: app.list(status="done")),
        ("rate", lambda app: app.queues.limit("q", rate=5)),
        ("misfire", lambda app: app.schedules.put("s", "@daily", "t", misfire="all")),
        ("last_event_id", lambda app: app.watch(last_event_id="x")),
    ],
)
def test_bad_input_names_the_field(name: str, call: Any, tmp_path: Path) -> None:
    with pytest.raises(RefusedError, match=name) as caught:
        call(App(f"unix:{tmp_path}/unused"))
    assert caught.value.field == name


@pytest.mark.parametrize(
    "error", [RefusedError("a", "b"), TimedOutError("c"), RetryAfterError(timedelta(seconds=1))]
)
def test_errors_can_cross_processes(error: Exception) -> None:
    copy = pickle.loads(pickle.dumps(error))
    assert (repr(copy), vars(copy)) == (repr(error), vars(error))
