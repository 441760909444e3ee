"""How submissions with concurrency keys share calls."""

import asyncio
from collections.abc import Sequence
from typing import Any
from unittest.mock import AsyncMock

from taskmesh import UnavailableError
from taskmesh.gen.task_service_pb2 import SubmitTaskRequest, SubmitTaskResult
from taskmesh.submissions import BYTES_OF_A_CALL, ITEMS_OF_A_CALL, Submissions


class SlowFirstCall(Submissions):
    """Later calls overtake the first one if they are in flight together."""

    def __init__(self, is_upgraded: bool) -> None:
        super().__init__(AsyncMock(is_upgraded=AsyncMock(return_value=is_upgraded)))
        self.arrived: list[int] = []
        self.sizes: list[int] = []

    async def _send(
        self, tasks: list[SubmitTaskRequest], retry_for: float
    ) -> Sequence[SubmitTaskResult]:
        if tasks[0].data == "0":
            await asyncio.sleep(0)
        self.sizes.append(sum(task.ByteSize() for task in tasks))
        self.arrived += [int(task.data) for task in tasks]
        return [SubmitTaskResult() for _ in tasks]

    async def submit_keys(self, keys: Sequence[str | None]) -> list[Any]:
        tasks = [SubmitTaskRequest(data=str(n), concurrency_key=key) for n, key in enumerate(keys)]
        return await asyncio.gather(*(self.submit(t, 1) for t in tasks), return_exceptions=True)


def test_the_tasks_of_a_key_arrive_in_order() -> None:
    submissions, count = SlowFirstCall(is_upgraded=True), 3 * ITEMS_OF_A_CALL

    asyncio.run(submissions.submit_keys(["a"] * count))

    assert submissions.arrived == list(range(count))


def test_an_older_mesh_receives_only_tasks_without_a_key() -> None:
    submissions = SlowFirstCall(is_upgraded=False)

    error, _ = asyncio.run(submissions.submit_keys(["a", None]))

    assert isinstance(error, UnavailableError)
    assert (error.code, error.field) == ("not_upgraded", "concurrency_key")
    assert submissions.arrived == [1]


def test_dependencies_count_towards_the_size_of_a_call() -> None:
    submissions = SlowFirstCall(is_upgraded=True)
    tasks = [SubmitTaskRequest(data="1", after=["0" * 26] * 10_000) for _ in range(20)]

    async def submit_all() -> None:
        await asyncio.gather(*(submissions.submit(task, 1) for task in tasks))

    asyncio.run(submit_all())

    assert max(submissions.sizes) <= BYTES_OF_A_CALL
