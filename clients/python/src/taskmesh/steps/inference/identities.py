"""What identifies each call that a workflow has made while it had concurrent callers."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass

from ..replay.call_record import CallRecord
from ..workflow.names import numbered


@dataclass(eq=False)
class Identity:
    """The record stores the fields in this order."""

    step: str | None
    kind: int
    name: str
    #: 2 for `name#2`.
    number: int
    #: As in `Actor`.
    path: str
    seat: str
    cause: str
    earlier_cause: str
    #: As in `Fingerprint`. The IDs are separated by spaces.
    values: str
    ids: str
    #: A digest of the function's name and the number of its inputs.
    shape: str
    #: Whether concurrent callers were known to share the name.
    is_shared: bool = False
    #: Whether all callers of the earlier identities had finished.
    follows_join: bool = False

    @property
    def exact_key(self) -> tuple[str, ...]:
        return "exact", self.values, self.cause, self.path

    @property
    def numbered(self) -> str:
        return numbered(self.name, self.number)


class Identities:
    """Hold the run's lock."""

    def __init__(self, record: CallRecord) -> None:
        self._record = record
        #: By step, and then by kind, name and number, in the order of the calls.
        self.by_step: defaultdict[str | None, dict[tuple[int, str, int], Identity]]
        self.by_step = defaultdict(dict)
        self.paths: set[str] = set()
        for fields in record.identities:
            self._index(Identity(*fields))

    def add(self, identity: Identity) -> None:
        """It is stored with the start of its call."""
        self._index(identity)
        self._record.unstored_identities.append(list(vars(identity).values()))

    def _index(self, one: Identity) -> None:
        self.by_step[one.step][one.kind, one.name, one.number] = one
        self.paths.add(one.path)
