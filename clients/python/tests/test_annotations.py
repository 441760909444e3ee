"""Annotations restore values whenever, and however, their names become known."""

import importlib
import json
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import TYPE_CHECKING, Any
from uuid import UUID

import pytest
from conftest import HERE

from taskmesh import App, current_task
from taskmesh.steps.step_values import step_result, stored_error
from taskmesh.testing import FakeContext, eager

if TYPE_CHECKING:
    from stubs_only import Fraction

DAY, ID = date(2026, 1, 2), UUID(int=7)
PLAIN_ORDER = {"day": "2026-01-02"}
HEADERS = {"deferred": "", "strings": "from __future__ import annotations\n"}
MODELS = """
from dataclasses import dataclass
from datetime import date

@dataclass
class Order:
    day: date

class SoldOut(Exception): ...
"""

type Write = Callable[[str, str], None]


@pytest.fixture
def write_module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Write]:
    def write(name: str, source: str) -> None:
        (tmp_path / f"{name}.py").write_text(source)
        importlib.invalidate_caches()

    monkeypatch.syspath_prepend(tmp_path)
    yield write
    for file in tmp_path.glob("*.py"):
        sys.modules.pop(file.stem, None)


@pytest.fixture(params=HEADERS)
def load(request: pytest.FixtureRequest, write_module: Write) -> Callable[[str], Any]:
    """Imports a program, with and without the `__future__` import."""

    def load(source: str) -> Any:
        write_module("program", HEADERS[request.param] + source)
        return importlib.import_module("program")

    return load


@pytest.fixture
def shop(load: Callable[[str], Any]) -> Any:
    return load((HERE / "annotated_handlers.py").read_text())


def test_every_known_part_of_an_argument_is_restored(shop: Any) -> None:
    order = shop.Order(DAY)
    arguments = {
        "order": order,
        "orders": [order],
        "quoted": order,
        "partly_quoted": [order],
        "id": ID,
        "share": 1,
        "pair": (order, 1),
        "parcel": shop.Parcel(order, 1, shop.Parcel.Label(ID), DAY),
        "row": {"id": ID, "order": order},
        "line": shop.Line(order, 1),
        "model": shop.Model(order=order),
        "alias": (order, 1),
        "generic_alias": {"first": order},
        "page": shop.Page([order], 1),
        "new_type": order,
    }

    data = json.loads(shop.app._encode("echo", arguments | {"other": order}))

    assert shop.echo.bind(data)() == arguments | {"more": {"other": order}}


@pytest.mark.parametrize("name", ["copy", "copy_all", "copy_aliased"])
def test_a_result_is_restored(shop: Any, name: str) -> None:
    with eager(shop.app):
        assert getattr(shop, name).submit(shop.Order(DAY)).result() == shop.Order(DAY)


def test_an_undo_gets_the_restored_result_of_its_step(shop: Any) -> None:
    with pytest.raises(ValueError, match="sold out"):
        FakeContext(max_attempts=1).run(shop.reserve, shop.Order(DAY))

    assert shop.undone == [shop.Order(DAY)]


def test_a_step_result_is_restored_from_plain_json() -> None:
    def book(share: Fraction | None = None) -> list[Order]:
        pytest.fail("the step has a result")

    @dataclass
    class Order:
        day: date

    @App().task
    def ship() -> list[Order]:
        booked = current_task().step("book", book)
        assert booked == [Order(DAY)]
        return booked

    assert FakeContext(steps={"book": [PLAIN_ORDER]}).run(ship) == [Order(DAY)]


def test_local_classes_are_restored() -> None:
    @App().task
    def ship(parcel: Parcel, share: Fraction | None = None) -> Parcel:
        return parcel

    @dataclass
    class Parcel:
        order: Order | None
        share: Fraction | None = None

    @dataclass
    class Order:
        day: date

    assert ship.bind({"parcel": {"order": PLAIN_ORDER}})() == Parcel(Order(DAY))


def test_a_class_is_restored_although_the_task_was_used_before_its_definition(
    load: Callable[[str], Any],
) -> None:
    program = load(f"""
from taskmesh import App

@App().task
def ship(orders: list[Order], order: Order | None):
    return orders, order

ship.bind({{"orders": [], "order": None}})
{MODELS}""")

    order = program.Order(DAY)
    assert program.ship.bind({"orders": [PLAIN_ORDER], "order": PLAIN_ORDER})() == ([order], order)


def test_an_unknown_name_is_reported_once(caplog: pytest.LogCaptureFixture) -> None:
    @App().task
    def split(shares: dict[UUID, Fraction]) -> Any:
        return shares

    for _ in range(2):
        assert split.bind({"shares": {str(ID): "1/2"}})() == {ID: "1/2"}

    (message,) = caplog.messages
    assert "name 'Fraction' is not defined" in message


def test_a_lazy_import_waits_until_a_value_needs_it(
    load: Callable[[str], Any], write_module: Write
) -> None:
    write_module("models", f"from program import ship\n{MODELS}")
    program = load("""
import functools
from taskmesh import App, BatchItem
lazy from models import Order
lazy from not_installed import Share

app = App()

@app.task
def ship(orders: list[Order], order: Order, share: Share = None):
    return orders, order, share

@app.task(name="cached")
@functools.wraps(ship.function)
def wrapped(**arguments): ...

@app.batch(size=2)
def ship_all(items: list[BatchItem[Order]]): ...
""")
    assert "models" not in sys.modules

    restored = program.ship.bind({"orders": [PLAIN_ORDER], "order": PLAIN_ORDER, "share": 1})()

    order = sys.modules["models"].Order(DAY)
    assert restored == ([order], order, 1)


@pytest.mark.parametrize("kind", ["result", "error"])
def test_a_replay_finds_a_class_that_is_imported_lazily(kind: str, write_module: Write) -> None:
    write_module("stock", MODELS)
    write_module("program", "lazy from stock import Order, SoldOut")
    importlib.import_module("program")

    if kind == "result":
        tagged = {"$python": {"$stock:Order": {"day": {"$date": "2026-01-02"}}}}
        assert step_result(json.dumps(tagged), Any) == sys.modules["stock"].Order(DAY)
    else:
        stored = {"classes": ["stock:SoldOut"], "message": "", "args": [], "attributes": {}}
        assert type(stored_error(json.dumps(stored))) is sys.modules["stock"].SoldOut


def test_a_replay_imports_no_other_module(write_module: Write) -> None:
    write_module("unrelated", MODELS)

    with pytest.raises(ValueError, match="cannot be found"):
        step_result(json.dumps({"$python": {"$unrelated:Order": PLAIN_ORDER}}), Any)

    assert "unrelated" not in sys.modules


def test_guarded_imports_of_the_standard_library_and_taskmesh_are_known(
    load: Callable[[str], Any],
) -> None:
    program = load("""
import typing
from taskmesh import App

if typing.TYPE_CHECKING:
    import datetime, uuid as ids
    from datetime import date as Day
    from typing import Optional
    from taskmesh import BatchItem

app = App()

@app.task
def describe(day: datetime.date, other: Optional[Day], id: ids.UUID) -> list[str]:
    return [type(one).__name__ for one in (day, other, id)]

@app.batch(size=2)
def years(items: list[BatchItem[Day]]) -> list[int]:
    return [item.data.year for item in items]
""")
    with eager(program.app):
        assert program.describe.submit(DAY, DAY, ID).result() == ["date", "date", "UUID"]
        assert program.years.submit(DAY).result() == 2026


def test_a_guarded_import_of_the_application_is_neither_run_nor_guessed(
    load: Callable[[str], Any], write_module: Write
) -> None:
    write_module("routes", "class Path: ...")
    program = load("""
from typing import TYPE_CHECKING
from taskmesh import App

if TYPE_CHECKING:
    from routes import Path

app = App()

@app.task
def kind_of(path: Path) -> str:
    return type(path).__name__
""")
    with eager(program.app):
        assert program.kind_of.submit("a/b").result() == "str"
    assert "routes" not in sys.modules
