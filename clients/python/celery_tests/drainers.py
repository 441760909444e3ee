"""Handlers that write in every way. test_full_redis.py runs them in threads and in processes."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

from taskmesh import App, Step, Submission, current_task

app = App()
THREADED = ("drain.threaded", "drain.executor", "drain.threaded_step")


@app.task(name="drain.leaf")
def leaf():
    pass


@app.task(name="drain.busy")
def busy():
    other = app.submit("drain.leaf", queue="sink", child=False)
    other.send_event("go", 1)
    other.edit(data=2)
    app.submit_many(
        [Submission("drain.leaf", None, {"queue": "sink", "child": False})], atomic=True
    )
    app.store.set("sink", "key", "x" * 2_000)


@app.task(name="drain.parent")
def parent():
    try:
        app.submit("drain.leaf", queue=current_task().queue)
    except Exception:
        return "caught"
    return current_task().wait_for_children().completed


@app.workflow(name="drain.async_parent")
async def async_parent():
    await app.asubmit("drain.leaf", queue=current_task().queue)
    return (await current_task().await_for_children()).completed


@app.workflow(name="drain.step")
def step():
    current_task().step(Step("write", timeout=3_600), busy.function)


@app.task(name="drain.threaded")
def threaded():
    with ThreadPoolExecutor() as pool:
        pool.submit(busy.function).result()


@app.task(name="drain.executor")
async def executor():
    await asyncio.get_running_loop().run_in_executor(None, busy.function)


@app.workflow(name="drain.threaded_step")
def threaded_step():
    current_task().step(Step("write", max_attempts=1), threaded.function)
