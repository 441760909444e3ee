"""A batch handler, as an application declares it: what it receives, and what it returns."""

import functools
import inspect
import operator
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from types import NoneType, UnionType
from typing import Any, NoReturn, get_args, get_origin

from ..errors import NonRetryableError, UnusableResult, invalid
from ..steps.current_task import CurrentTask, ObservedTask, current_task, running
from ..steps.run import Interrupted
from ..times import Duration
from ..type_hints import annotation_of, signature_of, underlying
from .option_values import limited_ms

MAX_SIZE = 1_000
MAX_WAIT_SECONDS = 60


@dataclass(frozen=True)
class BatchItem[D]:
    """One task of a batch."""

    #: Restored from the handler's annotation, such as `Sequence[BatchItem[Page]]`.
    data: D
    #: Has the task's fields, `is_cancelled`, `progress` and `stream`.
    task: CurrentTask

    def as_current(self) -> AbstractContextManager[None]:
        """Within the block, `current_task()` is this task, and `logging` writes to its log."""
        return running(self.task)


class BatchContext(ObservedTask):
    """What `current_task()` returns in a batch handler. It is cancelled once every task is."""

    _tasks: Sequence[CurrentTask] = ()

    def items_of[D](self, items: Sequence[BatchItem[D]]) -> Sequence[BatchItem[D]]:
        """The handler gets a tuple, because sorting a list would give tasks the wrong results."""
        self._tasks = [item.task for item in items]
        # The handler's writes to the mesh must name a running attempt.
        self.name, self._engine = self._tasks[0].name, self._tasks[0]._engine
        return tuple(items)

    def snooze(self, duration: Duration) -> NoReturn:
        for task in self._tasks:
            with suppress(Interrupted):
                task.snooze(duration)
        raise Interrupted("the batch is snoozed")

    def progress(self, percent: Any) -> None:
        raise NonRetryableError("a batch has no progress of its own; use item.task.progress")

    def stream(self, chunk: Any) -> None:
        raise NonRetryableError("a batch has no stream of its own; use item.task.stream")


class BatchHandler:
    def __init__(self, function: Callable[..., Any], size: int, wait: Duration) -> None:
        if type(size) is not int or not 1 <= size <= MAX_SIZE:
            raise invalid("size", f"must be an integer from 1 to {MAX_SIZE}, not {size!r}")
        self.wait_ms = limited_ms("wait", wait, MAX_WAIT_SECONDS)
        try:
            (self._parameter,) = signature_of(function).bind([]).arguments
        except TypeError:
            raise TypeError("a batch handler takes one argument: a sequence of BatchItem") from None
        self.function, self.size = function, size

    def annotation(self, name: str) -> Any:
        """The type of one task's result for "return", and otherwise that of its data."""
        if name != "return":
            return _argument_of(_argument_of(annotation_of(self.function, self._parameter)))
        outcomes = _without(annotation_of(self.function, name), NoneType)
        return _without(_argument_of(outcomes), BaseException)

    def for_one_task(self) -> Callable[..., Any]:
        """A function of one task's data, which calls the handler with a batch of one."""

        def call(data: Any, /) -> Any:
            items = (context := BatchContext()).items_of([BatchItem(data, current_task())])
            with running(context):
                return result_or_raise(*outcomes_of(self.function(items), 1))

        async def acall(data: Any, /) -> Any:
            items = (context := BatchContext()).items_of([BatchItem(data, current_task())])
            with running(context):
                return result_or_raise(*outcomes_of(await self.function(items), 1))

        adapter = acall if inspect.iscoroutinefunction(self.function) else call
        # `functools.wraps` would give it the handler's signature too.
        for name in ("__module__", "__name__", "__qualname__", "__doc__"):
            setattr(adapter, name, getattr(self.function, name))
        return adapter


def outcomes_of(returned: Any, count: int) -> Sequence[Any]:
    """Checks what a handler has returned for this many tasks."""
    if returned is None:
        return [None] * count
    is_list = isinstance(returned, list | tuple)
    if is_list and len(returned) == count:
        return list(returned)
    found = f"{len(returned)} outcomes" if is_list else f"a {type(returned).__name__}"
    raise UnusableResult(
        f"the batch handler returned {found} for {count} tasks: "
        "return a list with one outcome for each task, in order"
    )


def result_or_raise(outcome: Any) -> Any:
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome


def _argument_of(generic: Any) -> Any:
    return next(iter(get_args(underlying(generic))), Any)


def _without(annotation: Any, excluded: type) -> Any:
    """Removes a class and its subclasses from a union."""
    members = get_args(annotation) if get_origin(annotation) is UnionType else (annotation,)
    kept = [one for one in members if not (isinstance(one, type) and issubclass(one, excluded))]
    return functools.reduce(operator.or_, kept) if kept else Any
