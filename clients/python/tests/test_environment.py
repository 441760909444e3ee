"""The package's variables, and its use alongside the Node.js package and behind a proxy."""

import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import HERE, WorkerProcess, eventually
from handlers import hold
from test_tls import issue

from taskmesh import App, UnavailableError
from taskmesh.transport.target import target_of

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


@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl is missing")
def test_a_client_with_tls_is_told_that_the_mesh_has_none(tmp_path: Path) -> None:
    issue(tmp_path, "ca", None, "basicConstraints=CA:true")
    app = App(App().nodes, tls=tmp_path, timeout=1)

    def is_explained() -> bool:
        with pytest.raises(UnavailableError) as raised:
            app.submit("process")
        return "does not use TLS" in str(raised.value)

    eventually("the error names TLS", is_explained)


def test_a_connection_string_has_several_nodes_and_a_default_port() -> None:
    app = App(connection_string="taskmesh://[::1]?nodes=%5B::2%5D:7,b,c:8&timeout=3")

    assert (app.nodes, app.timeout) == (("[::1]:50051", "[::2]:7", "b:50051", "c:8"), 3)


def test_a_variable_allows_a_token_without_tls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TASKMESH_TLS_INSECURE", "true")

    assert target_of({}).insecure
    assert not target_of({"insecure": False}).insecure
    assert not target_of({"nodes": ["a:1"]}).insecure
