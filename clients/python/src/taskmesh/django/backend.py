"""A backend for `django.tasks`."""

import asyncio
import functools
import inspect
import math
import re
import socket
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from traceback import format_exception
from typing import Any, cast

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.tasks import TaskContext, TaskResult, TaskResultStatus
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import TaskError
from django.tasks.exceptions import TaskResultDoesNotExist
from django.tasks.signals import task_enqueued, task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json

from ..client.app import EXTRA_ARGUMENTS
from ..client.options import Options
from ..steps.current_task import CurrentTask, current_task
from ..task_info import AttemptInfo, TaskInfo
from ..values import MismatchError
from ..worker.attempt import STACK_HEADER
from .registry import DjangoOptions, app, shortened
from .tagged_task import TaggedTask, tagged, untagged

#: Metadata from which a worker or a reader rebuilds the Django task.
BACKEND, PRIORITY = "django.backend", "django.priority"
#: Starts a stored traceback, from whose text the class cannot be read reliably.
CLASS_PREFIX = "Exception class: "
STATUSES = {
    "running": TaskResultStatus.RUNNING,
    "completed": TaskResultStatus.SUCCESSFUL,
    "dead": TaskResultStatus.FAILED,
    "cancelled": TaskResultStatus.FAILED,
}
#: These stop or suspend a run without failing it.
INTERRUPTIONS = (asyncio.CancelledError, GeneratorExit, KeyboardInterrupt)
#: Each Django task has its own values for these.
PER_TASK_OPTIONS = {"queue", "priority", "run_at", "delay"}

#: The Django tasks, by their type on the mesh.
_declared: dict[str, Any] = {}


class TaskmeshBackend(BaseTaskBackend):
    """Its OPTIONS are the options of `taskmesh.django.task`, and apply to all its tasks."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        valid = {*DjangoOptions.__annotations__, "retry_on", "soft_timeout"} - PER_TASK_OPTIONS
        for option in self.options.keys() - valid:
            raise ImproperlyConfigured(
                f"TASKS[{alias!r}]['OPTIONS'][{option!r}] is not a valid key; "
                f"use {', '.join(sorted(valid))}"
            )
        self._task_options = dict(self.options)
        # Django's backends do not retry exceptions, so this one does only if it is asked to.
        default = None if "max_attempts" in self.options else ()
        self._retry_on = self._task_options.pop("retry_on", default)
        self._soft_timeout = self._task_options.pop("soft_timeout", None)

    def check(self, **_: Any) -> list[Any]:
        if apps.is_installed("taskmesh.django"):
            return []
        return [checks.Error('add "taskmesh.django" to INSTALLED_APPS', id="taskmesh.E003")]

    def validate_task(self, task: Any) -> None:
        """Django calls this when a task is defined, so it also declares the task."""
        super().validate_task(task)
        name = shortened(task.module_path)
        if name not in _declared or _declared[name].func is not task.func:
            options = {**self._task_options, **_options_of(task, self._task_options)}
            handler = _handler_of(task)
            limits = self._retry_on, self._soft_timeout
            app._declare(_Adapter(app, name, handler, cast(Options, options), *limits))
            _declared[name] = task

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        self.validate_task(task)
        result = _result(task, "", args, kwargs, enqueued_at=timezone.now())
        declared = app.tasks[shortened(task.module_path)]
        data = declared._data_of(tuple(result.args), result.kwargs)
        options = {"child": False, **self._task_options, **_options_of(task, self._task_options)}
        result = replace(result, id=app.submit(declared.name, data, **options).id)
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        info, _ = app._look_up(str(result_id))
        if info is None:
            raise TaskResultDoesNotExist(result_id)
        if info.type not in _declared:
            app.autodiscover()
        if info.type not in _declared:
            raise TaskResultDoesNotExist(result_id)
        kwargs = {key: untagged(value) for key, value in (info.data or {}).items()}
        args = kwargs.pop(EXTRA_ARGUMENTS, [])
        workers = {one.attempt: one.worker_id for one in info.history}
        starts = [one.started_at for one in info.history if one.started_at]
        result = _result(
            _as_submitted(_declared[info.type], info),
            info.id,
            args,
            kwargs,
            status=STATUSES.get(info.status, TaskResultStatus.READY),
            enqueued_at=_to_project_time(info.created_at),
            started_at=_to_project_time(starts[0] if starts else info.started_at),
            last_attempted_at=_to_project_time(info.started_at),
            finished_at=_to_project_time(info.finished_at),
            errors=[_error_of(one) for one in info.history if one.error or one.stack],
            worker_ids=[workers.get(at + 1) or info.worker_id or "" for at in range(info.attempts)],
        )
        try:
            value = untagged(info.result)
        except MismatchError:  # A stored result may be a plain dict that resembles a tag.
            value = info.result
        object.__setattr__(result, "_return_value", value)
        return result


class _Adapter(TaggedTask[..., Any]):
    """Returns JSON, whatever the Django task's annotation says."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._annotation = functools.cache(lambda *_: Any)


def _options_of(task: Any, base: Mapping[str, Any]) -> dict[str, Any]:
    """Django's priority 0 is the mesh's 5, and every other priority differs from that."""
    steps = math.ceil(task.priority / 25) if task.priority > 0 else math.floor(task.priority / 20)
    metadata = {**base.get("metadata", {}), BACKEND: task.backend, PRIORITY: int(task.priority)}
    return {
        "queue": task.queue_name,
        "priority": 5 + steps,
        "run_at": task.run_after and task.run_after.astimezone(),
        "metadata": metadata,
    }


def _as_submitted(task: Any, submitted: TaskInfo | CurrentTask) -> Any:
    return task.using(
        queue_name=submitted.queue,
        priority=int(submitted.metadata.get(PRIORITY, task.priority)),
        backend=submitted.metadata.get(BACKEND),
        run_after=_to_project_time(getattr(submitted, "run_at", None)),
    )


def _result(task: Any, id: str, args: Any, kwargs: Any, **fields: Any) -> Any:
    defaults: dict[str, Any] = {
        "status": TaskResultStatus.READY,
        "started_at": None,
        "last_attempted_at": None,
        "finished_at": None,
        "errors": [],
        "worker_ids": [],
    }
    return TaskResult(
        task=task, id=id, args=args, kwargs=kwargs, backend=task.backend, **(defaults | fields)
    )


def _to_project_time(time: datetime | None) -> Any:
    return time if time is None or settings.USE_TZ else timezone.make_naive(time)


def _error_of(attempt: AttemptInfo) -> Any:
    header, _, trace = (attempt.stack or "").partition("\n")
    if header.startswith(CLASS_PREFIX):
        return TaskError(exception_class_path=header.removeprefix(CLASS_PREFIX), traceback=trace)
    # The failure came from outside the function, or was stored without its class.
    after_frames = (attempt.stack or "").rpartition('\n  File "')[2]
    found = re.search(r"^([\w.]+)(?::|$)", after_frames, re.MULTILINE)
    name = found[1] if found else "TimeoutError" if attempt.outcome == "timed_out" else "Exception"
    return TaskError(
        exception_class_path=name if "." in name else f"builtins.{name}",
        traceback=attempt.stack or attempt.error or "",
    )


class _Run:
    """One attempt, with the TaskResult that Django's signals and the task's context receive."""

    def __init__(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
        self._current, now = current_task(), timezone.now()
        self.result = _result(
            _as_submitted(task, self._current),
            self._current.id,
            args,
            kwargs,
            status=TaskResultStatus.RUNNING,
            enqueued_at=_to_project_time(self._current.created_at),
            started_at=now,
            last_attempted_at=now,
            worker_ids=[socket.gethostname()] * self._current.attempt,
        )
        self.args = [TaskContext(task_result=self.result), *args] if task.takes_context else args

    def succeed(self, value: Any) -> Any:
        value = normalize_json(value)
        self._finish(TaskResultStatus.SUCCESSFUL)
        object.__setattr__(self.result, "_return_value", value)
        return tagged(value)

    def fail(self, error: BaseException) -> bool:
        """Returns whether the task has finished, instead of waiting for a retry."""
        path = f"{type(error).__module__}.{type(error).__qualname__}"
        vars(error)[STACK_HEADER] = f"{CLASS_PREFIX}{path}\n"
        trace = "".join(format_exception(error))
        self.result.errors.append(TaskError(exception_class_path=path, traceback=trace))
        self._finish(TaskResultStatus.FAILED)
        return not self._current.will_retry(error)

    def _finish(self, status: Any) -> None:
        self.result = replace(self.result, status=status, finished_at=timezone.now())


def _handler_of(task: Any) -> Any:
    def call(*args: Any, **kwargs: Any) -> Any:
        run = _Run(task, args, kwargs)
        task_started.send(TaskmeshBackend, task_result=run.result)
        try:
            value = run.succeed(task.func(*run.args, **kwargs))
        except INTERRUPTIONS:
            raise
        except BaseException as error:
            if run.fail(error):
                task_finished.send_robust(TaskmeshBackend, task_result=run.result)
            raise
        task_finished.send_robust(TaskmeshBackend, task_result=run.result)
        return value

    async def acall(*args: Any, **kwargs: Any) -> Any:
        run = _Run(task, args, kwargs)
        await task_started.asend(TaskmeshBackend, task_result=run.result)
        try:
            value = run.succeed(await task.func(*run.args, **kwargs))
        except INTERRUPTIONS:
            raise
        except BaseException as error:
            if run.fail(error):
                await task_finished.asend_robust(TaskmeshBackend, task_result=run.result)
            raise
        await task_finished.asend_robust(TaskmeshBackend, task_result=run.result)
        return value

    return functools.wraps(task.func)(acall if inspect.iscoroutinefunction(task.func) else call)
