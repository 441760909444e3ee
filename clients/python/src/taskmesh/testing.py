"""A fake context and in-process modes for unit tests, and a real mesh for integration tests.

For the `taskmesh_mesh` fixture, add `pytest_plugins = ["taskmesh.testing"]` to conftest.py.
"""

import json
import sys
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Self

from .client.app import App, Task
from .client.batch import BatchContext, BatchItem, outcomes_of
from .fake_context import FakeContext, Snoozed
from .gen.external_worker_service_pb2 import TaskToRun
from .gen.task_selection_pb2 import ChangeTasksRequest, CountTasksRequest
from .local_mesh import LocalMesh, capture, eager
from .server_process import START_SECONDS, ServerProcess
from .steps.current_task import running
from .steps.loop import run_in_new_loop
from .steps.run import Interrupted
from .transport.writes import new_id
from .values import restore
from .worker.attempt import current_task_of, result_of, start_run
from .worker.worker import Worker

__all__ = ["FakeContext", "LocalMesh", "Snoozed", "TemporaryMesh", "capture", "eager", "run_batch"]

MAX_NODES = 7
MAX_CANCEL_PASSES = 20


class TemporaryMesh:
    """Starts a mesh with its own Redis on free ports. `close` or `with` deletes it.

    Faults combine, and last until they are undone. The calls that inject or undo them run one at a
    time, from any thread of the test's process. Each returns once its effect holds, and raises
    `RuntimeError` if a step takes over 60 s. Name a node by its address, or by its ID, such as
    "n1". An invalid argument raises `ValueError`.

    :param command: runs the Node.js package. Default: `taskmesh-js` from the nearest
        node_modules or PATH
    :param config: a config file with additional settings
    :param nodes: number of nodes, 1 to 7. All of them vote, so a failover needs at least 3
    """

    def __init__(
        self, command: Sequence[str] = (), config: str | Path | None = None, *, nodes: int = 1
    ) -> None:
        check_node_count("nodes", nodes)
        flags = ["--nodes", str(nodes), *(["--config", str(config)] if config else [])]
        self._server = ServerProcess(command, flags)
        self._has_had_faults = False
        #: URL of the HTTP API and the dashboard.
        self.url: str = self._server.greeting["gateway"]
        #: The nodes' addresses. A restart does not change them.
        self.nodes: list[str] = [node["address"] for node in self._server.greeting["nodes"]]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._server.close()

    def leader(self) -> str:
        """The address of the leader that the majority follows, after any election in progress.

        Raises `RuntimeError` immediately if the faults leave no quorum.
        """
        return self._server.request("leader")

    def partition(self, *groups: str | Iterable[str]) -> None:
        """Drops all traffic between the groups until `heal`, even if a node restarts.

        A group is a node or a list of nodes, and the remaining nodes form one more. Links that are
        already cut stay cut. Clients, workers and the gateway still reach every node, and every
        node reaches Redis.
        """
        lists = [
            list(group) if isinstance(group, Iterable) and not isinstance(group, str) else [group]
            for group in groups
        ]
        self._inject("partition", groups=lists)

    def kill(self, node: str) -> None:
        """Kills a node with SIGKILL. It stays down until `restart` or `heal`."""
        self._inject("kill", node=node)

    def restart(self, node: str) -> None:
        """Starts a node with its data, after killing it if it is running.

        Waits until it has caught up with the leader, or, if it cannot reach a quorum, responds.
        """
        self._inject("restart", node=node)

    def kill_redis(self) -> None:
        """Kills Redis with SIGKILL. It stays down until `restart_redis` or `heal`."""
        self._inject("kill-redis")

    def restart_redis(self) -> None:
        """Starts Redis with its data, after killing it if it is running.

        Waits until it has caught up with the log, or, without a quorum, responds.
        """
        self._inject("restart-redis")

    def heal(self) -> None:
        """Undoes all of these faults, and waits for a leader, every node and Redis."""
        self._server.request("heal")

    def _inject(self, action: str, **arguments: object) -> None:
        self._has_had_faults = True
        self._server.request(action, **arguments)

    def reset(self) -> None:
        """Undoes the faults, deletes all schedules and cancels all unfinished tasks.

        No undo runs, and rollbacks that have started are cancelled too. It also ends the blocks of
        limits, and deletes the dead tasks of ordered queues, which would hold their keys.
        """
        if self._has_had_faults:
            self.heal()
        app = App(self.nodes)
        with app._redirected(self.nodes), closing(app):
            for schedule in list(app.schedules.list()):
                app.schedules.delete(schedule.name)
            _cancel_all(app)
            for limit in (one for one in app.limits.list() if one.blocked_until):
                app.limits.unblock(limit.name)
            ordered = [one.name for one in app.queues.list() if one.per_key and one.per_key.ordered]
            for queue in ordered:
                app.delete_many(queue=queue, status="dead")

    @contextmanager
    def run(self, app: App, **worker_options: Any) -> Iterator[Worker]:
        """Connects the app to this mesh, and runs its worker in a thread until the block exits."""
        with app._redirected(self.nodes), ThreadPoolExecutor(1) as thread:
            worker = Worker(app, **worker_options)
            # Outside the event loop, hooks can make blocking calls.
            app._start_process()
            serving = thread.submit(run_in_new_loop, worker.run())
            try:
                if not wait([serving, worker._registered], START_SECONDS, FIRST_COMPLETED).done:
                    raise TimeoutError("the worker did not register with the test mesh")
                if serving.done():
                    serving.result()
                yield worker
            finally:
                worker.stop()
            serving.result()


def run_batch[D](task: Task[[D], Any], data: Iterable[D]) -> list[Any]:
    """Calls a batch handler once, without middleware, and returns each task's result or exception.

    Data and results pass through JSON. If the whole call fails, this raises its error.
    """
    if task._batch is None:
        raise TypeError(f"{task.name} is not declared with @app.batch")
    items = [_item_of(task, one) for one in data]
    try:
        with running(context := BatchContext()):
            call = partial(task._batch.function, context.items_of(items))
            returned = task.app._run_blocking(call) if task.is_async else call()
    except Interrupted:
        if (suspension := context._worker_engine.run.suspension) is None:
            raise
        raise Snoozed(suspension.snooze_ms / 1000) from None
    return [
        one
        if isinstance(one, BaseException)
        else restore(json.loads(result_of(task, one)), task._annotation("return"), "result")
        for one in outcomes_of(returned, len(items))
    ]


def _item_of(task: Task[..., Any], data: Any) -> BatchItem[Any]:
    text = task.app._encode(task.name, data)
    assigned = TaskToRun(task_id=new_id(), type=task.name, data=text, attempt=1)
    start_run(task, assigned, current := current_task_of(assigned))
    return task._batch_item(current)


def _cancel_all(app: App) -> None:
    """Takes several passes if a worker that is still running submits tasks in the meantime."""
    connection = app.connection
    for _ in range(MAX_CANCEL_PASSES):
        count = CountTasksRequest(action="TASK_ACTION_CANCEL")
        left = connection.run(connection.read(lambda node: node.tasks.CountTasks, count))
        if not left.count and not left.next_cursor:
            return
        request = ChangeTasksRequest(action="TASK_ACTION_CANCEL", all=True, skips_undos=True)
        while True:
            page = connection.run(connection.change(lambda node: node.tasks.ChangeTasks, request))
            if not page.next_cursor:
                break
            request.cursor = page.next_cursor
    raise RuntimeError("reset() left unfinished tasks: stop the code that submits them")


def check_node_count(field: str, count: object) -> int:
    if type(count) is not int or not 1 <= count <= MAX_NODES:
        raise ValueError(
            f"{field} must be a whole number from 1 to {MAX_NODES}; use 3 to test a failover"
        )
    return count


if "pytest" in sys.modules:
    import pytest

    def pytest_addoption(parser: pytest.Parser) -> None:
        parser.addini("taskmesh_command", "command that runs the Node.js package", type="args")
        parser.addini("taskmesh_nodes", "number of nodes of the taskmesh_mesh fixture", default="1")

    @pytest.fixture(scope="session")
    def taskmesh_mesh(pytestconfig: pytest.Config) -> Iterator[TemporaryMesh]:
        """A mesh that all tests share. Use it as `with taskmesh_mesh.run(app):`."""
        text = str(pytestconfig.getini("taskmesh_nodes"))
        nodes = check_node_count("taskmesh_nodes", int(text) if text.isdecimal() else text)
        with TemporaryMesh(pytestconfig.getini("taskmesh_command"), nodes=nodes) as mesh:
            yield mesh

    @pytest.fixture(autouse=True)
    def _taskmesh_reset(request: pytest.FixtureRequest) -> Iterator[None]:
        """Keeps the tasks and faults that one test leaves behind from affecting the next."""
        uses_mesh = "taskmesh_mesh" in request.fixturenames
        mesh = request.getfixturevalue("taskmesh_mesh") if uses_mesh else None
        yield
        if mesh is not None:
            mesh.reset()
