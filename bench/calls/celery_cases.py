"""Serves the public calls of Celery that reach its broker or its result backend."""

from celery import chain, chord, group
from celery_fixture import FEW, WORKER, app, few_tasks, report, retry_once, succeed
from celery_fixture import Fixture as F
from serve import Cases, Given, new_name, serve

HOUR_SECONDS = 3600
#: With a destination, a command returns at the first reply instead of after its timeout.
REPLY = {"destination": [WORKER], "reply": True}
inspect = app.control.inspect([WORKER])


def count(f: F) -> None:
    with app.connection_or_acquire() as connection:
        connection.default_channel.queue_declare(f.queue, passive=True)


def purge(queue: str, _: F) -> None:
    with app.connection_or_acquire() as connection:
        connection.default_channel.queue_purge(queue)


def use_new_connection(f: F) -> None:
    with app.connection_for_write() as connection:
        f.publish(connection=connection)


def add_and_cancel_consumer(_: F) -> None:
    app.control.add_consumer(queue := new_name(), **REPLY)
    app.control.cancel_consumer(queue, **REPLY)


def send_event(_: F) -> None:
    with app.events.default_dispatcher() as dispatcher:
        dispatcher.send("custom-event")


SIZED: Cases[F] = {
    "apply_async": F.publish,
    "apply_async, ignore_result": lambda f: f.publish(ignore_result=True),
    "apply_async, countdown": lambda f: f.publish(countdown=HOUR_SECONDS),
    "apply_async, expires": lambda f: f.publish(expires=HOUR_SECONDS),
    "apply_async, priority": lambda f: f.publish(priority=3),
    "apply_async, direct exchange": lambda f: f.route(f.direct),
    "apply_async, topic exchange": lambda f: f.route(f.topic),
    "apply_async, new connection": use_new_connection,
    "send_task": lambda f: app.send_task("succeed", queue=f.queue),
    "group.apply_async, 20 tasks": lambda f: group(
        [succeed.s().set(queue=f.queue) for _ in range(FEW)]
    ).apply_async(),
    "queue_declare, passive": count,
    "AsyncResult.revoke": Given(F.publish, lambda result, _: result.revoke()),
    "control.revoke, with a reply": Given(
        F.publish, lambda one, _: app.control.revoke(one.id, **REPLY)
    ),
    "inspect.scheduled": lambda _: inspect.scheduled(),
    "inspect.query_task": lambda f: inspect.query_task(f.result_id),
    "queue_purge": Given(F.full_queue, purge),
}

UNSIZED: Cases[F] = {
    "one submission": lambda _: succeed.apply_async(queue="other"),
    "delay and get": F.finished,
    "Task.retry, with delay and get": lambda _: retry_once.delay().get(),
    "Task.update_state, with delay and get": lambda _: report.delay().get(),
    "chain of 3, with get": lambda _: chain(succeed.s(), succeed.s(), succeed.s())().get(),
    "group of 20, with get": lambda _: few_tasks()().get(),
    "chord of 20, with get": lambda _: chord(few_tasks())(succeed.s()).get(),
    "AsyncResult.get, finished": lambda f: app.AsyncResult(f.result_id).get(),
    "AsyncResult.state": lambda f: app.AsyncResult(f.result_id).state,
    "AsyncResult.state, unknown": lambda _: app.AsyncResult(new_name()).state,
    "AsyncResult.forget": Given(F.finished, lambda result, _: result.forget()),
    "GroupResult.save": Given(F.saved_group, lambda result, _: result.save()),
    "GroupResult.restore": lambda f: app.GroupResult.restore(f.group_id),
    "GroupResult.get, with restore": lambda f: app.GroupResult.restore(f.group_id).get(),
    "GroupResult.ready, with restore": lambda f: app.GroupResult.restore(f.group_id).ready(),
    "GroupResult.forget": Given(F.saved_group, lambda result, _: result.forget()),
    "GroupResult.delete": Given(F.saved_group, lambda result, _: result.delete()),
    "control.ping": lambda _: app.control.ping([WORKER]),
    "control.rate_limit": lambda _: app.control.rate_limit("succeed", 0, **REPLY),
    "control.add_consumer and cancel_consumer": add_and_cancel_consumer,
    "inspect.active": lambda _: inspect.active(),
    "inspect.reserved": lambda _: inspect.reserved(),
    "inspect.stats": lambda _: inspect.stats(),
    "EventDispatcher.send": send_event,
}

serve(SIZED, UNSIZED, F)
