"""What a workflow's threads submit are its children. Background threads stay independent."""

import asyncio
import queue
import threading
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.pool import ThreadPool
from typing import Any
from unittest.mock import Mock

import pytest

from taskmesh import App, Backoff, ReplayDivergedError, Submission, current_task
from taskmesh.testing import FakeContext

SHARED = ThreadPoolExecutor(2)


def in_shared_pool(function: Any) -> None:
    list(SHARED.map(function, range(3)))


def in_nested_pools(function: Any) -> None:
    with ThreadPool(1) as pool:
        pool.map(in_shared_pool, [function])


def in_executor(function: Any) -> None:
    async def gather() -> None:
        loop = asyncio.get_running_loop()
        await asyncio.gather(*(loop.run_in_executor(None, function, one) for one in range(3)))

    asyncio.run(gather())


def in_threads(function: Any) -> None:
    threads = [threading.Thread(target=function, args=[one]) for one in range(3)]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]


def spawn(function: Any) -> threading.Thread:
    (thread := threading.Thread(target=function)).start()
    return thread


@pytest.mark.parametrize("fan_out", [in_shared_pool, in_nested_pools, in_executor, in_threads])
@pytest.mark.parametrize("is_in_step", [False, True])
def test_a_thread_submits_children(fan_out: Any, is_in_step: bool) -> None:
    app, load = App(), Mock(return_value=1)

    def submit(item: int) -> None:
        current_task().step(f"load-{item}", lambda: load())
        app.submit("resize", item)

    @app.workflow
    def album() -> int:
        ctx = current_task()
        ctx.step("submit", fan_out, submit) if is_in_step else fan_out(submit)
        ctx.sleep("replay", 60)
        return ctx.wait_for_children().total

    context = FakeContext()
    assert (context.run(album), len(context.submitted), load.call_count) == (3, 3, 3)


@pytest.mark.parametrize("start", [spawn, lambda function: SHARED.submit(function)])
def test_a_background_thread_stays_independent(start: Any) -> None:
    app, requests, responses = App(), queue.Queue(), queue.Queue()

    def serve() -> None:
        while requests.get():
            responses.put(app.submit("audit"))

    @app.workflow
    def album() -> int:
        start(serve)
        requests.put(True)
        responses.get()
        return current_task().wait_for_children().total

    try:
        assert FakeContext().run(album) == 0
    finally:
        requests.put(False)


def test_a_job_that_outlives_its_step_stays_independent() -> None:
    app, committed, jobs = App(), threading.Event(), []

    def audit() -> None:
        jobs.append(SHARED.submit(lambda: committed.wait() and app.submit("audit")))

    @app.workflow
    def album() -> int:
        current_task().step("audit", audit)
        committed.set()
        jobs[0].result()
        return current_task().wait_for_children().total

    assert FakeContext().run(album) == 0


def test_a_wait_that_would_miss_the_tasks_of_a_thread_stops() -> None:
    app = App()

    @app.workflow
    def album() -> None:
        spawn(lambda: app.submit("resize")).join()
        current_task().wait_for_children()

    with pytest.raises(ReplayDivergedError, match="'resize' as an independent task"):
        FakeContext().run(album)


def test_a_job_can_submit_an_atomic_batch_or_changing_data(taskmesh_mesh: Any) -> None:
    app, tries = App(), []
    app.task(name="audit")(lambda number=0: None)

    def submit() -> None:
        tries.append(SHARED.submit(app.submit, "audit", {"number": len(tries)}).result())
        SHARED.submit(app.submit_many, [Submission("audit")], atomic=True).result()
        assert len(tries) == 2

    @app.workflow(step_backoff=Backoff(0.001))
    def album() -> None:
        current_task().step("submit", submit)

    with taskmesh_mesh.run(app):
        album.submit().result(60)


def test_a_new_job_can_overtake_the_recorded_ones() -> None:
    def letters() -> list[str]:
        ctx = current_task()
        with ThreadPoolExecutor(1) as pool:
            items = "ab" if ctx.fence == 1 else "cab"
            drafts = list(pool.map(lambda item: ctx.step("draft", str, item), items))
        ctx.sleep("replay", 60)
        return drafts

    assert FakeContext().run(App().workflow(letters)) == list("cab")
