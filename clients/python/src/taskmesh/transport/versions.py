"""The oldest mesh that this package works with."""

from ..errors import UnavailableError
from ..gen.cluster_service_pb2 import GetClusterResponse

#: A mesh below it would silently ignore options and filters. A new mesh reaches it as it starts.
MINIMUM_VERSION = 9


def version_error(cluster: GetClusterResponse) -> UnavailableError:
    """Explains a version below the minimum."""
    if cluster.leader_address == "":
        message = "no leader with a quorum was found in time"
        return UnavailableError("no_leader", message, retry_after=1.0)
    found = f"the mesh has version {cluster.version}"
    needed = f"mesh version {MINIMUM_VERSION} (taskmesh 0.7.0)"
    message = f"this client requires {needed}, but {found}: upgrade and start every node"
    return UnavailableError("not_upgraded", message, retry_after=1.0)
