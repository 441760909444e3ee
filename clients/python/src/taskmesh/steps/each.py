"""`each`: runs a function for every item of a list, in a scope that the item's key names."""

import asyncio
import inspect
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any
from uuid import UUID

from ..errors import NonRetryableError, SoftTimeoutError
from ..gen import workflow_pb2 as pb
from .calls import Call, Replay
from .journal import apply_fact
from .loop import begin_turn
from .mode import Mode, block_on
from .names import require_name, shortened
from .rejections import require_read
from .scheduler import Scheduler
from .scope import Scope, current_branch, current_scope, setting
from .waits import outer_scope


def items_by_key(
    items: Iterable[Any], key: Callable[[Any], Any], concurrency: int
) -> dict[str, Any]:
    if type(concurrency) is not int or concurrency < 1:
        raise NonRetryableError(f"concurrency must be a positive integer, not {concurrency!r}")
    if not callable(key):
        raise NonRetryableError("key must be a function that returns an item's ID")
    found: dict[str, Any] = {}
    for item in items:
        if isinstance(value := key(item), bool) or not isinstance(value, str | int | UUID):
            raise NonRetryableError(
                f"key must return a string, an integer or a UUID, not {value!r}"
            )
        if (text := require_name(str(value), "an item's key")) in found:
            raise NonRetryableError(f"two items have the key {text!r}; each needs its own")
        found[text] = item
    return found


class Each(Call):
    """It stays open in its scope while lanes, which are threads or tasks, take its items in turn."""

    kind = pb.CALL_KIND_EACH

    def __init__(self, replay: Replay, scheduler: Scheduler, name: str, mode: Mode) -> None:
        scope = outer_scope(replay, "call each()")
        full_name, is_repeat = scope.claim(self.kind, name)
        super().__init__(replay, scope, full_name, mode)
        self.check_order(name, is_repeat)
        if not self.is_listed and not self.journal.is_rolling_back:
            self.check_position()
            scope.on_start()
            self.write(pb.FACT_TYPE_STARTED)
        self._scheduler = scheduler
        self._results: dict[int, Any] = {}
        self._errors: dict[int, BaseException] = {}

    async def run_all(
        self, items: dict[str, Any], function: Callable[[Any], Any], concurrency: int
    ) -> list[Any]:
        self._check_missing(items)
        self._function, self._count, self._items = function, len(items), enumerate(items.items())
        with self.run.lock:
            self.scope.open_calls[self] = None
            firsts = [self._take() for _ in range(min(concurrency, len(items)))]
        lanes = list(map(self._lane, firsts))
        try:
            if self.mode is Mode.ASYNC:
                # Plain tasks, because they belong to the scopes of their items.
                await asyncio.gather(*map(asyncio.Task, lanes))
            elif len(lanes) == 1:
                await lanes[0]
            else:
                _run_in_threads(lanes)
        finally:
            with self.run.lock:
                self.scope.open_calls.pop(self, None)
                self._items = enumerate(())
                for _, _, scope in filter(None, firsts):
                    if scope.owner is None:  # Its lane was cancelled before it started.
                        self._scheduler.release(scope)
        self.run.check(self.scope)
        begin_turn(self.scope)
        if self._errors:
            raise self._errors[min(self._errors)]
        return [self._results[index] for index in range(len(items))]

    def _check_missing(self, items: dict[str, Any]) -> None:
        """The rest of an item's work would be lost."""
        unfinished = [one for one in self.replay.unfinished if one.scope == f"{self.name}/"]
        if not unfinished or self.journal.is_rolling_back:
            return
        names = {shortened(f"{self.name}/{_encoded(key)}") for key in items}
        for record in (one for one in unfinished if one.name not in names):
            problem = (
                "is unfinished, but has left the list: read the list inside a step. To continue "
                "this task, put the item back and retry, or finish it yourself and run"
            )
            self.replay.stop_at(record, problem, "--done")

    def _mark_item(self, scope: Scope, is_open: bool) -> None:
        name = shortened(scope.prefix[:-1])
        with self.run.lock:
            record = self.journal.calls.get((pb.CALL_KIND_ITEM, name)) or pb.Call(
                kind=pb.CALL_KIND_ITEM, name=name, scope=f"{self.name}/"
            )
            is_recording = not (self.run.is_closed or self.journal.is_rolling_back)
            if is_recording and is_open != (record.status == pb.CALL_STATUS_OPEN):
                type = pb.FACT_TYPE_STARTED if is_open else pb.FACT_TYPE_COMPLETED
                fact = pb.Fact(type=type, kind=record.kind, name=name, scope=record.scope)
                apply_fact(record, fact, "")
                self.journal.calls[record.kind, name] = record
                self.journal.append(fact)

    def _take(self) -> tuple[int, Any, Scope] | None:
        for index, (key, item) in self._items:
            scope = Scope(self.run, f"{self.name}/{_encoded(key)}/", self.scope)
            scope.on_start = partial(self._mark_item, scope, is_open=True)
            self._scheduler.follow(scope)
            return index, item, scope
        return None

    async def _lane(self, taken: tuple[int, Any, Scope] | None) -> None:
        while taken is not None:
            index, item, scope = taken
            try:
                self._results[index] = await self._run_item(item, scope)
            except BaseException as error:
                self._errors[index] = error
                if isinstance(error, SoftTimeoutError) or not isinstance(error, Exception):
                    self._items = enumerate(())
                    raise
            finally:
                # In one step, so that the run never looks idle between two items.
                with self.run.lock:
                    self._scheduler.release(scope)
                    self.scope.unseen += scope.unseen
                    self.scope.child_ids |= scope.child_ids
                    self._count -= 1
                    if self._count == 0:
                        self.scope.open_calls.pop(self, None)
                    taken = self._take()
                    self.replay.on_change()

    async def _run_item(self, item: Any, scope: Scope) -> Any:
        with setting(current_scope, scope):
            self.run.check(scope)
            scope.owner = current_branch()
            begin_turn(scope)
            result = self._function(item)
            if self.mode is Mode.ASYNC and inspect.isawaitable(result):
                result = await result
            elif inspect.iscoroutine(result):
                result.close()
                raise NonRetryableError(f"the function of {self.name!r} is async; use `aeach`")
            require_read(scope)
            self._mark_item(scope, is_open=False)
            return result


def _encoded(key: str) -> str:
    return key.replace("%", "%25").replace("/", "%2F")


def _run_in_threads(lanes: list[Any]) -> None:
    def run(lane: Any) -> None:
        with suppress(BaseException):  # The lane has kept it for the caller.
            block_on(lane)

    threads = [
        threading.Thread(target=copy_context().run, args=(run, lane), daemon=True) for lane in lanes
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
