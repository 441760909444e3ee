"""Serves the public calls of the Python SDK, on the mesh at TASKMESH_NODES.

An asyncio variant shares its code with the blocking call, so only that of `submit` is timed.
"""

import asyncio
from functools import partial

from python_fixture import DATA, FEW, HANDLER_CALLS, HOUR_SECONDS, UNSERVED, YEARLY, app, succeed
from python_fixture import Fixture as F
from serve import Cases, Given, new_name, serve

from taskmesh import App, BulkPreview, ScheduleSpec, Store
from taskmesh.gen.transaction_pb2 import Transaction

loop = asyncio.Runner()


def new_preview(f: F) -> BulkPreview:
    return app.preview_many("cancel", **f.few_pending())


def new_queue(_: F) -> str:
    return app.queues.limit(new_name(), concurrency=10).name


def new_limit(_: F) -> str:
    return app.limits.set(new_name(), concurrency=10).name


def new_schedule(_: F) -> str:
    return app.schedules.put(new_name(), YEARLY, "succeed").name


def use_new_app(_: F) -> None:
    other = App()
    other.submit("succeed", DATA, queue="other")
    other.close()


def transact(f: F) -> None:
    changes = [Store.set_change("key", "1"), Store.submit_change("succeed", DATA, **UNSERVED)]
    app.store.transact(Transaction(queue=f.queue, changes=changes))


SIZED: Cases[F] = {
    "app.submit": F.pending,
    "app.submit, delayed": lambda f: f.pending(delay=HOUR_SECONDS),
    "app.submit, new unique_key": lambda f: f.pending(unique_key=new_name()),
    "app.submit, duplicate unique_key": lambda f: f.pending(unique_key="known"),
    "app.asubmit": lambda f: loop.run(app.asubmit("succeed", DATA, queue=f.queue, **UNSERVED)),
    "task.submit": lambda f: succeed.with_options(queue=f.queue, **UNSERVED).submit(**DATA),
    "app.submit_many, 20 tasks": lambda f: f.submit_all(FEW, "succeed", **UNSERVED),
    "app.list, first page": lambda f: next(iter(app.list(queue=f.queue))),
    "app.find": lambda f: app.find(unique_key="known", queue=f.queue),
    "app.watch": lambda f: app.watch(queue=f.queue).ready(),
    "app.cancel_many, 20 tasks": Given(F.few_pending, lambda few, _: app.cancel_many(**few)),
    "app.retry_many, 20 tasks": Given(F.few_cancelled, lambda few, _: app.retry_many(**few)),
    "app.delete_many, 20 tasks": Given(F.few_cancelled, lambda few, _: app.delete_many(**few)),
    "app.preview_many, 20 tasks": Given(
        F.few_pending, lambda few, _: app.preview_many("cancel", **few)
    ),
    "app.apply_preview, 20 tasks": Given(new_preview, lambda one, _: app.apply_preview(one)),
    "handle.info": lambda f: f.task.info(),
    "handle.wait, with its submission": lambda f: f.finished("succeed"),
    "handle.result, finished": lambda f: f.workflow.result(),
    "handle.cancel": Given(F.pending, lambda task, _: task.cancel()),
    "handle.retry": Given(F.cancelled, lambda task, _: task.retry()),
    "handle.resolve": Given(F.stopped, lambda task, _: task.resolve(done=True, value=1)),
    "handle.edit": Given(F.pending, lambda task, _: task.edit(data={})),
    "handle.delete": Given(F.cancelled, lambda task, _: task.delete()),
    "handle.send_event": Given(F.pending, lambda task, _: task.send_event("event")),
    "handle.stream": lambda f: list(f.workflow.stream()),
    "handle.steps": lambda f: list(f.workflow.steps()),
    "handle.step_failures": lambda f: list(f.workflow.step_failures()),
    "queues.list": lambda _: list(app.queues.list()),
    "queues.get": lambda f: app.queues.get(f.queue),
    "queues.limit": lambda f: app.queues.limit(f.queue, concurrency=1_000),
    "queues.pause and resume": lambda f: (app.queues.pause(f.queue), app.queues.resume(f.queue)),
    "keys.list": lambda _: list(app.keys.list()),
    "keys.get": lambda _: app.keys.get("known"),
    "keys.limit": lambda _: app.keys.limit("known", concurrency=10),
    "keys.pause": lambda _: app.keys.pause("known"),
    "keys.resume": lambda _: app.keys.resume("known"),
    "keys.remove, 20 tasks": Given(
        F.few_pending, lambda few, _: app.keys.remove(few["concurrency_key"])
    ),
    "store.transact": transact,
}

UNSIZED: Cases[F] = {
    "one submission": lambda _: app.submit("succeed", DATA, queue="other"),
    "new App, submit and close": use_new_app,
    "queues.remove": Given(new_queue, lambda name, _: app.queues.remove(name)),
    "limits.list": lambda _: list(app.limits.list()),
    "limits.get": lambda _: app.limits.get("known"),
    "limits.set": lambda _: app.limits.set("known", concurrency=10),
    "limits.block": lambda _: app.limits.block("known", 0.001),
    "limits.unblock": lambda _: app.limits.unblock("known"),
    "limits.delete": Given(new_limit, lambda name, _: app.limits.delete(name)),
    "schedules.list": lambda _: list(app.schedules.list()),
    "schedules.get": lambda _: app.schedules.get("known"),
    "schedules.put": new_schedule,
    "schedules.sync": lambda _: app.schedules.sync(
        "owner", {new_name(): ScheduleSpec(YEARLY, "succeed")}
    ),
    "schedules.run": lambda _: app.schedules.run("known"),
    "schedules.pause": lambda _: app.schedules.pause("known"),
    "schedules.resume": lambda _: app.schedules.resume("known"),
    "schedules.delete": Given(new_schedule, lambda name, _: app.schedules.delete(name)),
    "store.get": lambda f: app.store.get(f.queue, "known"),
    "store.get_many": lambda f: app.store.get_many(f.queue, ["known"] * FEW),
    "store.scan": lambda f: app.store.scan(f.queue, "known"),
    "store.set": lambda f: app.store.set(f.queue, "key", "1"),
    "store.set_if_unset": lambda f: app.store.set_if_unset(f.queue, {new_name(): "1"}),
    "store.publish": lambda f: app.store.publish(f.queue, "notice"),
    "store.subscribe": lambda f: app.store.subscribe(f.queue, id, id).close(),
    **{
        f"current_task.{name}, with its task": partial(F.finished, type="call", data={"name": name})
        for name in HANDLER_CALLS
    },
}

serve(SIZED, UNSIZED, F)
