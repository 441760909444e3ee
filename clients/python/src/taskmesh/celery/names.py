"""The names under which the mesh knows Celery's queues and messages."""

import hashlib
import re

from ..validation import NAME

#: Keeps messages and the mesh's other tasks apart, although they can share a queue and a name.
LABEL = "celery"
#: The metadata key by which the mesh recognizes a delayed task as a retry.
RETRIES = "taskmesh.retries"
#: With a Celery ID, the key of the variable that links to its delayed task.
DELAYED = "kombu:eta:"
#: Marks the message of an application without `global_keyprefix`, so that no other one takes it.
UNPREFIXED = "taskmesh.unprefixed"


def mesh_name(name: str) -> str:
    """The mesh's name for a queue. A digest keeps `a:b` and `a/b` apart."""
    if NAME.fullmatch(name):
        return name
    return f"{readable(name)}-{hashlib.sha256(name.encode()).hexdigest()[:8]}"


def readable(name: str) -> str:
    return re.sub(r"[^A-Za-z0-9._-]", ".", name).lstrip("._-")[:54] or "x"
