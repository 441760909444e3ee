"""Reads a running task's children and dependencies, in the background loop."""

from collections.abc import AsyncIterator
from typing import Any

from ..errors import RefusedError
from ..gen import task_family_pb2 as pb
from ..gen.task_pb2 import Task
from ..gen.task_service_pb2 import GetTaskRequest
from .run import Run


class Relatives:
    def __init__(self, run: Run) -> None:
        self._run = run
        #: A read at this log index sees every child submitted so far.
        self.index = run.assigned.fence

    async def get(self, id: str, linearizable: bool = False) -> Any:
        """A task that does not exist has no status."""
        request = GetTaskRequest(id=id, min_index=self.index, linearizable=linearizable)
        try:
            return (await self._run.read(lambda node: node.tasks.GetTask, request)).task
        except RefusedError as error:
            if error.code not in ("not_found", "gone"):
                raise
            return Task(id=id)

    async def page(self, descendants: bool = False, **fields: Any) -> Any:
        fields.setdefault("id", self._run.assigned.task_id)
        relation = pb.TASK_RELATION_DESCENDANTS if descendants else pb.TASK_RELATION_CHILDREN
        fields.setdefault("relation", relation)
        request = pb.ListTaskResultsRequest(min_index=self.index, **fields)
        return await self._run.read(lambda node: node.tasks.ListTaskResults, request)

    async def all(self, **fields: Any) -> AsyncIterator[pb.RelatedResult]:
        cursor = None
        while cursor != "":
            page = await self.page(cursor=cursor, **fields)
            cursor = page.next_cursor
            for task in page.results:
                yield task
