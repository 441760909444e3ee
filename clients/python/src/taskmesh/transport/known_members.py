"""Remembers the members that each list of seeds has led to.

A connection that opens after its seeds were replaced can then find the mesh. Forked processes
share the table, because a prefork child may first connect long after the fork.
"""

import json
import mmap
import struct
import zlib
from collections.abc import Iterable

MAX_SEED_LISTS = 16
#: The length and checksum of the JSON that follows. A killed process would never release a lock.
HEADER = struct.Struct("II")

_memory = mmap.mmap(-1, 262_144)


def known_members(seeds: Iterable[str]) -> list[str]:
    return _read().get(" ".join(sorted(seeds)), [])


def remember_members(seeds: Iterable[str], addresses: Iterable[str]) -> None:
    table, key, members = _read(), " ".join(sorted(seeds)), sorted(addresses)
    if not members or table.pop(key, None) == members:
        return
    data = json.dumps([*table.items(), (key, members)][-MAX_SEED_LISTS:]).encode()
    record = HEADER.pack(len(data), zlib.crc32(data)) + data
    if len(record) <= len(_memory):
        _memory[: len(record)] = record


def _read() -> dict[str, list[str]]:
    size, checksum = HEADER.unpack_from(_memory)
    data = _memory[HEADER.size : HEADER.size + size]
    return dict(json.loads(data)) if data and zlib.crc32(data) == checksum else {}
