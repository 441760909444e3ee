"""A fake context and in-process modes for unit tests, and a real one-node mesh for integration tests.

For the `taskmesh_mesh` fixture, add `pytest_plugins = ["taskmesh.testing"]` to conftest.py.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Self

from .cli import NODE_COMMAND
from .client.app import App
from .errors import RefusedError
from .fake_context import FakeContext, Snoozed
from .gen.task_selection_pb2 import CountTasksRequest
from .local_mesh import LocalMesh, capture, eager
from .worker import Worker

__all__ = ["FakeContext", "LocalMesh", "Snoozed", "TemporaryMesh", "capture", "eager"]

START_SECONDS = 120
STOP_SECONDS = 30


class TemporaryMesh:
    """Starts a mesh with its own Redis on free ports. `close` or `with` deletes it.

    :param command: runs the Node.js package. Default: `taskmesh-js` from the nearest
        node_modules or PATH
    :param config: a config file with additional settings
    """

    def __init__(self, command: Sequence[str] = (), config: str | Path | None = None) -> None:
        options = ["--temporary", *(["--config", str(config)] if config else [])]
        with ExitStack() as stack:
            log = stack.enter_context(tempfile.TemporaryFile())
            process = subprocess.Popen(
                [*(command or find_command()), "up", *options],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
            )
            stack.enter_context(process)
            stack.callback(stop, process)
            assert process.stdout is not None
            timeout = threading.Timer(START_SECONDS, stop, [process])
            timeout.start()
            try:
                line = process.stdout.readline()
            finally:
                timeout.cancel()
            if not line:
                log.seek(0)
                output = log.read().decode(errors="replace")
                raise RuntimeError(f"the test mesh did not start:\n{output}")
            addresses = json.loads(line)
            #: URL of the HTTP API and the dashboard.
            self.url: str = addresses["gateway"]
            self.nodes: list[str] = [node["address"] for node in addresses["nodes"]]
            self._cleanup = stack.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._cleanup.close()

    def reset(self) -> None:
        """Deletes all schedules and cancels all unfinished tasks."""
        app = App(self.nodes)
        with app._redirected(self.nodes), closing(app):
            for schedule in list(app.schedules.list()):
                app.schedules.delete(schedule.name)
            # Lists may lag behind the log. A count waits until they have caught up.
            count = CountTasksRequest(action="TASK_ACTION_CANCEL")
            app.connection.run(app.connection.read(lambda node: node.tasks.CountTasks, count))
            for task in list(app.list(status=["scheduled", "pending", "running"])):
                with suppress(RefusedError):  # It has finished in the meantime.
                    app.handle(task.id).cancel(descendants=True)

    @contextmanager
    def run(self, app: App, **worker_options: Any) -> Iterator[Worker]:
        """Connects the app to this mesh, and runs its worker in a thread until the block exits."""
        with app._redirected(self.nodes), ThreadPoolExecutor(1) as thread:
            worker = Worker(app, **worker_options)
            # Outside the event loop, hooks can make blocking calls.
            app._start_process()
            running = thread.submit(asyncio.run, worker.run())
            try:
                if not wait([running, worker._registered], START_SECONDS, FIRST_COMPLETED).done:
                    raise TimeoutError("the worker did not register with the test mesh")
                if running.done():
                    running.result()
                yield worker
            finally:
                worker.stop()
            running.result()


def stop(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(STOP_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()


def find_command() -> list[str]:
    local = [str(folder / "node_modules/.bin") for folder in (Path.cwd(), *Path.cwd().parents)]
    program = shutil.which(NODE_COMMAND, path=os.pathsep.join([*local, *os.get_exec_path()]))
    if program is None:
        raise FileNotFoundError(
            f"{NODE_COMMAND} is not in node_modules or on PATH: install the Node.js package "
            "(see docs/guide/installation.md), or set taskmesh_command in pytest's configuration"
        )
    return [program]


if "pytest" in sys.modules:
    import pytest

    def pytest_addoption(parser: pytest.Parser) -> None:
        parser.addini("taskmesh_command", "command that runs the Node.js package", type="args")

    @pytest.fixture(scope="session")
    def taskmesh_mesh(pytestconfig: pytest.Config) -> Iterator[TemporaryMesh]:
        """A one-node mesh that all tests share. Use it as `with taskmesh_mesh.run(app):`."""
        with TemporaryMesh(pytestconfig.getini("taskmesh_command")) as mesh:
            yield mesh

    @pytest.fixture(autouse=True)
    def _taskmesh_reset(request: pytest.FixtureRequest) -> Iterator[None]:
        """Keeps the tasks that one test leaves behind from running in the next."""
        uses_mesh = "taskmesh_mesh" in request.fixturenames
        mesh = request.getfixturevalue("taskmesh_mesh") if uses_mesh else None
        yield
        if mesh is not None:
            mesh.reset()
