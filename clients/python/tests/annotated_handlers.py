"""Declarations whose annotations name classes that are defined later, or only for type checkers."""

import functools
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import date
from typing import TYPE_CHECKING, Any, NamedTuple, NewType, NotRequired, TypedDict

from pydantic import BaseModel

from taskmesh import App, BatchItem, Step, current_task

if TYPE_CHECKING:
    from uuid import UUID

    import stubs_only
    from stubs_only import Fraction

app = App()
undone: list[Order] = []


def logged(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def wrapper(*args: Fraction, **kwargs: Fraction) -> Any:
        return function(*args, **kwargs)

    return wrapper


@app.task
@logged
def echo(
    order: Order | None = None,
    orders: list[Order] | None = None,
    quoted: "Order | None" = None,  # noqa: UP037
    partly_quoted: list["Order"] | None = None,  # noqa: UP037
    id: UUID | None = None,
    share: Fraction | None = None,
    pair: tuple[Order, stubs_only.Fraction] | None = None,
    parcel: Parcel | None = None,
    row: Row | Order | None = None,
    line: Line | None = None,
    model: Model | None = None,
    alias: Orders | None = None,
    generic_alias: Named[Order] | None = None,
    page: Page[Order] | None = None,
    new_type: Reorder | None = None,
    **more: Order,
) -> dict[str, Any]:
    return {name: value for name, value in locals().items() if value}


@app.task
def copy(order: Order, share: Fraction | None = None) -> Order:
    return order


@app.batch(size=2)
def copy_all(items: Sequence[BatchItem[Order]], share: Fraction | None = None) -> list[Order]:
    return [item.data for item in items]


@app.batch(size=2)
def copy_aliased(items: Items) -> Copies:
    return [item.data for item in items]


@app.workflow
def reserve(order: Order, share: Fraction | None = None) -> None:
    def book(share: Fraction | None = None) -> Order:
        return order

    def release(booked: Order, share: Fraction | None = None) -> None:
        undone.append(booked)

    current_task().step(Step("book", undo=release), book)
    raise ValueError("sold out")


@dataclass
class Shipment:
    order: Order
    share: Fraction | None = None


@dataclass
class Parcel(Shipment):
    @dataclass
    class Label:
        id: UUID

    label: Label | None = None
    date: date | None = None


class Row(TypedDict):
    id: UUID
    order: Order
    share: NotRequired[Fraction]


class Line(NamedTuple):
    order: Order
    share: Fraction


class Model(BaseModel):
    order: Order


@dataclass
class Page[T]:
    items: list[T]
    share: Fraction | None = None


type Orders = tuple[Order, Fraction]
type Named[T] = dict[str, T]
type Items = Sequence[BatchItem[Order]]
type Copies = list[Order]


@dataclass
class Order:
    day: date


Reorder = NewType("Reorder", Order)
