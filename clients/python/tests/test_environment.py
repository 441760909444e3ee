"""The package alongside the Node.js package, and behind a proxy."""

import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import HERE, WorkerProcess, eventually
from handlers import hold

from taskmesh import App

SCRIPTS = Path(sys.executable).parent


@pytest.mark.parametrize(
    ("text", "nodes"),
    [("5", ("localhost:50051",)), ("", ("localhost:50051",)), ("a:1, b:2,", ("a:1", "b:2"))],
)
def test_a_node_count_is_not_an_address(
    monkeypatch: pytest.MonkeyPatch, text: str, nodes: tuple[str, ...]
) -> None:
    monkeypatch.setenv("TASKMESH_NODES", text)

    assert App().nodes == nodes


@pytest.mark.parametrize("name", ["taskmesh", "taskmesh-py"])
def test_other_commands_are_forwarded(tmp_path: Path, name: str) -> None:
    def status() -> subprocess.CompletedProcess[str]:
        command = [str(SCRIPTS / name), "status", "--json"]
        env = {"PATH": str(tmp_path)}
        return subprocess.run(command, env=env, capture_output=True, text=True, check=False)

    assert "node_modules/.bin/taskmesh status" in status().stderr

    program = tmp_path / "taskmesh-js"
    program.write_text('#!/bin/sh\necho "$@"\nexit 7\n')
    program.chmod(0o755)
    forwarded = status()

    assert (forwarded.returncode, forwarded.stdout) == (7, "status --json\n")


def test_a_build_without_the_proto_files_fails(tmp_path: Path) -> None:
    copy = tmp_path / "clients/python"
    shutil.copytree(HERE.parent, copy, ignore=shutil.ignore_patterns("gen", ".*"))

    command = [sys.executable, "-m", "hatchling", "build", "-t", "wheel"]
    build = subprocess.run(command, cwd=copy, capture_output=True, text=True, check=False)

    assert build.returncode != 0
    assert "install from a full clone" in build.stderr


def test_a_worker_bypasses_the_proxy(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    # On 127.0.0.1, another test's client can still be connecting to the port.
    with socket.create_server(("127.0.0.2", 0)) as proxy:
        proxy.setblocking(False)
        monkeypatch.setenv("https_proxy", f"http://127.0.0.2:{proxy.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "example.org")

        with WorkerProcess(tmp_path / "direct.log"), pytest.raises(BlockingIOError):
            proxy.accept()


def test_a_later_signal_terminates_a_stopping_worker(tmp_path: Path) -> None:
    with WorkerProcess(tmp_path / "busy.log", "--stop-grace", "3600") as worker:
        handle = hold.submit(3600)
        worker.wait_for_log(f"began {handle.id}")

        def terminate() -> int | None:
            worker.process.terminate()
            return worker.process.poll()

        assert eventually("the worker exits", terminate) == -signal.SIGTERM
    handle.cancel()
