"""Helpers for the test mesh and for workers in separate processes.

`npm run test:all -- test/e2e/languages` starts the mesh and runs these tests. To run them manually,
start `TASKMESH_CHAOS_ENABLED=true npm start` and run `pytest` in clients/python.
"""

import json
import os
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any, Self

import pytest

pytest_plugins = ["taskmesh.testing"]


GATEWAY = os.environ.get("TASKMESH_URL", "http://localhost:5000")
HERE = Path(__file__).parent


def http(method: str, path: str, body: object = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    headers = {"content-type": "application/json"}
    if token := os.environ.get("TASKMESH_TOKEN"):
        headers["authorization"] = f"Bearer {token}"
    request = urllib.request.Request(GATEWAY + path, data, headers, method=method)
    with urllib.request.urlopen(request, timeout=30) as response:
        return json.load(response)


def eventually[T](description: str, probe: Callable[[], T], seconds: float = 60) -> T:
    """Polls until the probe returns a truthy value, and returns that value."""
    started = time.monotonic()
    while not (response := probe()):
        waited = time.monotonic() - started
        assert waited < seconds, f"timed out waiting until {description}"
        time.sleep(min(0.25, 0.02 + waited / 8))
    return response


def replace_dial(monkeypatch: pytest.MonkeyPatch, dial: Callable[[str], Awaitable[Any]]) -> None:
    """Replaces `open_socket`, except for the clients of earlier tests that are still dialing."""
    from taskmesh.transport import channel

    original, earlier = channel.open_socket, set(threading.enumerate())
    earlier.remove(threading.current_thread())

    def choose(address: str) -> Awaitable[Any]:
        return (original if threading.current_thread() in earlier else dial)(address)

    monkeypatch.setattr(channel, "open_socket", choose)


class WorkerProcess:
    """A `taskmesh worker` process, which is killed when its `with` block exits."""

    def __init__(
        self,
        log: Path,
        *options: str,
        app: str = "handlers",
        folder: Path = HERE,
        module: str = "taskmesh",
    ) -> None:
        self.log = log
        command = [sys.executable, "-m", module, "worker", "-A", app, "-n", log.stem, *options]
        with log.open("w") as output:
            self.process = subprocess.Popen(command, cwd=folder, stdout=output, stderr=output)

    def __enter__(self) -> Self:
        self.wait_for_log("takes tasks")
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()
        # pytest shows this if the test fails.
        print(self.log.read_text())

    def wait_for_log(self, text: str) -> None:
        """Waits until the worker's log contains this text."""

        def has_logged() -> bool:
            output = self.log.read_text()
            assert text in output or self.process.poll() is None, output
            return text in output

        eventually(f"{self.log.stem} logs {text!r}", has_logged)


@pytest.fixture(scope="module")
def worker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WorkerProcess]:
    with WorkerProcess(tmp_path_factory.mktemp("worker") / "worker.log") as worker:
        yield worker
