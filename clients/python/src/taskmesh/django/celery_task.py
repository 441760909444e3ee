"""`shared_task`: tasks with Celery's interface and Celery's rules for retries."""

import inspect
import random
import socket
from collections.abc import Callable, Container, Iterable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from types import MethodType
from typing import Any, NoReturn, cast, overload

from ..client.app import EXTRA_ARGUMENTS, error_types
from ..client.handle import Handle
from ..client.options import Options, submission_of
from ..errors import NonRetryableError, RetryAfterError, TaskmeshError, invalid
from ..gen.workflow_pb2 import SyncWorkflowRequest
from ..local_mesh import LocalMesh
from ..soft_timeout import run_function_with_limit
from ..steps.current_task import CurrentTask, current_task
from ..steps.engine import Engine
from ..times import MAX_DELAY_SECONDS
from ..validation import MAX_ATTEMPTS, MAX_METADATA, MAX_TEXT_LENGTH
from ..values import MismatchError
from .celery_options import (
    IGNORE_RESULT,
    SOFT_TIME_LIMIT,
    expiry_of,
    has_expired,
    to_aware_datetime,
    translate,
)
from .celery_result import REVOKE_EVENT, AsyncResult
from .registry import app, type_of
from .tagged_task import TaggedTask, tagged, untagged
from .unsupported import unsupported, unsupported_attribute, unsupported_option

#: Metadata that lists the keys of the data that were passed by position. The data keeps the names,
#: because edits rely on them.
POSITIONAL = "celery.positional"
#: The options that the worker applies, with Celery's defaults.
DEFAULTS: dict[str, Any] = {
    "bind": False,
    "max_retries": 3,
    "default_retry_delay": 180,
    "autoretry_for": (),
    "dont_autoretry_for": (),
    "retry_kwargs": {},
    "retry_backoff": False,
    "retry_backoff_max": 600,
    "retry_jitter": True,
    "acks_late": True,
    "reject_on_worker_lost": False,
    "soft_time_limit": None,
    "ignore_result": False,
}


class Retry(RetryAfterError):
    """Raised by `retry`. It takes the arguments of Celery's class, so tests can construct it."""

    def __init__(
        self,
        message: str | None = None,
        exc: BaseException | None = None,
        when: float | None = None,
    ) -> None:
        super().__init__(when or 0, message or "")
        self.exc = exc
        self.when = when


class MaxRetriesExceededError(Exception):
    """Raised by `retry` if no retries are left and there is no other exception to raise."""


class TaskRevokedError(NonRetryableError):
    """The task expired before it started, or was revoked before a retry."""


@dataclass
class Request:
    """`self.request`. The defaults describe a direct call."""

    id: str | None = None
    task: str | None = None
    args: tuple[Any, ...] = ()
    kwargs: dict[str, Any] = field(default_factory=dict)
    retries: int = 0
    called_directly: bool = True
    is_eager: bool = False
    expires: str | None = None
    hostname: str | None = None
    delivery_info: dict[str, Any] | None = None

    def __getattr__(self, name: str) -> Any:
        raise unsupported_attribute("request", name)

    def get(self, name: str, default: Any = None) -> Any:
        return getattr(self, name, default)


_request: ContextVar[Request | None] = ContextVar("taskmesh_celery_request", default=None)


class SharedTask[R](TaggedTask[..., R]):
    """A task with the methods of a Celery task, in addition to the native ones."""

    MaxRetriesExceededError = MaxRetriesExceededError

    def __init__(
        self, function: Callable[..., R], name: str | None, raw_options: dict[str, Any]
    ) -> None:
        if inspect.iscoroutinefunction(function):
            raise unsupported("async def with shared_task", "use taskmesh.django.task")
        settings = {key: raw_options.pop(key, default) for key, default in DEFAULTS.items()}
        retry_on, soft_timeout = (
            raw_options.pop("retry_on", None),
            raw_options.pop("soft_timeout", None),
        )
        #: With a native retry option, the mesh's rules apply.
        has_native_retries = retry_on is not None or "max_attempts" in raw_options
        options = translate("shared_task", raw_options, {"child": False})
        super().__init__(
            app,
            type_of(function, name),
            MethodType(function, self) if settings["bind"] else function,
            cast(Options, options),
            retry_on if has_native_retries else (),
            settings["soft_time_limit"] or soft_timeout,
        )
        self.run = self.function
        self.max_retries: int | None = settings["max_retries"]
        self.default_retry_delay: float = settings["default_retry_delay"]
        self.autoretry_for = error_types("autoretry_for", settings["autoretry_for"])
        self.dont_autoretry_for = error_types("dont_autoretry_for", settings["dont_autoretry_for"])
        self.retry_kwargs: dict[str, Any] = dict(settings["retry_kwargs"])
        self.retry_backoff: float = settings["retry_backoff"]
        self.retry_backoff_max: float = settings["retry_backoff_max"]
        self.retry_jitter: bool = settings["retry_jitter"]
        self.reject_on_worker_lost = bool(settings["reject_on_worker_lost"])
        self.ignore_result: bool = settings["ignore_result"]
        self.soft_time_limit, self.time_limit = self.soft_timeout, raw_options.get("time_limit")
        self.queue = options.get("queue")
        if settings["acks_late"] is False:
            raise unsupported("acks_late=False", "a task always runs again if its worker dies")
        for option in self.retry_kwargs.keys() - {"countdown", "max_retries"}:
            raise unsupported(f"retry_kwargs[{option!r}]", "use countdown or max_retries")
        if self.reject_on_worker_lost and self.retry_on is not None:
            self.retry_on += (ChildProcessError,)
        if not has_native_retries:
            limit = self.retry_kwargs.get("max_retries", self.max_retries)
            if limit is not None and not (isinstance(limit, int) and 0 <= limit < MAX_ATTEMPTS):
                raise invalid("max_retries", f"must be 0 to {MAX_ATTEMPTS - 1}, or None")
            # Any task can call `retry`, and each call can name its own `max_retries`.
            self.options["max_attempts"] = MAX_ATTEMPTS

    def __getattr__(self, name: str) -> Any:
        raise unsupported_attribute("Task", name)

    def __call__(self, *args: Any, **kwargs: Any) -> R:
        token = _request.set(Request(task=self.name, args=args, kwargs=kwargs))
        try:
            return self.function(*args, **kwargs)
        finally:
            _request.reset(token)

    @property
    def request(self) -> Request:
        request = _request.get()
        return request if request is not None and request.task == self.name else Request()

    def delay(self, /, *args: Any, **kwargs: Any) -> AsyncResult:
        return self.apply_async(args, kwargs)

    def apply_async(
        self,
        args: Iterable[Any] | None = None,
        kwargs: Mapping[str, Any] | None = None,
        **options: Any,
    ) -> AsyncResult:
        data, native = self._prepare("apply_async", args, kwargs, options)
        return AsyncResult(app.submit(self.name, data, **native))

    def delay_on_commit(self, /, *args: Any, **kwargs: Any) -> None:
        self.apply_async_on_commit(args, kwargs)

    def apply_async_on_commit(
        self,
        args: Iterable[Any] | None = None,
        kwargs: Mapping[str, Any] | None = None,
        **options: Any,
    ) -> None:
        self.apply_async(args, kwargs, **{"on_commit": True, **options})

    def apply(
        self,
        args: Iterable[Any] | None = None,
        kwargs: Mapping[str, Any] | None = None,
        throw: bool = False,
        **options: Any,
    ) -> AsyncResult:
        """Runs the task and its retries in this process."""
        data, native = self._prepare("apply", args, kwargs, options)
        native.pop("on_commit", None)
        request = submission_of(self.name, data, cast(Options, native))
        local = LocalMesh(app, is_eager=True, propagate=throw)
        # The app's loop serves the handle, so that each call does not start a thread.
        local._background = app.connection._background
        local.run(local.submit(request))
        local.run_all()
        return AsyncResult(Handle(local, request.id, True, result_types=app._result_type))

    def AsyncResult(self, id: str) -> Any:
        return AsyncResult(id)

    def update_state(
        self, task_id: str | None = None, state: str | None = None, meta: Any = None
    ) -> None:
        if task_id not in (None, self.request.id):
            raise unsupported("update_state() for another task")
        if state in ("SUCCESS", "FAILURE", "REVOKED"):
            raise unsupported(f"update_state(state={state!r})", "return, or raise an exception")
        current_task().progress({"state": state, "meta": tagged(meta)})

    def retry(
        self,
        args: Any = None,
        kwargs: Any = None,
        exc: BaseException | None = None,
        countdown: float | None = None,
        eta: datetime | None = None,
        max_retries: int | None = None,
        **options: Any,
    ) -> NoReturn:
        """Raises `Retry`. If no retries are left, it raises `exc` or MaxRetriesExceededError."""
        for option, value in {"args": args, "kwargs": kwargs, **options}.items():
            if value is not None and not (option == "throw" and value):
                raise unsupported_option("retry", option)
        request, current = self.request, current_task()
        if request.called_directly:
            raise exc or Retry("the task was called directly, so it cannot be retried")
        limit = self.max_retries if max_retries is None else max_retries
        if limit is not None and request.retries >= limit:
            raise exc or MaxRetriesExceededError(f"{self.name} has used its {limit} retries")
        if current.is_last_attempt:
            raise exc or MaxRetriesExceededError(
                f"{self.name} has used its {current.max_attempts} attempts"
            )
        if countdown is None and eta is not None:
            countdown = (to_aware_datetime("eta", eta) - datetime.now(UTC)).total_seconds()
        seconds = max(0, self.default_retry_delay if countdown is None else countdown)
        if seconds > MAX_DELAY_SECONDS:
            raise unsupported("a retry delay of more than 24 hours", "submit a new task")
        _raise_if_revoked(current)
        message = f"retry in {seconds:g} s" + (f": {exc!r}" if exc else "")
        raise Retry(message, exc, seconds) from exc

    def _prepare(
        self,
        call: str,
        args: Iterable[Any] | None,
        kwargs: Mapping[str, Any] | None,
        options: Mapping[str, Any],
    ) -> tuple[dict[str, Any], dict[str, Any]]:
        """Returns the data and the native options."""
        if isinstance(args, str | Mapping):
            raise TypeError("args must be a list or tuple")
        values = tuple(args or ())
        native = self._with_positions(translate(call, options, self.options), values)
        return self._data_of(values, dict(kwargs or {})), native

    def _options_for(self, args: tuple[Any, ...]) -> Options:
        return cast(Options, self._with_positions(dict(self.options), args))

    def _with_positions(self, options: dict[str, Any], args: tuple[Any, ...]) -> dict[str, Any]:
        names, metadata = ",".join(self._positional[: len(args)]), options.get("metadata") or {}
        if 0 < len(names) <= MAX_TEXT_LENGTH and len(metadata) < MAX_METADATA:
            return {**options, "metadata": {**metadata, POSITIONAL: names}}
        return options

    def _bind_as_called(self, current: CurrentTask) -> partial[R]:
        """Passes positional arguments by position, whatever the parameters are called now."""
        data, listed = current.data, current.metadata.get(POSITIONAL)
        if isinstance(data, dict):
            # After an edit, the names may no longer match the data. `bind` reports any mismatch.
            with suppress(KeyError, TypeError, MismatchError):
                kwargs = {key: untagged(value) for key, value in data.items()}
                args = [kwargs.pop(name) for name in listed.split(",")] if listed else []
                args = args + kwargs.pop(EXTRA_ARGUMENTS, [])
                if listed or kwargs.keys().isdisjoint(self._positional[:1]):
                    self._signature.bind(*args, **kwargs)
                    return partial(self.function, *args, **kwargs)
        return self.bind(data)

    def _call(self, current: CurrentTask) -> Any:
        call = self._bind_as_called(current)
        if (engine := current._engine) and (current.attempt > 1 or engine.run.assigned.resumed):
            _raise_if_revoked(current)
        expiry = expiry_of(current)
        if expiry is not None and has_expired(current, expiry):
            raise TaskRevokedError(f"the task expired at {expiry.isoformat()}")
        request = Request(
            id=current.id,
            task=self.name,
            args=call.args,
            kwargs=call.keywords,
            retries=current.attempt - 1,
            called_directly=False,
            is_eager=engine is None or engine.run.connection.is_local,
            expires=None if expiry is None else expiry.isoformat(),
            hostname=socket.gethostname(),
            delivery_info={"routing_key": current.queue, "priority": current.priority},
        )
        seconds = float(current.metadata.get(SOFT_TIME_LIMIT, self.soft_timeout or 0))
        token = _request.set(request)
        try:
            result = self._autoretrying(
                partial(run_function_with_limit, seconds, call) if seconds else call
            )
        finally:
            _request.reset(token)
        ignores_result = current.metadata.get(IGNORE_RESULT, str(bool(self.ignore_result)))
        return None if ignores_result == "True" else result

    def _autoretrying(self, call: Callable[[], R]) -> R:
        try:
            return call()
        except self.autoretry_for as error:
            if isinstance(error, (RetryAfterError, NonRetryableError, *self.dont_autoretry_for)):
                raise
            options = self.retry_kwargs.copy()
            if self.retry_backoff:
                delay = max(1, self.retry_backoff) * 2**self.request.retries
                delay = min(delay, self.retry_backoff_max)
                options["countdown"] = random.uniform(0, delay) if self.retry_jitter else delay
            self.retry(exc=error, **options)


def _raise_if_revoked(current: CurrentTask) -> None:
    if (engine := current._engine) is None:
        return
    # An error here would make the task dead, although it was probably not revoked.
    with suppress(TaskmeshError):
        if REVOKE_EVENT in engine.run.connection.run(_received_events(engine)):
            raise TaskRevokedError("the task was revoked")


async def _received_events(engine: Engine) -> Container[str]:
    connection, task = engine.run.connection, engine.run.assigned
    sync = SyncWorkflowRequest(id=task.task_id, fence=task.fence, is_refresh=True)
    state = await connection.read(lambda node: node.tasks.SyncWorkflow, sync)
    return {event.name for event in state.events}


@overload
def shared_task[R](function: Callable[..., R], /, **options: Any) -> SharedTask[R]: ...
@overload
def shared_task[R](**options: Any) -> Callable[[Callable[..., R]], SharedTask[R]]: ...
def shared_task(function: Callable[..., Any] | None = None, /, **options: Any) -> Any:
    """Declares a task as Celery's decorator does. It is retried only if it asks to be.

    :raises UnsupportedFeatureError: for an option that taskmesh cannot honor
    """
    if isinstance(function, str):
        raise TypeError(f"pass the name as a keyword: @shared_task(name={function!r})")
    name = options.pop("name", None)

    def declare[R](function: Callable[..., R]) -> SharedTask[R]:
        return app._declare(SharedTask(function, name, options.copy()))

    return declare if function is None else declare(function)
