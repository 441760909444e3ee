"""What a workflow's threads submit is independent, unless they have its context."""

import asyncio
import queue
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from multiprocessing.pool import ThreadPool
from typing import Any

import pytest

from taskmesh import App, current_task
from taskmesh.testing import FakeContext

SHARED = ThreadPoolExecutor(2)


def in_shared_pool(function: Any) -> None:
    list(SHARED.map(function, range(3)))


def in_thread_pool(function: Any) -> None:
    with ThreadPool(1) as pool:
        pool.map(function, range(3))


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


@pytest.mark.parametrize("fan_out", [in_shared_pool, in_thread_pool, in_executor, in_threads])
def test_only_a_thread_with_the_context_submits_children(fan_out: Any) -> None:
    app = App()

    @app.workflow
    def album() -> int:
        context = copy_context()
        fan_out(lambda item: app.submit("audit", item, child=False))
        assert current_task().wait_for_children().total == 0
        fan_out(lambda item: app.submit("audit", item))
        fan_out(lambda item: context.copy().run(app.submit, "resize", item))
        return current_task().wait_for_children().total

    assert FakeContext().run(album) == 3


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


def test_a_new_job_can_overtake_the_recorded_ones() -> None:
    def letters() -> list[str]:
        ctx = current_task()
        with ThreadPoolExecutor(1) as pool:
            items = "ab" if ctx.fence == 1 else "cab"
            drafts = list(pool.map(lambda item: ctx.step("draft", str, item), items))
        ctx.sleep("replay", 60)
        return drafts

    assert FakeContext().run(App().workflow(letters)) == list("cab")


def test_an_observed_thread_keeps_its_arguments_and_its_method() -> None:
    def album() -> list[int]:
        items: list[int] = []
        (thread := threading.Thread(target=items.append, args=iter([1]))).start()
        thread.join()
        assert thread.run.__self__ is thread
        return items

    assert FakeContext().run(App().workflow(album)) == [1]
