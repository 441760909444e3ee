"""The markers in which a workflow records its children."""

from __future__ import annotations

import json
import math
from collections import defaultdict
from typing import NamedTuple

from ..step_log import FAILED_PREFIX, RESERVED_PREFIX, RETRIED_PREFIX, StepLog, try_id

CHILD_PREFIX = f"{RESERVED_PREFIX}submitted:"
#: Keeps a marker below the size limit of a step.
MAX_CHILDREN_PER_MARKER = 4_000


class Origin(NamedTuple):
    """What the children in one marker have in common."""

    type: str
    #: The innermost step around the submission.
    step: str | None
    has_key: bool
    #: The number of waits for children that the handler had started.
    waits: int


class Child(NamedTuple):
    origin: Origin
    id: str
    #: Whether the mesh has accepted the submission.
    is_confirmed: bool
    #: That of its first marker; infinite if this run has added it.
    position: float = math.inf


class ChildRecord:
    """A child's identity is the ID that its key or data gives. Hold the run's lock."""

    def __init__(self, log: StepLog) -> None:
        self._log = log
        self.children: dict[str, Child] = {}
        self.ids: set[str] = set()
        #: The identities of the children without a key, by type and step.
        self.keyless: defaultdict[tuple[str, str | None], set[str]] = defaultdict(set)
        #: By the number of earlier waits: the position of the latest child.
        self._latest: dict[int, float] = {}
        self._unstored: dict[str, Child] = {}
        self._retries = [one.position for _, one in log.with_prefix(RETRIED_PREFIX)]
        for _, marker in log.with_prefix(CHILD_PREFIX):
            fields, entries = json.loads(marker.step.value)
            if not self._is_discarded(origin := Origin(*fields), marker.position):
                for identity, id, is_confirmed in entries:
                    self._index(
                        identity, Child(origin, id or identity, is_confirmed, marker.position)
                    )

    @property
    def may_have_detached(self) -> bool:
        """Whether a retry has discarded steps, and with them the record of their children."""
        return bool(self._retries)

    def add(self, identity: str, child: Child) -> None:
        """The marker precedes the next write."""
        self._unstored[identity] = self._index(identity, child)

    def store(self) -> None:
        unstored, self._unstored = self._unstored, {}
        groups = defaultdict(list)
        for identity, (origin, id, is_confirmed, _) in unstored.items():
            groups[origin].append([identity, "" if id == identity else id, is_confirmed])
        for origin, entries in groups.items():
            for start in range(0, len(entries), MAX_CHILDREN_PER_MARKER):
                part = entries[start : start + MAX_CHILDREN_PER_MARKER]
                self._log.append_json(CHILD_PREFIX, [origin, part])

    def ids_until(self, position: float) -> set[str]:
        return {child.id for child in self.children.values() if child.position <= position}

    def has_added_before(self, wait: int, since: int) -> bool:
        """Whether a child that precedes this wait in the handler was recorded after `since`."""
        return any(waits < wait and at > since for waits, at in self._latest.items())

    def _index(self, identity: str, child: Child) -> Child:
        earlier = self.children.get(identity)
        # An unconfirmed child with another ID replaces one that a rollback has cancelled.
        if earlier and (earlier.id == child.id or child.is_confirmed):
            child = earlier._replace(id=child.id, is_confirmed=child.is_confirmed)
        else:
            self._latest[child.origin.waits] = child.position
        self.children[identity] = child
        self.ids.add(child.id)
        if not child.origin.has_key:
            self.keyless[child.origin.type, child.origin.step].add(identity)
        return child

    def _is_discarded(self, origin: Origin, position: int) -> bool:
        """A step's children precede its own record, so the mesh keeps their markers."""
        retry = next((at for at in self._retries if at > position), None)
        if retry is None or origin.step is None:
            return False
        names = origin.step, FAILED_PREFIX + try_id(origin.step, 1)
        return not any(0 <= self._log.position_of(name) < retry for name in names)
