"""The oldest mesh that this package works with."""

from ..errors import UnavailableError
from ..gen.cluster_service_pb2 import GetClusterResponse
from ..gen.task_service_pb2 import SubmitTaskRequest

#: A mesh below it would silently ignore options and filters. A new mesh reaches it as it starts.
MINIMUM_VERSION = 8
#: Steps, waits and children require it.
WORKFLOW_VERSION = 9
#: A transaction can change each task of a list.
EACH_VERSION = 9
#: The leader of a mesh below this version would silently ignore these options.
OPTIONS_VERSION, NEWER_OPTIONS = 9, ("uses", "on_dead", "on_parent_failure")
UPGRADE = "upgrade and start every node"


def newer_option(task: SubmitTaskRequest) -> str | None:
    return next((name for name in NEWER_OPTIONS if task.HasField(name)), None)


def not_upgraded(field: str, version: int) -> UnavailableError:
    message = f"{field} requires mesh version {version}: {UPGRADE}, or omit it"
    return UnavailableError("not_upgraded", message, field=field, retry_after=1.0)


def version_error(cluster: GetClusterResponse) -> UnavailableError:
    """Explains a version below the minimum."""
    if cluster.leader_address == "":
        message = "no leader with a quorum was found in time"
        return UnavailableError("no_leader", message, retry_after=1.0)
    found = f"the mesh has version {cluster.version}"
    needed = f"mesh version {MINIMUM_VERSION} (taskmesh 0.6.0)"
    message = f"this client requires {needed}, but {found}: {UPGRADE}"
    return UnavailableError("not_upgraded", message, retry_after=1.0)
