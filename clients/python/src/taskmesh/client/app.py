"""The application's connection to a mesh and its task declarations."""

import asyncio
import builtins
import copy
import functools
import inspect
import json
import os
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    contextmanager,
    nullcontext,
)
from contextvars import Context, copy_context
from datetime import datetime
from itertools import islice, takewhile
from pathlib import Path
from types import EllipsisType, GenericAlias
from typing import Any, Literal, Protocol, Unpack, cast, overload

from ..django_debug import protect_error_reports
from ..errors import InvalidDataError, NonRetryableError, converting, invalid
from ..gen.task_pb2 import TypeDefaults
from ..gen.task_service_pb2 import WatchTasksRequest
from ..listing import Listing
from ..round_trip import argument_json, result_json, untyped_json
from ..soft_timeout import run_coroutine_with_limit, run_function_with_limit
from ..steps.current_task import CurrentTask, parent_engine, running_task
from ..steps.loop import run_in_new_loop
from ..steps.mode import Mode, block_on
from ..steps.rejections import tracked
from ..steps.step_options import Step, step_defaults
from ..task_info import Backoff, Key, Status, TaskInfo, WaitReason
from ..times import Duration
from ..transport.channel import Channels
from ..transport.connection import Connection
from ..transport.forks import PerProcess
from ..transport.target import target_of_arguments
from ..transport.tls import Tls
from ..type_hints import annotation_of, signature_of
from ..values import MismatchError, has_bytes, json_of, native_json, restore
from .base import DEFAULT_TIMEOUT_SECONDS, Client, positive_seconds
from .batch import BatchHandler, BatchItem
from .handle import Handle
from .invoking import invoke, local_result, split_step
from .limits import Keys, Limits
from .middleware import Chain
from .options import Options, Submission, defaults_of, unknown_option
from .preview import BulkAction, BulkPreview, BulkResult, apply_preview, preview_tasks
from .queues import Queues
from .schedules import Schedules
from .search import FILTERS, Selection, change_tasks, filter_of, list_tasks, strict_filter_of
from .submitting import GROUP_SIZE, AtomicGroup, Group, Outgoing, SubmissionOutcome, dispatch
from .watch import Watch

WorkerMiddleware = Callable[[CurrentTask], Iterator[None]]
ClientMiddleware = Callable[[Submission], Iterator[None]]
ErrorTypes = type[BaseException] | Sequence[type[BaseException]]


#: The name of the task that runs every type that has no task of its own.
FALLBACK = "*"
#: The key of the data that holds the values of a function's `*args`.
EXTRA_ARGUMENTS = "*args"


type BatchFunction[D, Returned] = Callable[[Sequence[BatchItem[D]]], Returned]


class BatchDecorator(Protocol):
    @overload
    def __call__[D, R](
        self, function: BatchFunction[D, Coroutine[Any, Any, Sequence[R | Exception]]]
    ) -> Task[[D], Coroutine[Any, Any, R]]: ...
    @overload
    def __call__[D, R](
        self, function: BatchFunction[D, Sequence[R | Exception]]
    ) -> Task[[D], R]: ...
    @overload
    def __call__[D, R: (None, Coroutine[Any, Any, None])](
        self, function: BatchFunction[D, R]
    ) -> Task[[D], R]: ...


class App(Client):
    """A connection to a mesh and a registry of tasks.

    :param nodes: gRPC addresses (host:port) of one or more nodes; the rest are discovered.
        Default: `TASKMESH_CONNECTION_STRING`, the comma-separated `TASKMESH_NODES`, or
        localhost:50051
    :param connection_string: the nodes, token and CA in one value, as `taskmesh init` writes it.
        The other arguments override its parts
    :param token: the access token, if the mesh requires one. Default: `TASKMESH_TOKEN`
    :param insecure: allow sending the token to other machines without TLS
    :param timeout: time limit for each call, in seconds; `Handle.result` has its own. The default
        is 10, not counting the time in which large values are in transit
    :param tls: the directory created by `taskmesh certs`, the CA as PEM text, or a `Tls`

    It connects on first use, and again in each forked child.
    """

    def __init__(
        self,
        nodes: str | Sequence[str] = (),
        *,
        connection_string: str | None = None,
        token: str | None = None,
        insecure: bool | None = None,
        timeout: Duration | None = None,
        tls: Tls | str | Path | None = None,
    ) -> None:
        protect_error_reports()
        target = target_of_arguments(nodes, connection_string, token, insecure, timeout, tls)
        super().__init__(target, DEFAULT_TIMEOUT_SECONDS)
        self.tasks: dict[str, Task[..., Any]] = {}
        self._worker_chain: Chain[CurrentTask] = Chain()
        self._client_chain: Chain[Submission] = Chain()
        self._process_hooks: list[Callable[[], object]] = []
        #: The process in which those hooks have run.
        self._started_pid = 0
        self._workers: set[object] = set()
        self._test_nodes: tuple[str, ...] = ()
        self._test_connections: dict[tuple[str, ...], PerProcess[Connection]] = {}

    @overload
    def task[**P, R](self, function: Callable[P, R], /) -> Task[P, R]: ...
    @overload
    def task[**P, R](
        self,
        /,
        *,
        name: str = ...,
        retry_on: ErrorTypes | None = ...,
        soft_timeout: Duration | None = ...,
        **options: Unpack[Options],
    ) -> Callable[[Callable[P, R]], Task[P, R]]: ...
    def task(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        name: str = "",
        retry_on: ErrorTypes | None = None,
        soft_timeout: Duration | None = None,
        **options: Any,
    ) -> Any:
        """Declares a task: `@app.task`, or `@app.task(queue="mail", max_attempts=5)`.

        :param name: the task type; defaults to the function's name. "*" takes all other types
        :param retry_on: retry only these exceptions and `RetryAfterError`; default: all
        :param soft_timeout: raise `SoftTimeoutError` in a handler that runs for this long
        """
        if isinstance(function, str):
            raise TypeError(f"pass the name as a keyword: @app.task(name={function!r})")
        for option in options.keys() - Options.__annotations__.keys():
            raise unknown_option(option)

        def declare[**P, R](function: Callable[P, R]) -> Task[P, R]:
            task = Task(
                self,
                name or function.__name__,
                function,
                cast(Options, options),
                retry_on,
                soft_timeout,
            )
            if self.tasks.setdefault(task.name, task) is not task:
                raise ValueError(f"task {task.name!r} is already declared; pass another name=")
            return task

        return declare if function is None else declare(function)

    @overload
    def workflow[**P, R](self, function: Callable[P, R], /) -> Task[P, R]: ...
    @overload
    def workflow[**P, R](
        self,
        /,
        *,
        name: str = ...,
        retry_on: ErrorTypes | None = ...,
        soft_timeout: Duration | None = ...,
        step_max_attempts: int | None = ...,
        step_backoff: Backoff | None = ...,
        step_timeout: Duration | None = ...,
        reset_attempts: bool = ...,
        **options: Unpack[Options],
    ) -> Callable[[Callable[P, R]], Task[P, R]]: ...
    def workflow(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        step_max_attempts: int | None = None,
        step_backoff: Backoff | None = None,
        step_timeout: Duration | None = None,
        reset_attempts: bool = False,
        **options: Any,
    ) -> Any:
        """Declares a task with steps, waits or children. It also takes the options of `task`.

        It sets the defaults of the steps, and enables `patched`.

        :param step_max_attempts: the default for each step; otherwise the task's `max_attempts`
        :param step_backoff: the default for each step; otherwise the task's `backoff`
        :param step_timeout: the default time limit for one try of a step
        :param reset_attempts: count only consecutive failures against `max_attempts`. A run that
            commits a new step or starts a new wait resets the count
        """
        if isinstance(function, str):
            raise TypeError(f"pass the name as a keyword: @app.workflow(name={function!r})")
        if not isinstance(reset_attempts, bool):
            raise invalid("reset_attempts", f"must be True or False, not {reset_attempts!r}")
        defaults = step_defaults(step_max_attempts, step_backoff, step_timeout)
        declare_task = self.task(**options)

        def declare[**P, R](function: Callable[P, R]) -> Task[P, R]:
            task: Task[P, R] = declare_task(function)
            task._step_defaults, task._resets_attempts = defaults, reset_attempts
            return task

        return declare if function is None else declare(function)

    def batch(
        self,
        *,
        size: int,
        wait: Duration = 0,
        name: str = "",
        retry_on: ErrorTypes | None = None,
        soft_timeout: Duration | None = None,
        **options: Unpack[Options],
    ) -> BatchDecorator:
        """Declares a task whose handler takes a list of `BatchItem`, and returns a result or an
        exception for each, in order. It also takes the options of `task`.

        The task's only argument is its data: `embed.submit(page)`. A direct call runs a batch of one.

        :param size: the most tasks in one call, 1 to 1,000
        :param wait: how long a batch that is not full waits for more tasks, at most 60 seconds
        """
        if name == FALLBACK:
            raise invalid("name", 'cannot be "*", because the tasks of a batch have one type')
        declare_task = self.task(name=name, retry_on=retry_on, soft_timeout=soft_timeout, **options)

        def declare(function: Callable[..., Any]) -> Task[..., Any]:
            batch = BatchHandler(function, size, wait)
            task = declare_task(batch.for_one_task())
            task._batch, task._annotation = batch, functools.cache(batch.annotation)
            return task

        return declare

    def worker_middleware(self, middleware: WorkerMiddleware) -> WorkerMiddleware:
        """Registers a generator that wraps every handler. The handler runs at its `yield`, which
        raises the handler's exception. Middleware can replace the exception, but not suppress it.
        """
        self._worker_chain.add(middleware)
        return middleware

    def client_middleware(self, middleware: ClientMiddleware) -> ClientMiddleware:
        """Registers a generator that wraps every submission, and may edit it before `yield`."""
        self._client_chain.add(middleware)
        return middleware

    def on_process_start[T](self, hook: Callable[[], T]) -> Callable[[], T]:
        """Registers a function that runs once in a worker's process, and in each pool process,
        before the first task."""
        if inspect.iscoroutinefunction(hook) or not callable(hook):
            raise TypeError("a process-start hook must be a plain `def` without parameters")
        self._process_hooks.append(hook)
        return hook

    def submit(self, name: str, data: Any = None, **options: Unpack[Options]) -> Handle[Any]:
        """Submits a task that is declared elsewhere, in any language. In a handler, the task is a
        child, which a retry does not submit again.

        :param data: a JSON value. A Python handler receives an object as keyword arguments
        """
        with self._outgoing(Submission(name, data, options)) as task:
            handle = block_on(dispatch(self.connection, [task], task.send, Mode.BLOCKING))
        self.connection.after_submitting([handle.id])
        return handle

    async def asubmit(self, name: str, data: Any = None, **options: Unpack[Options]) -> Handle[Any]:
        with self._outgoing(Submission(name, data, options)) as task:
            handle = await dispatch(self.connection, [task], task.send, Mode.ASYNC)
        await self.connection.aafter_submitting([handle.id])
        return handle

    @overload
    def submit_many(
        self, tasks: Iterable[Submission], *, atomic: Literal[True]
    ) -> builtins.list[Handle[Any]]: ...

    @overload
    def submit_many(
        self, tasks: Iterable[Submission], *, atomic: bool = False
    ) -> builtins.list[SubmissionOutcome]: ...

    def submit_many(
        self, tasks: Iterable[Submission], *, atomic: bool = False
    ) -> builtins.list[Any]:
        """Submits tasks in batches. Returns a Handle or a TaskmeshError for each, in order.

        A workflow that never reads such an error fails instead of completing.

        :param atomic: stores all of the tasks, or raises an error that names the rejected one. An
            integer in `after` is then the position of an earlier task. For the limits, see
            docs/reference/http-api.md#atomic-batches
        """
        outcomes: list[SubmissionOutcome] = []
        for group in self._groups(tasks, atomic):
            with group:
                outcomes += block_on(
                    dispatch(self.connection, group.entered, group.send, Mode.BLOCKING)
                )
        self.connection.after_submitting(one.id for one in outcomes if isinstance(one, Handle))
        return self._tracked(outcomes)

    @overload
    async def asubmit_many(
        self, tasks: Iterable[Submission], *, atomic: Literal[True]
    ) -> builtins.list[Handle[Any]]: ...

    @overload
    async def asubmit_many(
        self, tasks: Iterable[Submission], *, atomic: bool = False
    ) -> builtins.list[SubmissionOutcome]: ...

    async def asubmit_many(
        self, tasks: Iterable[Submission], *, atomic: bool = False
    ) -> builtins.list[Any]:
        outcomes: list[SubmissionOutcome] = []
        for group in self._groups(tasks, atomic):
            with group:
                outcomes += await dispatch(self.connection, group.entered, group.send, Mode.ASYNC)
        await self.connection.aafter_submitting(
            one.id for one in outcomes if isinstance(one, Handle)
        )
        return self._tracked(outcomes)

    def handle(self, id: str) -> Handle[Any]:
        """Returns a handle for an existing task."""
        if not isinstance(id, str):
            raise invalid("id", f"must be a task ID as a string, not {id!r}")
        return Handle(self.connection, id, result_types=self._result_type)

    def list(
        self,
        *,
        status: Status | Sequence[Status] | EllipsisType = ...,
        type: str | Sequence[str] | EllipsisType = ...,
        queue: str | Sequence[str] | EllipsisType = ...,
        text: str | EllipsisType = ...,
        concurrency_key: Key | EllipsisType = ...,
        unique_key: Key | EllipsisType = ...,
        debounce_key: Key | EllipsisType = ...,
        idempotency_key: Key | EllipsisType = ...,
        parent: str | EllipsisType = ...,
        worker: str | Sequence[str] | EllipsisType = ...,
        error: str | EllipsisType = ...,
        since: datetime | EllipsisType = ...,
        until: datetime | EllipsisType = ...,
        finished_since: datetime | EllipsisType = ...,
        finished_until: datetime | EllipsisType = ...,
        waiting_for: WaitReason | Sequence[WaitReason] | EllipsisType = ...,
        job_id: Key | EllipsisType = ...,
        job_name: Key | EllipsisType = ...,
        order: Literal["newest", "oldest"] = "newest",
    ) -> Listing[TaskInfo]:
        """Lists tasks that match every filter; an empty list matches none. Supports `for` and `async for`.

        A filter that is None or an empty string is rejected, because it would match every task.

        :param text: a task ID, a key, or text to find in data, metadata and errors
        :param parent: the ID of the task that submitted them
        :param error: text to find in the error
        :param since: the earliest submission time; `until` is exclusive
        :param waiting_for: selects scheduled tasks by reason
        :param job_id: the exact ID of a BullMQ or Celery job
        :param job_name: the exact name of such a job
        """
        filters = {name: value for name, value in locals().items() if name in FILTERS}
        return list_tasks(self.connection, filter_of(filters), order)

    def find(self, **filters: Unpack[Selection]) -> TaskInfo | None:
        """Returns the newest task that matches, such as `unique_key="order-17"`, if any."""
        return next(iter(list_tasks(self.connection, strict_filter_of(filters), page_size=1)), None)

    async def afind(self, **filters: Unpack[Selection]) -> TaskInfo | None:
        return await anext(
            aiter(list_tasks(self.connection, strict_filter_of(filters), page_size=1)), None
        )

    def cancel_many(
        self, *, dry_run: bool = False, descendants: bool = False, **filters: Unpack[Selection]
    ) -> int:
        """Cancels the unfinished tasks that match, and returns their number.

        :param dry_run: only count them
        :param descendants: also cancel their unfinished descendants, which are not counted
        """
        work = change_tasks(self.connection, "cancel", filters, dry_run, descendants)
        return self.connection.background.run(work)

    async def acancel_many(
        self, *, dry_run: bool = False, descendants: bool = False, **filters: Unpack[Selection]
    ) -> int:
        work = change_tasks(self.connection, "cancel", filters, dry_run, descendants)
        return await self.connection.background.arun(work)

    def retry_many(
        self, *, dry_run: bool = False, dependents: bool = False, **filters: Unpack[Selection]
    ) -> int:
        """Retries the dead tasks that match, and cancelled ones that `ids` or `status` select.

        :param dependents: also retry the tasks that were cancelled with them, which are not counted
        """
        work = change_tasks(self.connection, "retry", filters, dry_run, dependents=dependents)
        return self.connection.background.run(work)

    async def aretry_many(
        self, *, dry_run: bool = False, dependents: bool = False, **filters: Unpack[Selection]
    ) -> int:
        work = change_tasks(self.connection, "retry", filters, dry_run, dependents=dependents)
        return await self.connection.background.arun(work)

    def delete_many(self, *, dry_run: bool = False, **filters: Unpack[Selection]) -> int:
        """Deletes the finished tasks that match, except those that another task still needs."""
        work = change_tasks(self.connection, "delete", filters, dry_run)
        return self.connection.background.run(work)

    async def adelete_many(self, *, dry_run: bool = False, **filters: Unpack[Selection]) -> int:
        work = change_tasks(self.connection, "delete", filters, dry_run)
        return await self.connection.background.arun(work)

    def preview_many(
        self,
        action: BulkAction,
        *,
        descendants: bool = False,
        dependents: bool = False,
        **filters: Unpack[Selection],
    ) -> BulkPreview:
        """Lists the tasks that a bulk action would change or skip, and its other effects."""
        blank = BulkPreview(action, filters, descendants, dependents)
        return self.connection.background.run(preview_tasks(self.connection, blank))

    async def apreview_many(
        self,
        action: BulkAction,
        *,
        descendants: bool = False,
        dependents: bool = False,
        **filters: Unpack[Selection],
    ) -> BulkPreview:
        blank = BulkPreview(action, filters, descendants, dependents)
        return await self.connection.background.arun(preview_tasks(self.connection, blank))

    def apply_preview(self, preview: BulkPreview) -> BulkResult:
        """Changes only the previewed tasks that still match and have not finished since."""
        return self.connection.background.run(apply_preview(self.connection, preview))

    async def aapply_preview(self, preview: BulkPreview) -> BulkResult:
        return await self.connection.background.arun(apply_preview(self.connection, preview))

    def watch(
        self,
        *,
        ids: Sequence[str] | EllipsisType = ...,
        type: str | EllipsisType = ...,
        queue: str | EllipsisType = ...,
        last_event_id: str | None = None,
    ) -> Watch:
        """Streams task changes, once each and in order. Supports `for` and `async for`.

        :param ids: if it is empty, the watch finishes immediately
        :param last_event_id: resume after the change with this `event_id`; default: start now
        """
        task_filter = filter_of({"ids": ids, "type": type, "queue": queue})
        request = WatchTasksRequest(ids=task_filter.ids if task_filter else ())
        for name, value in (("type", type), ("queue", queue)):
            if value is not ...:
                with converting(name, value, "a string"):
                    setattr(request, name, value)
        return Watch(self.connection, request, last_event_id, is_empty=task_filter is None)

    @property
    def queues(self) -> Queues:
        return Queues(self.connection)

    @property
    def keys(self) -> Keys:
        return Keys(self.connection)

    @property
    def limits(self) -> Limits:
        return Limits(self.connection)

    @property
    def schedules(self) -> Schedules:
        return Schedules(self.connection, self._result_type, self._defaults_of, self._encode)

    def close(self) -> None:
        """Closes the connections and their thread, and cancels calls in flight. A later call
        connects again."""
        if self._workers:
            raise RuntimeError("stop the app's Worker before calling close()")
        self.connection.close()

    def _start_process(self) -> None:
        if self._started_pid != os.getpid():
            for hook in self._process_hooks:
                hook()
            self._started_pid = os.getpid()

    # The next six methods let a framework integration take part in running tasks.

    def _pool_setup(self) -> Callable[[], object] | None:
        """A picklable function that a pool process calls before it imports the tasks."""
        return None

    def _function_context(self) -> Context:
        """A new context for a worker's run of a `def` task."""
        return copy_context()

    def _function_scope(self) -> AbstractContextManager[None]:
        """Encloses a worker's run of a `def` task, including its middleware."""
        return nullcontext()

    def _coroutine_scope(self) -> AbstractAsyncContextManager[None]:
        return nullcontext()

    def _run_blocking[T](self, function: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Runs a coroutine from blocking code, whose thread may already have an event loop."""
        with ThreadPoolExecutor(1) as thread:
            context = copy_context()
            return thread.submit(lambda: context.run(run_in_new_loop, function())).result()

    async def _run_in_thread[T](self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)

    def _handler(self, type: str) -> Task[..., Any]:
        return self.tasks.get(type) or self.tasks[FALLBACK]

    def _outgoing(self, task: Submission) -> Outgoing:
        if not isinstance(task, Submission):
            raise invalid("tasks", "must hold Submissions, such as email.submission(to=...)")
        return Outgoing(
            self.connection,
            self._client_chain,
            self._result_type,
            self._encode,
            self._defaults_of,
            task,
        )

    def _tracked(self, outcomes: builtins.list[Any]) -> builtins.list[Any]:
        engine = parent_engine(self.connection)
        is_workflow = engine is not None and engine.is_workflow
        return tracked(engine.run.caller_scope(), outcomes) if engine and is_workflow else outcomes

    async def _invoke(self, original: Submission, mode: Mode) -> Any:
        submission, step = split_step(original)
        if engine := parent_engine(self.connection):
            return await invoke(engine, self._outgoing(submission), step, mode)
        if not self.connection.is_local or running_task():
            raise NonRetryableError(
                "invoke requires a running task, and in another thread, a copy of its context; "
                "elsewhere, use submit(...).result()"
            )
        submission.options.pop("key", None)
        with self._outgoing(submission) as outgoing:
            handle = await dispatch(self.connection, [], outgoing.send, mode)
        await self.connection.run_invoked(handle.id, mode is Mode.ASYNC)
        return local_result(handle)

    def _groups(self, tasks: Iterable[Submission], atomic: bool) -> Iterator[Group]:
        outgoing = map(self._outgoing, tasks)
        if atomic:
            yield AtomicGroup(list(outgoing), self.connection)
            return
        while group := list(islice(outgoing, GROUP_SIZE)):
            yield Group(group, self.connection)

    def _encode(self, name: str, data: Any) -> str:
        task = self.tasks.get(name)
        if task is not None and task._batch:
            return argument_json(data, task._annotation("data"), "data")
        if task is None or not isinstance(data, dict):
            return untyped_json(data)
        is_ambiguous = any(has_bytes(task._parameter_type(key)) for key in data)
        return (not is_ambiguous and native_json(data)) or json_of(
            {key: task._argument_as_json(key, value) for key, value in data.items()}
        )

    def _defaults_of(self, name: str) -> TypeDefaults | None:
        task = self.tasks.get(name)
        return None if task is None else task._defaults

    def _result_type(self, name: str) -> Any:
        task = self.tasks.get(name)
        return Any if task is None else task._annotation("return")

    @contextmanager
    def _redirected(self, nodes: Sequence[str]) -> Iterator[None]:
        """Connects to a test mesh, which has no TLS or tokens, for the duration of the block."""
        saved = self.nodes, self.channels, self._connection, self._test_nodes
        self.nodes = self._test_nodes = tuple(nodes)
        self.channels = Channels()
        if self.nodes not in self._test_connections:
            self._test_connections[self.nodes] = PerProcess(self._connect)
        self._connection = self._test_connections[self.nodes]
        try:
            yield
        finally:
            self.nodes, self.channels, self._connection, self._test_nodes = saved


class Task[**P, R]:
    """A function that workers run. Calling it directly runs it locally."""

    def __init__(
        self,
        app: App,
        name: str,
        function: Callable[P, R],
        options: Options,
        retry_on: ErrorTypes | None = None,
        soft_timeout: Duration | None = None,
    ) -> None:
        functools.update_wrapper(self, function)
        self.app = app
        self.name = name
        self.function = function
        self.options = options
        self.is_async = inspect.iscoroutinefunction(function)
        self.retry_on = None if retry_on is None else error_types("retry_on", retry_on)
        self.soft_timeout = positive_seconds("soft_timeout", soft_timeout)
        #: Set for a workflow.
        self._step_defaults: Step | None = None
        self._resets_attempts = False
        #: If set, `function` runs a batch of one, and its only argument is the whole data.
        self._batch: BatchHandler | None = None
        self._signature = self._signature_of(function)
        # Resolved on first use, because they may name classes that are defined later.
        self._annotation = functools.cache(functools.partial(annotation_of, function))
        #: Annotations by key of the last data. Binding is slow, and the keys rarely change.
        self._last_types: dict[str, Any] | None = None
        parameters = self._signature.parameters.values()
        self._positional = [one.name for one in parameters if one.kind < one.VAR_POSITIONAL]
        self._positional_only = sum(one.kind is one.POSITIONAL_ONLY for one in parameters)

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.function(*args, **kwargs)

    def with_options(self, **options: Unpack[Options]) -> Task[P, R]:
        """Returns a copy with other options: `email.with_options(delay=60).submit(to=…)`."""
        task = copy.copy(self)
        task.options = {**self.options, **options}
        return task

    @overload
    def submit[T](
        self: Task[P, Coroutine[Any, Any, T]], *args: P.args, **kwargs: P.kwargs
    ) -> Handle[T]: ...
    @overload
    def submit(self, *args: P.args, **kwargs: P.kwargs) -> Handle[R]: ...
    def submit(self, *args: Any, **kwargs: Any) -> Handle[Any]:
        """Submits the task. Returns once a majority of the nodes have synced it to disk.

        :raises TypeError: if the arguments do not match the function's signature
        """
        return self.app.submit(self.name, self._data_of(args, kwargs), **self._options_for(args))

    @overload
    async def asubmit[T](
        self: Task[P, Coroutine[Any, Any, T]], *args: P.args, **kwargs: P.kwargs
    ) -> Handle[T]: ...
    @overload
    async def asubmit(self, *args: P.args, **kwargs: P.kwargs) -> Handle[R]: ...
    async def asubmit(self, *args: Any, **kwargs: Any) -> Handle[Any]:
        return await self.app.asubmit(
            self.name, self._data_of(args, kwargs), **self._options_for(args)
        )

    @overload
    def invoke[T](
        self: Task[P, Coroutine[Any, Any, T]], *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    @overload
    def invoke(self, *args: P.args, **kwargs: P.kwargs) -> R: ...
    def invoke(self, *args: Any, **kwargs: Any) -> Any:
        """Submits the task as a child of the running workflow, and returns its result.

        The workflow is suspended while it waits, and the outcome is stored like that of a step.

        :raises ChildFailedError: if the child is dead or was cancelled
        """
        return block_on(self.app._invoke(self.submission(*args, **kwargs), Mode.BLOCKING))

    @overload
    async def ainvoke[T](
        self: Task[P, Coroutine[Any, Any, T]], *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    @overload
    async def ainvoke(self, *args: P.args, **kwargs: P.kwargs) -> R: ...
    async def ainvoke(self, *args: Any, **kwargs: Any) -> Any:
        return await self.app._invoke(self.submission(*args, **kwargs), Mode.ASYNC)

    def submission(self, *args: P.args, **kwargs: P.kwargs) -> Submission:
        """Describes a call for `App.submit_many`."""
        return Submission(self.name, self._data_of(args, kwargs), self._options_for(args).copy())

    def bind(self, data: Any) -> functools.partial[R]:
        """Binds a task's data to the function's parameters, restoring their annotated types.

        :raises InvalidDataError: if the data does not match the signature
        """
        try:
            if not self._batch and (data is None or isinstance(data, dict)):
                args, kwargs = self._split_arguments(self._restore_arguments(data or {}))
                return functools.partial(self.function, *args, **kwargs)
            (name,) = self._signature.bind(data).arguments
            return functools.partial(self.function, restore(data, self._annotation(name), name))
        except (TypeError, MismatchError) as error:
            raise InvalidDataError(f"the task's data does not fit {self.name}: {error}") from None

    def _call(self, current: CurrentTask) -> Any:
        """Calls a `def` handler with the data of the running task."""
        return self._run(self.bind(current.data))

    def _batch_item(self, current: CurrentTask) -> BatchItem[Any]:
        return BatchItem(self.bind(current.data).args[0], current)

    def _run(self, call: Callable[[], Any]) -> Any:
        return (
            call()
            if self.soft_timeout is None
            else run_function_with_limit(self.soft_timeout, call)
        )

    async def _acall(self, current: CurrentTask) -> Any:
        return await self._arun(self.bind(current.data))

    async def _arun(self, call: Callable[[], Any]) -> Any:
        work = call()
        return await (
            work if self.soft_timeout is None else run_coroutine_with_limit(self.soft_timeout, work)
        )

    @functools.cached_property
    def _defaults(self) -> TypeDefaults:
        return defaults_of(self.name, self.options)

    def _signature_of(self, function: Callable[..., Any]) -> inspect.Signature:
        return signature_of(function)

    def _split_arguments(self, data: dict[str, Any]) -> tuple[list[Any], dict[str, Any]]:
        """Passes by position only the arguments that cannot be passed by keyword."""
        if not self._positional_only and EXTRA_ARGUMENTS not in data:
            return [], data
        kwargs = data.copy()
        extra = kwargs.pop(EXTRA_ARGUMENTS, [])
        if not isinstance(extra, list):
            raise TypeError(f"{EXTRA_ARGUMENTS} must be an array")
        names = self._positional if extra else self._positional[: self._positional_only]
        args = [kwargs.pop(name) for name in list(takewhile(kwargs.__contains__, names))]
        if extra and len(args) < len(names):
            raise TypeError(f"missing a required argument: {names[len(args)]!r}")
        return args + extra, kwargs

    def _restore_arguments(self, data: dict[str, Any]) -> dict[str, Any]:
        types = self._last_types
        if types is None or types.keys() != data.keys():
            args, kwargs = self._split_arguments(data)
            self._signature.bind(*args, **kwargs)
            types = {key: self._parameter_type(key) for key in data}
            self._last_types = types
        return {key: restore(value, types[key], key) for key, value in data.items()}

    def _parameter_type(self, key: str) -> Any:
        for name, parameter in self._signature.parameters.items():
            if parameter.kind is parameter.VAR_POSITIONAL:
                if key == EXTRA_ARGUMENTS:
                    return GenericAlias(list, self._annotation(name))
            elif name == key or parameter.kind is parameter.VAR_KEYWORD:
                return self._annotation(name)
        return Any

    def _argument_as_json(self, key: str, value: Any) -> Any:
        """:raises ValueError: if the handler would receive another value"""
        return json.loads(argument_json(value, self._parameter_type(key), f"data.{key}"))

    def _result_json(self, value: Any) -> str:
        """:raises ValueError: if the caller would receive another value"""
        return result_json(value, self._annotation("return"))

    def _options_for(self, args: tuple[Any, ...]) -> Options:
        """The options of a call with these positional arguments."""
        return self.options

    def _data_of(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        self._signature.bind(*args, **kwargs)
        if self._batch:
            return args[0]
        data = dict(zip(self._positional, args, strict=False))
        if extra := args[len(self._positional) :]:
            data[EXTRA_ARGUMENTS] = list(extra)
        for key in kwargs.keys() & {EXTRA_ARGUMENTS, *self._positional[: self._positional_only]}:
            raise TypeError(f"{self.name}: the keyword {key!r} also names a positional argument")
        return data | kwargs


def error_types(field: str, value: Any) -> tuple[type[BaseException], ...]:
    types = tuple(value) if isinstance(value, list | tuple | set | frozenset) else (value,)
    if not all(isinstance(one, type) and issubclass(one, BaseException) for one in types):
        raise invalid(field, f"must be exception classes, such as (OSError,), not {value!r}")
    return types
