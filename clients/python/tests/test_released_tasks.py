"""Tasks that released SDKs have suspended keep their paths.

To add a release, run this file with that SDK on PYTHONPATH and its commit as the argument.
"""

import asyncio
import json
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.json_format import MessageToDict, ParseDict

import taskmesh
from taskmesh import App, NonRetryableError, current_task
from taskmesh.gen.steps_pb2 import STEP_KIND_EVENT, STEP_STATUS_COMPLETED, Step
from taskmesh.testing import FakeContext

FILE = Path(__file__).with_name("released_tasks.jsonl")
app = App()


def decline() -> None:
    raise OSError(object())


async def caught() -> None:
    try:
        await current_task().astep("card", decline)
    except OSError:
        await app.asubmit("invoice")
    await current_task().await_for_children()


async def parallel() -> list[int]:
    return await asyncio.gather(*(current_task().astep(name, int, name) for name in "123"))


async def timeout_won() -> None:
    with suppress(TimeoutError):
        await asyncio.wait_for(current_task().await_for_event("late"), 3600)
        raise RuntimeError("the event won")


async def timeout_lost() -> None:
    async with asyncio.timeout(100):
        await current_task().asleep("nap", 10)
        await asyncio.to_thread(int)


async def race(step_seconds: float, sleep_seconds: float) -> bool:
    step = asyncio.create_task(current_task().astep("check", asyncio.sleep, step_seconds))
    tasks = [step, asyncio.create_task(asyncio.sleep(sleep_seconds))]
    return step in (await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED))[0]


async def shared_names() -> list[str]:
    async def branch(item: str, seconds: float) -> str:
        await current_task().astep("load", asyncio.sleep, seconds)
        draft = await current_task().astep("draft", str, item)
        await current_task().await_for_event(f"upgrade {item}")
        assert await current_task().astep("draft", str, item) == draft == item
        return item

    return await asyncio.gather(branch("a", 0.2), branch("b", 0), branch("c", 0.1))


async def retried_item() -> list[str]:
    """It is rolled back and retried with `--failed` before it is suspended."""
    ctx, sent = current_task(), []

    def load(item: str) -> str:
        assert ctx.fence < 100 and (item != "b" or ctx.fence > 1)
        return item

    await ctx.astep(taskmesh.Step("charge", undo=print), bool)
    for item in "abc":
        with suppress(AssertionError):
            await ctx.astep("load", load, item)
            sent.append(await ctx.astep("send", load, item))
    if len(sent) < 3:
        raise NonRetryableError("some have failed")
    return sent


HANDLERS = {
    one.__name__: one
    for one in (caught, parallel, timeout_won, timeout_lost, shared_names, retried_item)
}
HANDLERS |= {"sleep_won": lambda: race(0.5, 0.05), "sleep_lost": lambda: race(0, 100)}


@app.task
async def workflow(name: str) -> bool:
    path = str(await HANDLERS[name]())
    first_path = await current_task().astep("path", str, path)
    await current_task().asleep("pause", 10_000)
    await current_task().await_for_event("upgrade")
    return path == first_path


declared = app.workflow(name="declared")(workflow.function)


@pytest.mark.parametrize(
    "task",
    [json.loads(line) for line in FILE.read_text().splitlines()],
    ids=lambda task: f"{task['release']} {task['handler']}",
)
def test_a_suspended_task_keeps_its_path(task: Any) -> None:
    context = FakeContext()
    context._assigned.fence, context._mesh._now_ms = 100, 10**8
    for step in (ParseDict(one, Step()) for one in task["steps"]):
        if step.kind == STEP_KIND_EVENT:
            step.status, step.finished_at_ms = STEP_STATUS_COMPLETED, 10**8
        context._mesh.steps[step.kind, step.name] = step
    context._mesh.add(STEP_KIND_EVENT, "upgrade", "")
    assert context.run(declared if task.get("is_declared") else workflow, task["handler"])
    assert not context.notices
    assert not context._mesh._children
    assert not any(
        "failed:" in one.name and one.fence > 100 for one in context._mesh.steps.values()
    )


if __name__ == "__main__":
    for name in sys.argv[2:] or HANDLERS:
        with pytest.raises(AssertionError, match="upgrade"):
            with suppress(NonRetryableError):
                (context := FakeContext()).run(declared, name)
            context._mesh.mark("taskmesh:rerun:", 1)
            context.run(declared, name)
        steps = list(map(MessageToDict, context._mesh.steps.values()))
        with FILE.open("a") as file:
            print(
                json.dumps(
                    {"release": sys.argv[1], "handler": name, "is_declared": True, "steps": steps}
                ),
                file=file,
            )
