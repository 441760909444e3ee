"""The children of a plain handler, which a replay matches even if a deploy has moved them."""

from __future__ import annotations

import asyncio
import hashlib
import json
import math
from collections import Counter
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import cached_property, partial
from typing import cast

from ...errors import NonRetryableError, RefusedError
from ...gen.steps_pb2 import Suspension
from ...gen.task_service_pb2 import SubmitTaskRequest, SubmitTaskResponse
from ...listing import Listing
from ...task_info import ChildCounts, status_of
from ...transport.connection import Connection
from ...values import json_of, restore
from ..family import (
    TIMESTAMP_LENGTH,
    Children,
    Family,
    ResultTypes,
    child_id,
    data_digest,
    declared_identity,
)
from ..mode import Mode
from ..replay.branches import Branch, digest
from ..run import Run, Scope, current_branch, step_scope
from ..step_log import RESERVED_PREFIX, RETHROWN_PREFIX, Stored
from ..suspender import OpenWait
from .plain_steps import RENAMED_PREFIX, PlainSteps

#: A checkpoint is the step that records a wait for children. It lists only as many as fit in a
#: step, and the mesh deduplicates the rest.
MAX_LISTED_PER_WAIT = 50_000
MAX_LISTED_PER_TASK = 100_000
#: Follows a checkpoint's name in a marker that names the first later step with children.
NEXT_STEP_SUFFIX = ":next-step"
#: Follows a checkpoint's name in a marker that shows that a run has started that wait.
WAITING_SUFFIX = ":waiting"
#: Those markers must leave room for the rest of the record.
MAX_MARKED_WAITS = 100
#: Limits the children whose data a replay compares with a new one.
MAX_SIBLINGS = 10_000
#: Follows the name of a checkpoint that does not cover a child that was added before its wait.
REOPENED_SUFFIX = ":reopened"


@dataclass(frozen=True)
class SubmissionSite:
    """Where a child was submitted in the handler."""

    #: The number of waits for children before it.
    waits: int
    #: Whether the child is outside of steps and identified only by its input.
    is_unnamed: bool
    #: The outermost step around it, if that is sequential. See `Scope.is_sequential`.
    sequential_step: str | None
    #: The asyncio task or thread.
    caller: object
    branch: Branch
    #: None outside steps.
    scope: Scope | None
    #: What the ID of the child is derived from.
    identity: str
    #: Its `input_digest`, from before the task's declared options were applied.
    content: str

    @property
    def checkpoint(self) -> str:
        """The step that the next wait for children records."""
        return _checkpoint_after(self.waits)


@dataclass(frozen=True)
class Wait:
    """One wait for children."""

    checkpoint: str
    descendants: bool
    #: ID suffixes of the children since the last wait that a replay need not send again.
    listed: list[str]
    #: Those of the other submissions outside steps, or None if they exceed the size limit.
    others: list[str] | None
    #: A digest of the branches that created unnamed children since the last wait, if any have.
    creators: str
    #: The key of the waiting branch.
    branch: str
    #: Whether the handler had no other branch, so that all its steps had ended.
    is_alone: bool


@dataclass(frozen=True)
class WaitOutcome:
    """The outcome of a wait, as its checkpoint stores it."""

    counts: ChildCounts
    #: For descendants: the log index at which they were counted, and the number of children.
    tree: tuple[int, int] | None = None
    #: How many times the wait has finished again with different counts.
    revision: int = 0


def _checkpoint_after(waits: int) -> str:
    return f"{RESERVED_PREFIX}children:{waits + 1}"


def _revision_name(checkpoint: str, revision: int) -> str:
    return f"{checkpoint}:{revision}" if revision else checkpoint


def input_digest(task: SubmitTaskRequest) -> str:
    """Omits times, metadata and trace context, which often differ between attempts."""
    routing = [task.queue, sorted(task.requires), task.concurrency_key, task.unique_key]
    parts = [task.type, json.loads(task.data or "null"), sorted(task.after), routing]
    return hashlib.sha256(json.dumps(parts, sort_keys=True).encode()).hexdigest()[:32]


class PlainFamily(Family[SubmissionSite]):
    def __init__(self, run: Run, steps: PlainSteps, result_types: ResultTypes) -> None:
        super().__init__(run, result_types)
        self._steps, self._log = steps, steps.log
        self._waits = 0
        #: Unnamed children since the last wait: their ID suffixes and creating branches.
        self._confirmed: list[str] = []
        self._creators: set[str] = set()
        #: The ID suffixes of all submissions outside steps since the last wait.
        self._adopted: set[str] = set()
        self._listing_budget = MAX_LISTED_PER_TASK
        #: The ID suffixes that earlier runs recorded, by checkpoint.
        self._listed: dict[str, set[str]] = {}
        #: The same for the other submissions, with the key of the branch that waited.
        self._others: dict[str, tuple[set[str], str]] = {}
        #: The checkpoints before which unchanged code has no step left to run.
        self._sequential_checkpoints: set[str] = set()
        #: In a replay: the IDs of the children that this run has submitted.
        self._claimed: set[str] = set()
        #: By type, the IDs of the existing children by their data.
        self._siblings: dict[str, dict[str, list[str]]] = {}
        self._reading_siblings = asyncio.Lock()

    def adopt(self, task: SubmitTaskRequest, key: str | None) -> SubmissionSite:
        content = input_digest(task)
        with self._run.lock:
            identity, is_unnamed = self._identity(task, key, content)
        self._make_child(task, identity)
        if self._run.assigned.resumed:
            self._claimed.add(task.id)
        scope = step_scope.get()
        is_open = scope in self._run.open_steps
        if scope is None:
            self._steps.submission(task.type, task.id)
            with self._run.lock:
                self._adopted.add(task.id[TIMESTAMP_LENGTH:])
        call = scope.outermost.new_call if scope else None
        return SubmissionSite(
            self._waits,
            is_unnamed,
            scope.outermost.step if scope and scope.is_sequential and is_open else None,
            current_branch(),
            call.branch if call else self._run.branches.current(),
            scope,
            identity,
            content,
        )

    def _identity(self, task: SubmitTaskRequest, key: str | None, content: str) -> tuple[str, bool]:
        if declared := declared_identity(task, key):
            return declared, False
        scope = step_scope.get() or self._run.scope
        count = scope.occurrences[content] = scope.occurrences.get(content, 0) + 1
        prefix = "" if scope.step is None else f"step {json_of(scope.step)} "
        return f"{prefix}input {content} #{count}", not prefix and not task.unique_key

    async def wait(self, descendants: bool, mode: Mode) -> Children:
        steps = self._steps
        await steps.load(mode)
        self._run.require_outside_step("wait for children")
        with steps.call(f"wait_for_children {self._run.branches.current().key}".rstrip()) as call:
            wait = self._next_wait(descendants)
            rank = self._rank_of(wait)
            if rank is None:
                await steps.replay.admit(call, mode)
            await steps.prepare(mode)
            children = await mode.call(self._run, self._check_finished(wait))
            children = children or await steps.suspender.park(self._open_wait(wait), mode)
            await steps.replay.deliver(call, rank, mode)
            return cast(Children, children)

    def _rank_of(self, wait: Wait) -> int | None:
        stored = self._log.find(wait.checkpoint)
        for branch in self._run.branches.current().lineage():
            branch.last_wait = stored.position if stored else branch.last_wait
        return stored.position if stored else None

    def _open_wait(self, wait: Wait) -> OpenWait:
        suspension = Suspension(children=True, descendants=wait.descendants)
        return OpenWait(suspension, lambda *_: self._check_finished(wait, is_poll=True))

    def _next_wait(self, descendants: bool) -> Wait:
        with self._run.lock:
            while self._is_wait_removed(_checkpoint_after(self._waits)):
                self._unclaimed_waits.pop(self._waits, None)
                self._waits += 1
            limit = min(MAX_LISTED_PER_WAIT, self._listing_budget)
            listed = self._confirmed[:limit]
            fits = len(self._adopted.union(listed)) <= limit
            others = sorted(self._adopted.difference(listed)) if fits else None
            creators = digest(f"{len(listed)} {sorted(self._creators)}") if self._creators else ""
            branch = self._run.branches.current().key
            is_alone = self._steps.replay.is_alone
            checkpoint = self._claim_checkpoint(branch)
            wait = Wait(checkpoint, descendants, listed, others, creators, branch, is_alone)
            self._listing_budget -= len(listed) + len(others or ())
            self._confirmed, self._adopted, self._creators = [], set(), set()
        return wait

    @cached_property
    def _unclaimed_waits(self) -> dict[int, str | None]:
        """The branch of each stored checkpoint, by the number of waits before it."""
        stored = self._log.with_prefix(f"{RESERVED_PREFIX}children:")
        found = {int(n) - 1: json.loads(one.step.value) for n, one in stored if n.isdigit()}
        return {waits: found[waits].get("branch") for waits in sorted(found)}

    def _claim_checkpoint(self, branch: str) -> str:
        """Parallel branches may reach their waits in another order than before."""
        stored, unused = self._unclaimed_waits, self._waits
        while unused in stored:
            unused += 1
        waits = next((n for n, owner in stored.items() if owner in (branch, None)), unused)
        stored.pop(waits, None)
        self._waits = max(self._waits, waits + 1)
        return _checkpoint_after(waits)

    def _is_wait_removed(self, checkpoint: str) -> bool:
        """Whether a deploy has removed its wait, as a step with later children shows."""
        if (marker := self._log.find(checkpoint + NEXT_STEP_SUFFIX)) is None:
            return False
        self._read_checkpoint(checkpoint)
        return checkpoint in self._sequential_checkpoints and self._log.has_reached(
            json.loads(marker.step.value)
        )

    # The remaining methods run in the background loop.

    async def submit(
        self, connection: Connection, task: SubmitTaskRequest, site: SubmissionSite
    ) -> SubmitTaskResponse:
        """The response is empty for a child that is known to come from an earlier run."""
        # Another App has its own loop. Without the checkpoint, the mesh deduplicates the child.
        if self._run.assigned.resumed and connection is self._run.connection:
            with suppress(RefusedError):
                await self._log.load()
                self._steps.replay.read()
                self._read_checkpoint(site.checkpoint)
            while await self._follows_removed_wait(task, site):
                self._unclaimed_waits.pop(site.waits, None)
                site = replace(site, waits=site.waits + 1)
                self._read_checkpoint(site.checkpoint)
                with self._run.lock:
                    self._waits = max(self._waits, site.waits)
            if task.id[TIMESTAMP_LENGTH:] not in self._listed.get(site.checkpoint, ()):
                await self._match_unlisted(task, site)
        self._mark_step_after_wait(site)
        if self._log.needs_flush:
            await self._run.connection.background.arun(self._log.require_markers())
        response, suffix = SubmitTaskResponse(), task.id[TIMESTAMP_LENGTH:]
        if suffix not in self._listed.get(site.checkpoint, ()):
            response = await self._send(connection, task)
        if site.is_unnamed:
            self._confirmed.append(suffix)
            if response.created:
                self._creators.add(site.branch.key)
        return response

    def _read_checkpoint(self, name: str) -> None:
        if name in self._listed or (stored := self._latest_checkpoint(name)[0]) is None:
            return
        checkpoint = json.loads(stored.step.value)
        self._listed[name] = set(checkpoint.get("ids", ()))
        is_retried = self._log.last_position(RETHROWN_PREFIX) > stored.position
        if checkpoint.get("alone") and not is_retried and not self._is_reopened(stored):
            self._sequential_checkpoints.add(name)
        if checkpoint.get("others") is not None:
            self._others[name] = set(checkpoint["others"]), checkpoint.get("branch", "")

    async def _follows_removed_wait(self, task: SubmitTaskRequest, site: SubmissionSite) -> bool:
        """Whether the child belongs after the next checkpoint, whose wait a deploy has removed."""
        name = site.checkpoint
        if (
            name not in self._sequential_checkpoints
            or task.id[TIMESTAMP_LENGTH:] in self._listed[name]
        ):
            return False
        # Another thread may have submitted it after the wait began.
        is_tracked = isinstance(site.caller, asyncio.Task) or site.caller is self._run.thread
        if not ((is_tracked or site.scope) and self._is_new_before_wait(task, site)):
            return False
        if self._log.has_reached_next(self._log.position_of(name)):
            return True
        if site.scope:
            marker = self._log.find(name + NEXT_STEP_SUFFIX)
            return marker is not None and json.loads(marker.step.value) == site.sequential_step
        return bool((await self._relatives.get(task.id)).status)

    def _mark_step_after_wait(self, site: SubmissionSite) -> None:
        """A replay skips the step, so only a marker shows that its children follow the wait."""
        if site.waits and site.sequential_step is not None:
            marker = _checkpoint_after(site.waits - 1) + NEXT_STEP_SUFFIX
            self._log.mark(marker, json_of(site.sequential_step))

    async def _match_unlisted(self, task: SubmitTaskRequest, site: SubmissionSite) -> None:
        """Handles a child that a deploy may have added, or given another identity."""
        is_nested = site.scope is not None and site.scope.parent is not None
        find = self._log.unreached_after if is_nested else self._steps.unused_after
        ahead = find(site.branch.last_wait)
        has_passed = self._log.has(site.checkpoint)
        has_waited = self._waits == site.waits and self._log.has(site.checkpoint + WAITING_SUFFIX)
        if not (ahead or has_passed or has_waited):
            return
        if (await self._relatives.get(task.id)).status:
            return
        siblings = {} if task.unique_key else await self._siblings_of(task.type)
        twins = set(siblings.get(data_digest(task.data), ())) - self._claimed
        if twins and self._adopt_twin(task, site, twins, {one.step.name for one in ahead}):
            return
        is_exact = not site.scope and site.checkpoint in self._others
        if has_passed and (not is_exact or self._is_new_before_wait(task, site)):
            for waits in list(self._unclaimed_waits):
                stored, _ = self._latest_checkpoint(_checkpoint_after(waits))
                if stored and waits >= site.waits:
                    self._log.mark(stored.step.name + REOPENED_SUFFIX)

    def _adopt_twin(
        self, task: SubmitTaskRequest, site: SubmissionSite, twins: set[str], ahead: set[str]
    ) -> bool:
        """Takes the ID that the child had before its step was renamed. False for a second child.

        :param twins: the unclaimed children with the same type and data
        :param ahead: the stored steps that the replay has neither asked for nor passed
        """
        renamed, content = self._steps.renamed, site.content
        step = site.scope.step if site.scope and site.identity.startswith("step ") else None
        for name in self._log.step_names():
            is_taken = name not in ahead or self._log.has_reached(renamed.get(name, ""))
            for count in range(1, len(twins) + 1):
                suffix = f"input {content} #{count}"
                id = child_id(task.parent, task.type, f"step {json_of(name)} {suffix}")
                if id not in twins and id not in self._claimed:
                    break
                if is_taken or (step and site.scope and not self._may_be_renamed(site.scope, name)):
                    twins.discard(id)
        for name in sorted(ahead) if step else ():
            suffix = site.identity[site.identity.rindex("input ") :]
            id = child_id(task.parent, task.type, f"step {json_of(name)} {suffix}")
            if step and id in twins:
                if renamed.get(name) != step:
                    renamed[name] = step
                    self._steps.newly_renamed.add(name)
                    self._log.append_json(RENAMED_PREFIX, [name, step])
                task.id = id
                self._claimed.add(id)
                return True
        if twins:
            self._run.diverge(
                f"the handler could run a child {task.type!r} twice: an earlier run submitted "
                "the same arguments with another key or other options, or inside or outside "
                "a step. If it is a second child, submit it after the first. Otherwise, "
                "let such tasks finish on the earlier code"
            )
        return False

    def _may_be_renamed(self, scope: Scope, earlier: str) -> bool:
        """A step that had started before the other one was stored is not its new name."""
        start = "+" + digest(f"1 step {scope.outermost.step!r}")
        return self._steps.replay.record.ranks.get(start, math.inf) > self._log.position_of(earlier)

    def _is_reopened(self, checkpoint: Stored) -> bool:
        return self._log.has_marker(checkpoint.step.name + REOPENED_SUFFIX)

    async def _siblings_of(self, type: str) -> dict[str, list[str]]:
        async with self._reading_siblings:
            if type in self._siblings:
                return self._siblings[type]
            by_data: dict[str, list[str]] = {}
            cursor, count = "", 0
            while count < MAX_SIBLINGS:
                page = await self._relatives.page(cursor=cursor, limit=100)
                ids = [child.id for child in page.results if child.type == type]
                count += len(ids)
                for child in await asyncio.gather(*map(self._relatives.get, ids)):
                    if child.status:
                        by_data.setdefault(data_digest(child.data), []).append(child.id)
                if not (cursor := page.next_cursor):
                    break
            return self._siblings.setdefault(type, by_data)

    def _is_new_before_wait(self, task: SubmitTaskRequest, site: SubmissionSite) -> bool:
        if site.scope:
            return (
                site.sequential_step is not None and site.checkpoint in self._sequential_checkpoints
            )
        if site.checkpoint not in self._others:
            return False
        others, waiter = self._others[site.checkpoint]
        is_before_wait = any(branch.key == waiter for branch in site.branch.lineage())
        return is_before_wait and task.id[TIMESTAMP_LENGTH:] not in others

    async def _check_finished(self, wait: Wait, is_poll: bool = False) -> Children | None:
        """Records a checkpoint, so that a replay neither sends the same children again nor sees
        those submitted after the wait."""
        stored, earlier = self._latest_checkpoint(wait.checkpoint)
        if stored is None or earlier is None:
            outcome = await self._count(wait.descendants)
        elif self._is_reopened(stored):
            outcome = replace(await self._count(wait.descendants), revision=earlier.revision + 1)
        elif earlier.tree is None:
            outcome = replace(earlier, counts=await self._recount(earlier.counts))
        else:
            outcome = await self._recount_tree(earlier, stored)
        counts = outcome.counts
        if counts.completed + counts.dead + counts.cancelled < counts.total:
            if wait.creators and self._run.assigned.resumed and not is_poll:
                await self._require_stable_children(wait)
            marker = wait.checkpoint + WAITING_SUFFIX
            is_new = not (is_poll or earlier or self._log.has(marker))
            if is_new and self._waits <= MAX_MARKED_WAITS:
                await self._log.flush(self._log.append(marker, "true"))
            return None
        if earlier is None or outcome.revision != earlier.revision:
            extra = {"tree": outcome.tree, "ids": wait.listed, "others": wait.others}
            value = json_of(
                asdict(counts) | extra | {"branch": wait.branch, "alone": wait.is_alone}
            )
            await self._log.flush(
                self._log.append(_revision_name(wait.checkpoint, outcome.revision), value)
            )
        tree = outcome.tree
        page = partial(self._page, descendants=bool(tree), max_index=tree and tree[0])
        return Children(counts, Listing(self._run, page, limit=counts.total))

    def _latest_checkpoint(self, name: str) -> tuple[Stored, WaitOutcome] | tuple[None, None]:
        revision = 0
        while self._log.has(_revision_name(name, revision + 1)):
            revision += 1
        if (stored := self._log.find(_revision_name(name, revision))) is None:
            return None, None
        value = json.loads(stored.step.value)
        return stored, WaitOutcome(restore(value, ChildCounts, name), value.get("tree"), revision)

    async def _count(self, descendants: bool) -> WaitOutcome:
        page = children = await self._relatives.page(limit=1)
        if descendants:
            page = await self._relatives.page(descendants, limit=1)
        if page.HasField("incomplete"):
            raise NonRetryableError(f"wait_for_children: {page.incomplete}")
        tree = (page.index, children.children.total) if descendants else None
        return WaitOutcome(ChildCounts.of(page.children), tree)

    async def _recount_tree(self, earlier: WaitOutcome, stored: Stored) -> WaitOutcome:
        """New counts could change the handler's path, so they apply only if no call followed."""
        is_complete = earlier.counts.completed == earlier.counts.total
        if is_complete or self._log.has_calls_after(stored.position):
            return earlier
        current = await self._count(descendants=True)
        has_same_children = earlier.tree and current.tree and current.tree[1] == earlier.tree[1]
        if current.counts == earlier.counts or not has_same_children:
            return earlier
        return replace(current, revision=earlier.revision + 1)

    async def _require_stable_children(self, wait: Wait) -> None:
        """A handler that submits a new child on every replay would never get past the wait."""
        task = self._run.assigned
        marker = f"{wait.checkpoint}:attempt:{task.attempt}:{wait.creators}:{digest(task.data)}"
        if self._log.find(marker):
            raise NonRetryableError(
                "each replay submits different children before wait_for_children; "
                "compute their arguments in a step, or set the key option"
            )
        await self._log.flush(self._log.append(marker, "true"))

    async def _recount(self, stored: ChildCounts) -> ChildCounts:
        """Dead and cancelled children may have been retried since the checkpoint."""
        if stored.completed == stored.total:
            return stored
        page = await self._relatives.page(limit=1)
        if page.children.total == stored.total:
            return ChildCounts.of(page.children)
        seen: Counter[str] = Counter()
        async for child in self._relatives.all():
            seen[status_of(child.status)] += 1
            if seen.total() == stored.total:
                break
        if seen["unspecified"]:
            return stored
        return ChildCounts(seen.total(), seen["completed"], seen["dead"], seen["cancelled"])
