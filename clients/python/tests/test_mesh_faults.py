"""Fault injection through the pytest fixture."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from taskmesh.testing import TemporaryMesh

GUIDE = Path(__file__).parents[3] / "docs/guide/python.md"

APPLICATION_TESTS = """
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
from taskmesh import App

app = App()

@app.task
def count_words(text):
    return len(text.split())

def test_faults_combine(taskmesh_mesh):
    mesh = taskmesh_mesh
    deposed = mesh.leader()
    with ThreadPoolExecutor() as threads:
        for call in [threads.submit(mesh.partition, {deposed}), threads.submit(mesh.kill_redis)]:
            call.result()
    successor = mesh.leader()
    assert successor != deposed
    mesh.kill(successor)
    mesh.restart_redis()
    with pytest.raises(RuntimeError, match="no quorum"):
        mesh.leader()

def test_the_faults_are_undone(taskmesh_mesh):
    assert len(taskmesh_mesh.nodes) == 3
    for node in taskmesh_mesh.nodes:
        socket.create_connection(tuple(node.split(":"))).close()
    assert taskmesh_mesh.leader() in taskmesh_mesh.nodes

"""


def test_an_application_tests_a_failover(pytestconfig: pytest.Config, tmp_path: Path) -> None:
    [example] = re.findall(r"(def test_failover.*?)```", GUIDE.read_text(), re.DOTALL)
    (tmp_path / "test_application.py").write_text(APPLICATION_TESTS + example)
    command = shlex.join(pytestconfig.getini("taskmesh_command"))
    settings = tmp_path / "pytest.ini"
    settings.write_text(f"[pytest]\ntaskmesh_nodes = 3\ntaskmesh_command = {command}\n")
    arguments = ["-p", "taskmesh.testing", "-c", str(settings), str(tmp_path)]

    run = subprocess.run(
        [sys.executable, "-m", "pytest", *arguments], capture_output=True, text=True, check=False
    )

    assert run.returncode == 0, run.stdout + run.stderr
    assert "3 passed" in run.stdout


def test_invalid_arguments_name_the_field_and_the_remedy(taskmesh_mesh: TemporaryMesh) -> None:
    with pytest.raises(ValueError, match="nodes must be a whole number from 1 to 7"):
        TemporaryMesh(nodes=0)
    with pytest.raises(ValueError, match=f"node must .* use one of {taskmesh_mesh.nodes[0]}"):
        taskmesh_mesh.restart("n2")
    with pytest.raises(ValueError, match="nodes must be at least 2 for a partition"):
        taskmesh_mesh.partition("n1")
