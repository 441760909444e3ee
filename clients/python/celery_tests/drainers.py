"""Handlers that write in every way. test_full_redis.py runs them in threads and in processes."""

from taskmesh import App, Step, Submission, current_task

app = App()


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
