"""The application's connection to a mesh and its task declarations."""

from __future__ import annotations

import functools
import inspect
import os
from collections.abc import Callable, Coroutine, Sequence
from pathlib import Path
from typing import Any, Generic, ParamSpec, TypeVar, Unpack, cast, overload

from .channel import Channels
from .connection import Connection
from .errors import NonRetryableError
from .forks import PerProcess
from .gen.task_service_pb2 import SubmitTaskRequest
from .handle import Handle
from .listing import Listing, tasks_like
from .options import Options, submission_of
from .queues import Queues
from .schedules import Schedules
from .task_info import Status, TaskInfo
from .tls import Tls

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")


def nodes_from_environment() -> list[str]:
    """The addresses in `TASKMESH_NODES`. A plain number there is the node count of `taskmesh up`."""
    text = os.environ.get("TASKMESH_NODES", "").strip()
    addresses = [] if text.isdigit() else text.replace(",", " ").split()
    return addresses or ["localhost:50051"]


class App:
    """A connection to a mesh and a registry of tasks.

    :param nodes: gRPC addresses (host:port) of one or more nodes; the rest are discovered.
        Default: the comma-separated `TASKMESH_NODES`, or localhost:50051
    :param token: the access token, if the mesh requires one. Default: `TASKMESH_TOKEN`
    :param insecure: allow sending the token to other machines without TLS
    :param timeout: time limit for each call, in seconds; `Handle.result` has its own
    :param tls: the directory created by `taskmesh certs`, or a `Tls` with the file paths

    It connects on first use, and again in each forked child.
    """

    def __init__(
        self,
        nodes: str | Sequence[str] = (),
        *,
        token: str | None = None,
        insecure: bool = False,
        timeout: float = 10.0,
        tls: Tls | str | Path | None = None,
    ) -> None:
        if not nodes:
            nodes = nodes_from_environment()
        self.nodes = (nodes,) if isinstance(nodes, str) else tuple(nodes)
        token = token or os.environ.get("TASKMESH_TOKEN") or None
        self.channels = Channels(None if tls is None else Tls.of(tls), token, insecure)
        self.timeout = timeout
        self.tasks: dict[str, Task[..., Any]] = {}
        self._connection = PerProcess(lambda: Connection(self.nodes, self.channels, self.timeout))

    @overload
    def task(self, function: Callable[P, R], /) -> Task[P, R]: ...
    @overload
    def task(
        self, /, *, name: str = ..., **options: Unpack[Options]
    ) -> Callable[[Callable[P, R]], Task[P, R]]: ...
    def task(
        self, function: Callable[..., Any] | None = None, /, *, name: str = "", **options: Any
    ) -> Any:
        """Declares a task: `@app.task`, or `@app.task(queue="mail", max_attempts=5)`.

        :param name: the task type; defaults to the function's name
        """

        def declare(function: Callable[P, R]) -> Task[P, R]:
            task = Task(self, name or function.__name__, function, cast(Options, options))
            if self.tasks.setdefault(task.name, task) is not task:
                raise ValueError(f"task {task.name!r} is already declared; pass another name=")
            return task

        return declare if function is None else declare(function)

    def submit(self, name: str, data: Any = None, **options: Unpack[Options]) -> Handle[Any]:
        """Submits a task that is declared elsewhere, in any language.

        :param data: a JSON value. A Python handler receives an object as keyword arguments
        """
        return self.connection.run(self._submit(submission_of(name, data, options)))

    async def asubmit(self, name: str, data: Any = None, **options: Unpack[Options]) -> Handle[Any]:
        return await self.connection.arun(self._submit(submission_of(name, data, options)))

    def handle(self, id: str) -> Handle[Any]:
        """Returns a handle for an existing task."""
        return Handle(self.connection, id)

    def list(
        self,
        *,
        status: Status | Sequence[Status] = (),
        type: str | Sequence[str] = (),
        queue: str | Sequence[str] = (),
        text: str = "",
        concurrency_key: str | None = None,
    ) -> Listing[TaskInfo]:
        """Lists tasks that match every filter, newest first. Supports `for` and `async for`.

        :param text: a task ID, a key, or text to find in data, metadata and errors
        """
        return tasks_like(self.connection, status, type, queue, text, concurrency_key)

    @property
    def queues(self) -> Queues:
        return Queues(self.connection)

    @property
    def schedules(self) -> Schedules:
        return Schedules(self.connection)

    async def _submit(self, task: SubmitTaskRequest) -> Handle[Any]:
        answer = await self.connection.submit(task)
        # Where it was sent again, the mesh had it from the time before.
        created = answer.created or answer.task.id == task.id
        return Handle(self.connection, answer.task.id, created, answer.index)

    @property
    def connection(self) -> Connection:
        """The connection of the current process."""
        return self._connection.get()


class Task(Generic[P, R]):
    """A function that workers run. Calling it directly runs it locally."""

    def __init__(self, app: App, name: str, function: Callable[P, R], options: Options) -> None:
        functools.update_wrapper(self, function)
        self.app = app
        self.name = name
        self.function = function
        self.options = options
        self.is_async = inspect.iscoroutinefunction(function)
        self._signature = inspect.signature(function)
        for parameter in self._signature.parameters.values():
            if parameter.kind in (parameter.POSITIONAL_ONLY, parameter.VAR_POSITIONAL):
                raise TypeError(
                    f"{name}: {parameter} is not supported; parameters must accept keywords"
                )

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.function(*args, **kwargs)

    def with_options(self, **options: Unpack[Options]) -> Task[P, R]:
        """Returns a copy with other options: `email.with_options(delay=60).submit(to=…)`."""
        return Task(self.app, self.name, self.function, {**self.options, **options})

    @overload
    def submit(
        self: Task[P, Coroutine[Any, Any, T]], *args: P.args, **kwargs: P.kwargs
    ) -> Handle[T]: ...
    @overload
    def submit(self, *args: P.args, **kwargs: P.kwargs) -> Handle[R]: ...
    def submit(self, *args: Any, **kwargs: Any) -> Handle[Any]:
        """Submits the task with JSON-serializable arguments. Returns once a majority of the nodes
        have synced it to disk.

        :raises TypeError: if the arguments do not match the function's signature
        """
        return self.app.submit(self.name, self._data_of(args, kwargs), **self.options)

    @overload
    async def asubmit(
        self: Task[P, Coroutine[Any, Any, T]], *args: P.args, **kwargs: P.kwargs
    ) -> Handle[T]: ...
    @overload
    async def asubmit(self, *args: P.args, **kwargs: P.kwargs) -> Handle[R]: ...
    async def asubmit(self, *args: Any, **kwargs: Any) -> Handle[Any]:
        return await self.app.asubmit(self.name, self._data_of(args, kwargs), **self.options)

    def bind(self, data: Any) -> functools.partial[R]:
        """Binds a task's data to the function's parameters.

        :raises NonRetryableError: if the data does not match the signature
        """
        args = () if data is None or isinstance(data, dict) else (data,)
        kwargs = data if isinstance(data, dict) else {}
        try:
            self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise NonRetryableError(f"the task's data does not fit {self.name}: {error}") from None
        return functools.partial(self.function, *args, **kwargs)

    def _data_of(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        self._signature.bind(*args, **kwargs)
        return dict(zip(self._signature.parameters, args, strict=False)) | kwargs
