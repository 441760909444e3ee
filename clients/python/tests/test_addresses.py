"""Every gRPC target syntax reaches its server."""

from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from taskmesh import App, RefusedError
from taskmesh.gen import cluster_service_pb2_grpc as cluster_service
from taskmesh.gen import task_service_pb2_grpc as service
from taskmesh.gen.cluster_service_pb2 import GetClusterResponse
from taskmesh.gen.task_service_pb2 import GetTaskResponse

#: Exceeds both gRPC's default message limit and the flow control window.
DATA = "x" * 6_000_000


class Cluster(cluster_service.ClusterServiceServicer):
    def GetCluster(self, request, context):
        return GetClusterResponse(version=9)


class Tasks(service.TaskServiceServicer):
    def GetTask(self, request, _):
        return GetTaskResponse(task={"data": f'"{DATA}"'})


@pytest.mark.parametrize(
    ("listen", "nodes"),
    [
        ("127.0.0.1:0", ["localhost:{port}"]),
        ("127.0.0.1:0", ["dns:///localhost:{port}"]),
        ("127.0.0.1:0", ["dns:/localhost:{port}"]),
        ("127.0.0.1:0", ["ipv4:127.0.0.2:{port},127.0.0.1:{port}"]),
        ("127.0.0.1:0", ["", "127.0.0.1:{port}"]),
        ("[::1]:0", ["[::1]:{port}"]),
        ("[::1]:0", ["ipv6:[::1]:{port}"]),
        ("unix:node.sock", ["unix:node.sock"]),
    ],
)
def test_each_address_syntax_connects(listen, nodes, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    server = grpc.server(ThreadPoolExecutor(2))
    service.add_TaskServiceServicer_to_server(Tasks(), server)
    cluster_service.add_ClusterServiceServicer_to_server(Cluster(), server)
    try:
        port = server.add_insecure_port(listen)
    except RuntimeError:
        pytest.skip(f"this machine cannot listen on {listen}")
    server.start()
    try:
        app = App([node.format(port=port) for node in nodes], insecure=True, timeout=60)
        assert len(app.handle("id").info().data) == len(DATA)
    finally:
        server.stop(None).wait()


def test_an_invalid_address_is_rejected():
    with pytest.raises(RefusedError, match="nodes must be host:port"):
        App(["localhost:1", "http://localhost:5000"]).submit("add")
