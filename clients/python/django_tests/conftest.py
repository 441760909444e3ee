"""Tests of taskmesh.django. They need a PostgreSQL server; see settings.py."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from django.db import connections

pytest_plugins = ["taskmesh.testing"]

HERE = Path(__file__).parent


def eventually(description: str, probe: Callable[[], Any]) -> None:
    started = time.monotonic()
    while not probe():
        waited = time.monotonic() - started
        assert waited < 60, f"timed out: {description}"
        time.sleep(min(0.25, 0.02 + waited / 8))


def environment(**variables: str) -> dict[str, str]:
    """The environment for a process outside the test run."""
    inherited = {k: v for k, v in os.environ.items() if not k.startswith(("PYTEST_", "TASKMESH_"))}
    return inherited | variables


@pytest.fixture(scope="session")
def django_db_setup(django_db_setup: None) -> Iterator[None]:
    yield
    connections["pooled"].close_pool()


@pytest.fixture
def mesh(taskmesh_mesh: Any, settings: Any) -> Any:
    """Sends the test's submissions to a real mesh."""
    settings.TASKMESH = {"NODES": taskmesh_mesh.nodes, "TEST_MODE": "mesh"}
    return taskmesh_mesh


class WorkerProcess:
    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self.process, self.log = process, log

    def logs(self, text: str, times: int = 1) -> None:
        def has_logged() -> bool:
            has_exited, output = self.process.poll() is not None, self.log.read_text()
            assert output.count(text) >= times or not has_exited, output
            return output.count(text) >= times

        eventually(f"the worker logs {text!r}", has_logged)


@pytest.fixture
def start_worker(mesh: Any, transactional_db: None, tmp_path: Path) -> Any:
    """Runs `manage.py taskmesh_worker` on the test's database and mesh."""

    @contextmanager
    def start(*flags: str, config: Any = None, **variables: str) -> Iterator[WorkerProcess]:
        log = tmp_path / f"worker-{time.monotonic_ns()}.log"
        variables["TEST_DATABASE"] = connections["default"].settings_dict["NAME"]
        variables["TEST_TASKMESH"] = json.dumps({"NODES": mesh.nodes, **(config or {})})
        with log.open("w") as output:
            process = subprocess.Popen(
                [sys.executable, HERE / "manage.py", "taskmesh_worker", *flags],
                env=environment(**variables),
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        try:
            worker = WorkerProcess(process, log)
            worker.logs("takes tasks")
            yield worker
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            print(log.read_text())

    return start
