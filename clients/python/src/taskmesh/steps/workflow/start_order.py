"""`asyncio.as_completed` starts its coroutines in the order of a set, which differs between runs.

Repeated names are numbered in call order, so a workflow starts them in the order of their list.
An iterator cannot be read again, so its coroutines start in the order of their arguments.
"""

from __future__ import annotations

import asyncio
from types import FrameType
from typing import Any

from ..replay.branches import arguments_of


class StartOrder:
    def __init__(self) -> None:
        #: The call of `as_completed` that is creating tasks.
        self._caller: FrameType | None = None
        self._positions: dict[int, int] = {}
        self._gates: list[tuple[int, str, asyncio.Future[None]]] = []

    def __call__(self, caller: FrameType, coroutine: Any) -> asyncio.Future[None]:
        """Returns a future that the coroutine's task awaits first."""
        loop = asyncio.get_running_loop()
        if caller is not self._caller:
            given = caller.f_locals.get("fs")
            listed = given if isinstance(given, list | tuple | dict) else ()
            self._caller, self._gates = caller, []
            self._positions = {id(one): position for position, one in enumerate(listed)}
            # By the second iteration of the loop, every task has reached its gate.
            loop.call_soon(loop.call_soon, _open, self._gates)
        gate = loop.create_future()
        self._gates.append((self._positions.get(id(coroutine), 0), arguments_of(coroutine), gate))
        return gate


def _open(gates: list[tuple[int, str, asyncio.Future[None]]]) -> None:
    for *_, gate in sorted(gates, key=lambda one: one[:2]):
        if not gate.done():
            gate.set_result(None)
