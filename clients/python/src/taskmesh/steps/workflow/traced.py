"""A call of a dead run, and the place of a call in this one."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from .call_sites import CallSite
from .callers import Caller


@dataclass(eq=False)
class Traced:
    """The marker stores the fields in this order."""

    kind: int
    name: str
    #: Among the calls of its name, in call order.
    ordinal: int
    stored_name: str
    #: As in `Identity`.
    values: str
    ids: str
    has_failed: bool = False
    is_blamed: bool = False
    #: Whether it has failed without parallel branches.
    is_sequential: bool = False
    #: As in `CallSite`.
    lines: list[str] = field(default_factory=list)
    loops: list[str] = field(default_factory=list)


class Place(NamedTuple):
    site: CallSite
    caller: Caller
    is_sequential: bool
    #: Those of its site, outermost first, and then its parallel group.
    loops: list[object]

    @property
    def key(self) -> str:
        """Identifies its site. The handler moves on while its jobs run, so its line is left out."""
        if self.caller.is_job:
            return f"{self.loops} {self.site.lines[-1:]}"
        return str(self.site.lines)
