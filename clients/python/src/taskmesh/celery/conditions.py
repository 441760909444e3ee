"""Builds the conditions of a transaction that test variables."""

from collections.abc import Sequence

from ..gen.transaction_pb2 import Condition, VariableRef, VariableTest
from ..gen.variable_pb2 import Variable


def exists(key: str, queue: str = "", *, at_least: int | None = None) -> Condition:
    """:param queue: empty for that of the transaction"""
    variable = VariableRef(queue=queue, key=key)
    return Condition(variable=VariableTest(variable=variable, at_least=at_least))


def missing(key: str, queue: str = "") -> Condition:
    return Condition(negated=True, variable=exists(key, queue).variable)


def unchanged(prefix: str, queue: str, variables: Sequence[Variable]) -> Condition:
    """Holds while `variables` are the only ones with the prefix, and none is written again."""
    variable = VariableRef(queue=queue, key=prefix)
    revision = max((one.revision for one in variables), default=0)
    test = VariableTest(variable=variable, prefix_count=len(variables), revision=revision)
    return Condition(variable=test)
