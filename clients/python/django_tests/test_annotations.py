"""Annotations may name classes that are defined later, or only for type checkers."""

from dataclasses import dataclass
from datetime import date
from typing import TYPE_CHECKING

import pytest
from django import tasks as django_tasks

from taskmesh.django import app, shared_task, task
from taskmesh.testing import capture

if TYPE_CHECKING:
    from stubs_only import Fraction

DAY = date(2026, 1, 2)


@task
def copy(order: Order, share: Fraction | None = None) -> Order:
    return order


@shared_task
def order_for(day: date, share: Fraction | None = None) -> Order:
    return Order(day)


@shared_task(bind=True)
def bound_order_for(self: Fraction, day: date) -> Order:
    return Order(day)


@django_tasks.task
def double(share: Fraction) -> Fraction:
    return 2 * share


@dataclass
class Order:
    day: date


@pytest.mark.parametrize(
    ("declared", "argument"), [(copy, Order(DAY)), (order_for, DAY), (bound_order_for, DAY)]
)
def test_a_result_is_restored(declared, argument) -> None:
    with capture(app) as captured:
        handle = declared.submit(argument)
        captured.run_all()
        assert handle.result() == Order(DAY)


def test_a_task_of_django_runs() -> None:
    with capture(app) as captured:
        result = double.enqueue(2)
        captured.run_all()
        result.refresh()
    assert result.return_value == 4
