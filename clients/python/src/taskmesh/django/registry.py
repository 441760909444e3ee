"""The project's App, and the decorator that declares tasks in it."""

import asyncio
import builtins
import hashlib
import importlib
import threading
from collections.abc import Callable, Coroutine, Iterable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, suppress
from contextvars import Context
from functools import partial
from typing import Any, Self, Unpack, cast, overload

import django
from asgiref.sync import async_to_sync, sync_to_async
from django.apps import apps
from django.core.cache import caches
from django.db import connections
from django.utils.module_loading import autodiscover_modules

from ..client.app import App, ErrorTypes, Task
from ..client.handle import Handle
from ..client.options import Options, Submission, unknown_option
from ..client.submitting import SubmissionOutcome
from ..errors import TaskmeshError, invalid
from ..local_mesh import LocalMesh
from ..steps.current_task import parent_engine
from ..steps.mode import Mode as CallMode
from ..task_info import TaskInfo
from ..times import Duration
from ..transport.connection import Connection
from ..transport.forks import PerProcess
from ..transport.target import nodes_from_environment
from ..validation import MAX_TYPE_LENGTH, TASK_ID
from . import databases
from .conf import Config, Mode, is_testing, read_config
from .transactions import Deferred, open_transactions, unsent_task, write_to_outbox


class DjangoOptions(Options, total=False):
    #: Whether to wait for the open transactions, or the alias of the only one to wait for.
    on_commit: bool | str


def shortened(name: str, limit: int = MAX_TYPE_LENGTH) -> str:
    """Replaces the start of a name that is too long with a digest of the whole name."""
    if len(name) <= limit:
        return name
    digest = hashlib.sha256(name.encode()).hexdigest()[:12]
    return f"{digest}-{name[len(digest) + 1 - limit :]}"


def type_of(function: Callable[..., Any], name: str | None) -> str:
    return shortened(name or f"{function.__module__}.{function.__name__}")


class DjangoApp(App):
    """An App that follows the TASKMESH setting and the caller's transactions."""

    def __init__(self) -> None:
        # The settings decide whether the other variables apply, and cannot be read yet.
        super().__init__(nodes_from_environment())
        self._config: Config | None = None
        #: Test helpers replace `_connection`, and take precedence over the settings.
        self._default_connection = self._connection
        self._connections_by_mode: dict[Mode, PerProcess[Connection]] = {}
        self._lock = PerProcess(threading.Lock)
        self.on_process_start(databases.prepare_process)

    @property
    def config(self) -> Config:
        if self._config is None:
            self._config = read_config()
        return self._config

    @property
    def connection(self) -> Connection:
        if self._connection is not self._default_connection:
            return self._connection.get()
        config = self.config
        mode = config.test_mode if is_testing() else config.mode
        with self._lock.get():
            if mode not in self._connections_by_mode:
                self._connections_by_mode[mode] = PerProcess(
                    partial(self._connect_in, mode, config)
                )
            return self._connections_by_mode[mode].get()

    def _connect_in(self, mode: Mode, config: Config) -> Connection:
        if mode != "mesh":
            return LocalMesh(self, is_eager=mode == "eager", propagate=config.eager_propagates)
        self._configure(config.target())
        return self._connect()

    def _reload_settings(self) -> None:
        previous, self._connections_by_mode, self._config = self._connections_by_mode, {}, None
        for one in previous.values():
            if connection := one.pop():
                connection.close()

    def autodiscover(self) -> None:
        """Imports the `tasks` module of every installed app, and the modules in IMPORTS."""
        autodiscover_modules("tasks")
        for module in self.config.imports:
            importlib.import_module(module)

    def task(self, function: Any = None, /, **options: Any) -> Any:
        """The same as `taskmesh.django.task`."""
        declare = task(**options)
        return declare if function is None else declare(function)

    def _declare[D: Task[..., Any]](self, declared: D) -> D:
        """A module that is reloaded replaces its own tasks."""
        other = self.tasks.get(declared.name)
        if other is not None and _origin(other) != _origin(declared):
            raise ValueError(
                f"task {declared.name!r} is already declared by {_origin(other)}; "
                "pass another name="
            )
        self.tasks[declared.name] = declared
        return declared

    def submit(self, name: str, data: Any = None, **options: Unpack[DjangoOptions]) -> Handle[Any]:
        submission, on_commit = self._prepare(Submission(name, data, options))
        if waiting := open_transactions(on_commit):
            return self._deferred_submitter(waiting)(submission)
        return super().submit(submission.type, data, **submission.options)

    async def asubmit(
        self, name: str, data: Any = None, **options: Unpack[DjangoOptions]
    ) -> Handle[Any]:
        submission, on_commit = self._prepare(Submission(name, data, options))
        # A transaction belongs to the thread on which the coroutine's queries run.
        if await self._in_order(sync_to_async(open_transactions)(on_commit)):
            return await sync_to_async(self.submit)(name, data, **options)
        return await super().asubmit(submission.type, data, **submission.options)

    def submit_many(
        self, tasks: Iterable[Submission], *, atomic: bool = False
    ) -> builtins.list[Any]:
        if atomic:
            return super().submit_many(self._prepare_atomic(tasks), atomic=True)
        outcomes: dict[int, SubmissionOutcome] = {}
        immediate: dict[int, Submission] = {}
        submitters: dict[object, Callable[[Submission], Handle[Any]] | None] = {}
        for index, (submission, on_commit) in enumerate(map(self._prepare, tasks)):
            try:
                if on_commit not in submitters:
                    waiting = open_transactions(on_commit)
                    submitters[on_commit] = self._deferred_submitter(waiting) if waiting else None
                if defer := submitters[on_commit]:
                    outcomes[index] = defer(submission)
                else:
                    immediate[index] = submission
            except TaskmeshError as error:
                outcomes[index] = error
        if immediate:
            outcomes.update(zip(immediate, super().submit_many(immediate.values()), strict=True))
        return self._tracked([outcomes[index] for index in range(len(outcomes))])

    async def asubmit_many(
        self, tasks: Iterable[Submission], *, atomic: bool = False
    ) -> builtins.list[Any]:
        if await self._in_order(sync_to_async(open_transactions)(True)):
            return await sync_to_async(self.submit_many)(tasks, atomic=atomic)
        return await super().asubmit_many((self._prepare(one)[0] for one in tasks), atomic=atomic)

    async def _invoke(self, original: Submission, mode: CallMode) -> Any:
        """The parent waits for the child, which therefore cannot wait for a commit."""
        return await super()._invoke(self._prepare(original)[0], mode)

    async def _in_order[T](self, work: Coroutine[Any, Any, T]) -> T:
        """A workflow must not see the SDK's own thread switch as I/O outside a step."""
        engine = parent_engine(self.connection)
        return cast(T, await (engine.in_order(work) if engine else work))

    def _prepare_atomic(self, tasks: Iterable[Submission]) -> builtins.list[Submission]:
        """Deferred submissions and the outbox send each task separately."""
        prepared = [self._prepare(one) for one in tasks]
        if any(open_transactions(on_commit) for _, on_commit in prepared):
            remedy = "call it in transaction.on_commit, or set on_commit=False"
            raise invalid("atomic", f"cannot wait for a database transaction: {remedy}")
        return [submission for submission, _ in prepared]

    def _prepare(self, original: Submission) -> tuple[Submission, object]:
        """Separates `on_commit` from the options that the mesh knows."""
        if not isinstance(original, Submission):
            raise invalid("tasks", "must hold Submissions, such as email.submission(to=...)")
        options: dict[str, Any] = dict(original.options)
        on_commit = options.pop("on_commit", None)
        name = shortened(original.type) if isinstance(original.type, str) else original.type
        submission = Submission(name, original.data, cast(Options, options))
        return submission, self.config.on_commit if on_commit is None else on_commit

    def _deferred_submitter(
        self, waiting: builtins.list[Any]
    ) -> Callable[[Submission], Handle[Any]]:
        for database in waiting:
            if database.alias == self._outbox_alias:
                return partial(write_to_outbox, self, database)
        return Deferred(self, waiting).add

    @property
    def _outbox_alias(self) -> str | None:
        # No relay reads the outbox for a test's mesh or for a local mode.
        has_relay = self._connection is self._default_connection and not self.connection.is_local
        return self.config.outbox if has_relay else None

    def _look_up(self, id: str) -> tuple[TaskInfo | None, bool]:
        """Returns the task, if it exists, and whether it has reached the mesh."""
        if not TASK_ID.fullmatch(id):
            return None, False
        stored = self._read(id)
        if stored is None and (unsent := unsent_task(id, self._outbox_alias)):
            return TaskInfo.of(unsent), False
        # It may have reached the mesh between the two reads.
        stored = stored or self._read(id)
        return stored, stored is not None

    def _read(self, id: str) -> TaskInfo | None:
        try:
            return TaskInfo.of(self.connection.run(self.handle(id)._get(0, linearizable=True)))
        except TaskmeshError as error:
            if error.code not in ("not_found", "gone"):
                raise
            return None

    def _pool_setup(self) -> Callable[[], object]:
        names = {alias: one["NAME"] for alias, one in connections.settings.items()}
        return partial(_set_up_pool_process, names)

    def _function_context(self) -> Context:
        # Django keeps its cache clients in the context. Each task would otherwise connect again.
        with suppress(Exception):
            caches.all()
        return super()._function_context()

    def _function_scope(self) -> AbstractContextManager[None]:
        return databases.function_scope()

    def _coroutine_scope(self) -> AbstractAsyncContextManager[None]:
        return databases.coroutine_scope()

    def _run_blocking[T](self, function: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """The coroutine's queries run on the caller's thread, and so in its transaction."""
        if asyncio._get_running_loop() is not None:
            return super()._run_blocking(function)
        return async_to_sync(function)()

    async def _run_in_thread[T](self, function: Callable[[], T]) -> T:
        return await sync_to_async(function)()


def _origin(declared: Task[..., Any]) -> str:
    return f"{declared.function.__module__}.{declared.function.__qualname__}"


def _set_up_pool_process(database_names: dict[str, Any]) -> None:
    """:param database_names: the worker's database names, which in a test are the test databases"""
    for alias, name in database_names.items():
        connections.settings[alias]["NAME"] = name
    if not apps.ready:
        django.setup()
    app.autodiscover()


class DjangoTask[**P, R](Task[P, R]):
    """A task whose submissions wait for the caller's transactions."""

    def with_options(self, **options: Unpack[DjangoOptions]) -> Self:
        return cast(Self, super().with_options(**cast(Options, options)))


app = DjangoApp()


@overload
def task[**P, R](function: Callable[P, R], /) -> DjangoTask[P, R]: ...
@overload
def task[**P, R](
    *,
    name: str = ...,
    retry_on: ErrorTypes | None = ...,
    soft_timeout: Duration | None = ...,
    **options: Unpack[DjangoOptions],
) -> Callable[[Callable[P, R]], DjangoTask[P, R]]: ...
def task(
    function: Callable[..., Any] | None = None,
    /,
    *,
    name: str = "",
    retry_on: ErrorTypes | None = None,
    soft_timeout: Duration | None = None,
    **options: Any,
) -> Any:
    """Like `App.task`, but the default name includes the module: `shop.tasks.cleanup`."""
    if isinstance(function, str):
        raise TypeError(f"pass the name as a keyword: @task(name={function!r})")
    for option in options.keys() - DjangoOptions.__annotations__.keys():
        raise unknown_option(option, ". For Celery's options, use shared_task")

    def declare[**P, R](function: Callable[P, R]) -> DjangoTask[P, R]:
        settings = cast(Options, options), retry_on, soft_timeout
        return app._declare(DjangoTask(app, type_of(function, name), function, *settings))

    return declare if function is None else declare(function)
