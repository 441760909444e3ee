"""Builds the conditions of a transaction that test a variable."""

from __future__ import annotations

from ..gen.transaction_pb2 import Condition, VariableRef, VariableTest


def exists(
    key: str, queue: str = "", *, at_least: int | None = None, revision: int | None = None
) -> Condition:
    """:param queue: empty for that of the transaction"""
    variable = VariableRef(queue=queue, key=key)
    return Condition(variable=VariableTest(variable=variable, at_least=at_least, revision=revision))


def missing(key: str, queue: str = "") -> Condition:
    return Condition(negated=True, variable=exists(key, queue).variable)
