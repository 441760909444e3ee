"""The versions of other packages that this one accepts."""

import re
import subprocess
import sys
import tomllib

import grpc
from conftest import HERE
from scripted_leader import Leader

from taskmesh.gen.task_service_pb2 import SubmitTasksRequest
from taskmesh.gen.task_service_pb2_grpc import TaskServiceStub

WITHOUT_GRPCIO = """
import sys
sys.modules["grpc"] = None
import taskmesh.cli
taskmesh.App(sys.argv[1], timeout=30).submit("client")
"""


def test_the_oldest_requirements_are_the_lower_limits() -> None:
    project = tomllib.loads((HERE.parent / "pyproject.toml").read_text())["project"]
    limits = [one.split(",")[0].replace(">=", "==") for one in project["dependencies"]]
    oldest = (HERE.parent / "requirements-oldest.txt").read_text()

    assert re.findall(r"\w+==[\d.]+", oldest) == sorted(limits)


def test_only_the_generated_stubs_need_grpcio() -> None:
    leader = Leader()
    try:
        subprocess.run([sys.executable, "-c", WITHOUT_GRPCIO, leader.address], check=True)
        with grpc.insecure_channel(leader.address, [("grpc.enable_http_proxy", 0)]) as channel:
            TaskServiceStub(channel).SubmitTasks(SubmitTasksRequest(items=[{"type": "stub"}]))
    finally:
        leader.stop()

    assert [item.type for item in leader.items] == ["client", "stub"]
