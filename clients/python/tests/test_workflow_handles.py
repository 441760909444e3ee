"""A workflow that waits for the handle of its child holds no slot."""

import asyncio
from typing import Any

import pytest

from taskmesh import App, Backoff, TaskFailedError, current_task
from taskmesh.testing import TemporaryMesh


def test_a_parent_leaves_its_slot_to_its_child(taskmesh_mesh: TemporaryMesh) -> None:
    app = App()

    @app.task(max_attempts=1)
    def invert(number: int) -> float:
        return 1 / number

    @app.workflow
    def blocking() -> Any:
        with pytest.raises(TaskFailedError):
            invert.submit(0).result()
        return [invert.submit(1).result(60), app.handle(invert.submit(2).id).wait().result]

    @app.workflow
    async def parallel() -> Any:
        async def branch(number: int) -> float:
            result = await (await invert.asubmit(number)).aresult()
            return await current_task().astep("store", float, result)

        return await asyncio.gather(branch(1), branch(2))

    with taskmesh_mesh.run(app, concurrency=1):
        for handle in (blocking.submit(), parallel.submit()):
            assert handle.result(30) == [1, 0.5]


@pytest.mark.parametrize("is_caught", [False, True])
def test_a_timeout_is_replayed_unless_it_failed_the_attempt(
    taskmesh_mesh: TemporaryMesh, is_caught: bool
) -> None:
    app = App()

    @app.workflow
    def approval() -> Any:
        return current_task().wait_for_event("decision")

    @app.workflow(backoff=Backoff(0.001))
    def order() -> Any:
        ctx, child = current_task(), approval.submit()
        try:
            return child.result(0.01 if ctx.attempt == 1 else 60)
        except TimeoutError:
            ctx.step("remind", child.send_event, "decision", "yes")
            if not is_caught:
                raise
        return f"late {child.result()}"

    with taskmesh_mesh.run(app, concurrency=1):
        assert order.submit().result(30) == ("late yes" if is_caught else "yes")
