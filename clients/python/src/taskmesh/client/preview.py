"""Binds a bulk action to the tasks that its caller has seen."""

from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Literal

from ..errors import converting
from ..gen.task_selection_pb2 import ChangeTasksRequest, PreviewTasksRequest, TaskFilter
from ..transport.connection import Connection
from .search import MAX_IDS, strict_filter_of

BulkAction = Literal["cancel", "retry", "delete"]
RELATIVES = ("dependent", "descendant", "restored")


@dataclass(frozen=True)
class BulkPreview:
    """What a bulk action would do. Pass it to `App.apply_preview` to change only these tasks."""

    action: BulkAction
    filters: Mapping[str, Any]
    descendants: bool = False
    dependents: bool = False
    #: The tasks to change, in order.
    ids: Sequence[str] = ()
    #: Why other selected tasks are left unchanged, by task ID.
    skipped: Mapping[str, str] = field(default_factory=dict)
    #: What else happens to the tasks and their relatives, by task ID.
    effects: Mapping[str, str] = field(default_factory=dict)
    #: Tasks that finish after this log time are skipped.
    as_of_ms: int | None = None


@dataclass(frozen=True)
class BulkResult:
    """What a previewed action did."""

    #: The tasks that were changed, without their relatives.
    ids: Sequence[str]
    #: Why the preview's other tasks were not, by task ID.
    skipped: Mapping[str, str]


async def preview_tasks(connection: Connection, blank: BulkPreview) -> BulkPreview:
    task_filter = strict_filter_of(blank.filters)
    if task_filter is None:
        return blank
    return await _read(connection, blank, list(task_filter.ids) or None)


async def apply_preview(connection: Connection, preview: BulkPreview) -> BulkResult:
    """Repeats while it makes progress, because a deletion can release a task that was skipped."""
    changed: dict[str, None] = {}
    skipped: dict[str, str] = {}
    rest, before = preview, -1
    while len(changed) > before:
        before = len(changed)
        async for page in _pages(connection, preview, rest.ids, changes=True):
            changed.update(dict.fromkeys(page.ids))
        rest = await _read(connection, preview, [id for id in rest.ids if id not in changed])
        skipped.update(rest.skipped)
    for id in rest.ids:
        skipped[id] = "needed" if rest.effects.get(id) == "held" else "ineligible"
    return BulkResult(list(changed), skipped)


async def _read(
    connection: Connection, base: BulkPreview, selected: Sequence[str] | None
) -> BulkPreview:
    ids: dict[str, None] = {}
    skipped = dict.fromkeys(selected or (), "ineligible")
    own: dict[str, str] = {}
    relatives: dict[str, str] = {}
    as_of_ms = base.as_of_ms
    async for page in _pages(connection, base, selected, changes=False):
        ids.update(dict.fromkeys(page.ids))
        skipped.update(page.skipped)
        for id, effect in page.effects.items():
            (relatives if effect in RELATIVES else own)[id] = effect
        as_of_ms = page.as_of_ms
    for id in ids:
        skipped.pop(id, None)
        relatives.pop(id, None)
    return replace(base, ids=list(ids), skipped=skipped, effects=relatives | own, as_of_ms=as_of_ms)


async def _pages(
    connection: Connection, base: BulkPreview, selected: Sequence[str] | None, changes: bool
) -> AsyncIterator[Any]:
    """The time limit applies to each page."""
    with converting("action", base.action, '"cancel", "retry" or "delete"'):
        request = (ChangeTasksRequest if changes else PreviewTasksRequest)(
            action=f"TASK_ACTION_{base.action.upper()}",
            descendants=base.descendants,
            dependents=base.dependents,
            as_of_ms=base.as_of_ms,
        )
    request.filter.CopyFrom(strict_filter_of(base.filters) or TaskFilter())

    async def send() -> Any:
        # A change adds its operation to the request, and each page needs its own.
        copy = type(request).FromString(request.SerializeToString())
        if changes:
            return await connection.change(lambda node: node.tasks.ChangeTasks, copy)
        return await connection.read(lambda node: node.tasks.PreviewTasks, copy)

    for start in range(0, 1 if selected is None else len(selected), MAX_IDS):
        request.filter.ids[:] = (selected or ())[start : start + MAX_IDS]
        while True:
            page = await connection.timed(send())
            yield page
            request.cursor = page.next_cursor
            if not page.next_cursor:
                break
