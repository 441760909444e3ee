"""Finds a call among the recorded calls of its name.

No single fact is reliable. Arguments can hold a timestamp, a deploy changes the outcome that
precedes a call, and a pool gives an item to another caller. So the combinations of facts are tried
from the strongest to the weakest, and a weak one never takes the call of another known caller.
"""

from __future__ import annotations

import re
import sys
import traceback
from collections import Counter, defaultdict
from collections.abc import Iterator, Reversible
from functools import cached_property
from itertools import islice
from types import CodeType

from ..introspection import is_sdk_frame
from ..replay.branches import digest
from ..step_options import Step
from .actors import Actor, Actors
from .fingerprints import describe
from .identities import Identity

#: Keeps the replay of a large fan-out linear.
MAX_CANDIDATES = 64

Key = tuple[str, ...]


class RecordedName:
    """The calls of one name in one scope. Hold the run's lock."""

    def __init__(self, callers: Actors, is_rerun: bool, varying_shapes: set[str]) -> None:
        self._callers, self._is_rerun, self._varying_shapes = callers, is_rerun, varying_shapes
        self.calls: dict[int, Identity] = {}
        self.is_shared = False
        #: The lowest number that may be free, and the same among those without an identity.
        self.next_number = self.next_new_number = 1
        #: Who has made the latest call, and when.
        self.latest: tuple[Actor, float] | None = None
        self.uncounted: list[Identity] = []
        self._counted: Counter[Key] = Counter()
        self._claimed: list[Identity] = []
        #: The recorded calls that went to a call with another path or other values.
        self._guesses: dict[Key, tuple[Identity, Actor]] = {}
        self._recorded_ids: set[str] = set()
        self._has_stable_ids = False

    def add_recorded(self, call: Identity) -> None:
        self.calls[call.number] = call
        self._recorded_ids.add(call.ids)
        self.is_shared |= call.is_shared
        self.uncounted.append(call)

    @cached_property
    def _index(self) -> defaultdict[Key, dict[Identity, None]]:
        """The unclaimed calls. A distinct name needs neither this nor the counts."""
        index = defaultdict[Key, dict[Identity, None]](dict)
        for call in self.calls.values():
            for key in _keys_of(call):
                index[key][call] = None
        return index

    @property
    def _counts(self) -> Counter[Key]:
        """How many calls have each key, including the claimed and the new ones."""
        while self.uncounted:
            self._counted.update(_keys_of(self.uncounted.pop()))
        return self._counted

    def claim(self, recorded: Identity, call: Identity, caller: Actor) -> None:
        self._claimed.append(recorded)
        self._has_stable_ids |= self.shares_item(recorded, call)
        if (key := _owner_key(recorded, caller)) != _owner_key(call, caller):
            self._guesses[key] = recorded, caller

    def misassigned(self, call: Identity, caller: Actor) -> Identity | None:
        """The record of this call, if another caller has received it."""
        recorded, taker = self._guesses.get(_owner_key(call, caller), (None, None))
        return None if taker is caller and not self._is_rerun else recorded

    def shares_item(self, recorded: Identity, call: Identity) -> bool:
        """Whether the two have an ID in common that not all calls of the name have."""
        own, other = call.ids.split(), recorded.ids.split()
        if len(self.calls) == 1:
            return own[:1] == other[:1]
        return any(id in other and self._counts["id", id] < self._counts["any",] for id in own)

    def has_changed_worker(self, call: Identity, caller: Actor) -> bool:
        """Whether the record shows a pool: another caller of the same function had this item."""
        code, own = caller.owner.code, next(self._with("path", call.path), None)
        if code is None or (own and own.values == call.values):
            return False
        for recorded in islice(self._by_values(call, caller.owner.ids), 1):
            owner = self._callers.by_path.get(recorded.path)
            is_sibling = owner.code is code if owner else len(recorded.path) == len(call.path)
            if recorded.path == call.path:
                return not caller.is_bare and recorded is not own and self._has_distinct_items
            if is_sibling and (self._counts["path", call.path] or code in self._callers.recognized):
                return own is not None or self._has_distinct_items
        return False

    @cached_property
    def _has_distinct_items(self) -> bool:
        """Branches that each loop over the same values, such as page numbers, are not a pool."""
        values = {one.values for one in self.calls.values()}
        paths = {one.path for one in self.calls.values()}
        return len(values) == len(self.calls) and len(paths) > 1

    def has_twin(self, call: Identity) -> bool:
        return self._counts["values cause", call.values, call.cause] > 0

    def has_path(self, call: Identity) -> bool:
        return any(self._with("path", call.path))

    def exact(self, call: Identity) -> Identity | None:
        return next(self._with(*call.exact_key), None)

    def find(self, call: Identity, caller: Actor, is_in_order: bool) -> Identity | None:
        """:param is_in_order: whether the replay has repeated the recorded order so far"""
        if caller.is_pooled:
            return self.exact(call) or next(self._for_pool(call, caller, is_in_order), None)
        found = (one for one in self._for_item(call, caller) if not self.is_foreign(one, caller))
        found = (one for one in found if not self._is_later_item(one, call))
        return self.exact(call) or next(found, None)

    def _is_later_item(self, recorded: Identity, call: Identity) -> bool:
        """In a branch's loop, a retried step is followed by calls that the dead run had skipped."""
        if not (self._is_rerun and recorded.path == call.path and _follows_sibling(recorded, call)):
            return False
        return recorded.values != call.values or self._counts["values", call.values] > 1

    def orphans(self, caller: Actor) -> list[Identity]:
        """The unclaimed calls that no other caller is known to own."""
        if caller.owner.code in self._callers.recognized or self._counts["path", caller.path]:
            return []
        return [one for one in self._with("any") if not self.is_foreign(one, caller)]

    def is_foreign(self, recorded: Identity, caller: Actor) -> bool:
        if recorded.path == caller.path:
            return False
        has_owner = recorded.path in self._callers.by_path
        if caller.owner.code in self._callers.recognized:
            return has_owner or len(recorded.path) == len(caller.path)
        # A deploy may have moved the call into a new task.
        return has_owner and not caller.path.startswith(recorded.path)

    def is_other_call(self, recorded: Identity, call: Identity, caller: Actor) -> bool:
        """Whether there is evidence that a name with one caller so far has a second one.

        A name that the program computes may hold an item's ID, and is then unique.
        """
        differs = recorded.shape == call.shape and recorded.ids != call.ids
        if caller.is_pooled:
            if differs:
                return not self._names_its_item(recorded, call, caller)
            is_same = recorded.cause == call.cause or _has_item(call, caller)
            is_same = is_same or names_an_id(call.name, call.ids)
            return not is_same and is_constant(call.name, caller)
        if not self.is_foreign(recorded, caller):
            return differs and self._is_added_item(call, caller)
        owner, code = self._callers.by_path.get(recorded.path), caller.owner.code
        if owner and owner.code is not code and _has_literal(owner.code, call.name):
            return True
        is_sibling = owner is None or owner.code is code
        if is_constant(call.name, caller):
            return differs or is_sibling
        has_own_item = not set(caller.owner.ids).isdisjoint(call.ids.split())
        return is_sibling and ((differs and has_own_item) or _follows_sibling(recorded, call))

    def _names_its_item(self, recorded: Identity, call: Identity, caller: Actor) -> bool:
        """Whether a pool's name is distinct, although the arguments of its call have changed."""
        varies, has_id = call.shape in self._varying_shapes, names_an_id(call.name, call.ids)
        if is_constant(call.name, caller):
            return varies and has_id and digest(call.name) not in _fixed_ids(caller)
        added = set(call.ids.split()).difference(recorded.ids.split())
        return has_id or (varies and added.issubset(caller.owner.ids))

    def _is_added_item(self, call: Identity, caller: Actor) -> bool:
        """Whether the other steps of its `gather` show that recorded calls keep their IDs."""
        if (batch := caller.batch) is None:
            return False
        for _, ids, shape in map(describe, batch.functions.pop(call.name, ())):
            if ids and ids in self._recorded_ids:
                batch.stable.add((call.name, shape))
        return (call.name, call.shape) in batch.stable and call.ids not in self._recorded_ids

    def _for_item(self, call: Identity, caller: Actor) -> Iterator[Identity]:
        if caller.is_bare:
            yield from self._with("values path", call.values, call.path)
            yield from self._with("ids path", call.ids, call.path)
        if self._is_added_item(call, caller):
            yield from self._by_values(call)
            return
        yield from self._with("path", call.path)
        if call.values and self._counts["values", call.values] == 1 < len(self.calls):
            yield from self._with("values", call.values)
        if caller.has_called:
            yield from self._with("cause", call.cause)
        yield from self._by_values(call)
        if call.seat:
            yield from self._with("seat", call.seat)

    def _for_pool(self, call: Identity, caller: Actor, is_in_order: bool) -> Iterator[Identity]:
        yield from self._with("values cause", call.values, call.cause)
        # The only call of a name shows nothing about which values are constant.
        if len(self.calls) > 1 or _has_item(call, caller):
            yield from self._by_values(call, caller.owner.ids)
        yield from self._with("ids cause", call.ids, call.cause)
        for one in self._with("cause", call.cause):
            is_same_item = one.shape != call.shape or self.shares_item(one, call)
            # Without a stable ID, only the order is left to go by.
            is_same_turn = is_in_order and one.path == call.path and not self._has_stable_ids
            if is_same_turn or (is_same_item and caller.owner.has_called):
                yield one
        for cause in caller.causes:
            for one in (*self._with("cause", cause), *self._with("earlier cause", cause)):
                is_alike = one.ids == call.ids or one.shape != call.shape
                is_alike |= self.shares_item(one, call) and caller.owner.first_name != call.name
                if is_alike and not _follows_sibling(one, call):
                    yield one
        # The first call for an item follows the last outcome of any other item.
        if caller.owner.first_name in (None, call.name):
            yield from self._with("values", call.values)
            yield from self._with("ids", call.ids)

    def _by_values(self, call: Identity, worker_ids: tuple[str, ...] = ()) -> Iterator[Identity]:
        """The calls that are alone in having these values, or the only known one of these IDs."""
        keys = [("values", call.values), ("ids", call.ids)]
        counts = {id: self._counts["id", id] for id in call.ids.split()}
        known = [id for id, count in counts.items() if 0 < count < self._counts["any",]]
        if len(known) > 1:
            known = [id for id in known if id not in worker_ids]
        if len(known) == 1 and all(counts[id] for id in list(counts)[:1]):
            keys.append(("id", known[0]))
        for key in keys:
            if key[1] and self._counts[key] == 1:
                yield from self._with(*key)

    def _with(self, *key: str) -> Iterator[Identity]:
        while self._claimed:
            for own in _keys_of(recorded := self._claimed.pop()):
                self._index[own].pop(recorded, None)
        return islice(self._index.get(key, ()), MAX_CANDIDATES)


def varying_shapes(recorded: Reversible[Identity]) -> set[str]:
    """Those of the steps with which parallel callers have started, each under another name."""
    firsts = {one.path: one for one in reversed(recorded)}.values()
    counts = Counter((one.cause, one.shape) for one in firsts)
    repeated = {one.shape for one in firsts if one.number > 1}
    return {shape for (_, shape), count in counts.items() if count > 1} - repeated


def _keys_of(call: Identity) -> list[Key]:
    return [
        ("any",),
        call.exact_key,
        ("values cause", call.values, call.cause),
        ("values path", call.values, call.path),
        ("values", call.values),
        ("ids cause", call.ids, call.cause),
        ("ids path", call.ids, call.path),
        ("ids", call.ids),
        ("cause", call.cause),
        ("earlier cause", call.earlier_cause),
        ("path", call.path),
        ("seat", call.seat),
        *(("id", id) for id in set(call.ids.split())),
    ]


def _owner_key(call: Identity, caller: Actor) -> Key:
    return (call.ids,) if caller.is_pooled else (call.ids, call.path)


def _follows_sibling(recorded: Identity, call: Identity) -> bool:
    """Whether the two follow different calls of one name, such as `load` and `load#2`."""
    names = {one.cause.partition(".")[0] for one in (recorded, call)}
    return len(names) == 1 and recorded.cause != call.cause


def _has_literal(code: CodeType | None, name: str) -> bool:
    constants = code.co_consts if code else ()
    return any(one == name or (isinstance(one, tuple) and name in one) for one in constants)


def names_an_id(name: str, ids: str) -> bool:
    """Whether the name starts or ends with one of the call's IDs, as `load-17` does."""
    cuts = [one.start() for one in re.finditer(r"[\W_]", name)]
    parts = [name, *(name[:at] for at in cuts), *(name[at + 1 :] for at in cuts)]
    return not set(ids.split()).isdisjoint(map(digest, parts))


def _has_item(call: Identity, caller: Actor) -> bool:
    """Whether a pool's call has an ID that may differ between its items."""
    return not _fixed_ids(caller).issuperset(call.ids.split())


def _fixed_ids(caller: Actor) -> set[str]:
    return {*map(digest, _constants(caller)), *caller.owner.ids}


def is_constant(name: str, caller: Actor) -> bool:
    # Python interns a literal that looks like an identifier, wherever it is defined.
    is_interned = len(name) > 1 and sys.intern(name[0] + name[1:]) is name
    return is_interned or name in _constants(caller)


def _constants(caller: Actor) -> set[str]:
    """The strings that the calling code has as literals or in global variables."""
    found = list(caller.owner.code.co_consts if caller.owner.code else ())
    for frame, _ in traceback.walk_stack(None):
        if not is_sdk_frame(frame):
            found += (*frame.f_code.co_consts, *map(frame.f_globals.get, frame.f_code.co_names))
    names = (one.name if type(one) is Step else one for one in found)
    return {one for one in names if type(one) is str}
