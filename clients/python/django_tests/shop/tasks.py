import multiprocessing
import os
import time
from collections.abc import Sequence
from pathlib import Path

from asgiref.sync import sync_to_async
from django.core.cache import caches
from django.db import connections, transaction

from shop.models import Order
from taskmesh import Backoff, BatchItem, current_task
from taskmesh.django import SoftTimeLimitExceeded, app, shared_task, task

started = []


@app.on_process_start
def query_at_start() -> None:
    started.append((os.getpid(), Order.objects.count()))


@app.batch(size=2, wait=60)
def count_notes(items: Sequence[BatchItem[str]]) -> list[int]:
    return [Order.objects.filter(note=item.data).count() for item in items]


@task
def cleanup() -> str:
    return "shop"


@task
def has_started() -> bool:
    return [pid for pid, _ in started] == [os.getpid()]


@task(max_attempts=1)
def session(alias: str = "default") -> int:
    with connections[alias].cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        return cursor.fetchone()[0]


@task(max_attempts=1)
async def async_session(alias: str = "default") -> int:
    return await sync_to_async(session.function)(alias)


@task(max_attempts=1)
def sessions_around_fork(alias: str) -> list[int]:
    before = session(alias)
    with multiprocessing.get_context("fork").Pool(1) as pool:
        child = pool.apply(_session, [alias])
    return [before, child, session(alias)]


def _session(alias: str) -> int:
    return session(alias)


@task
def note_of(id: int) -> str:
    return Order.objects.get(id=id).note


@task
def count_cache_uses() -> int:
    client = caches["default"]
    client.uses = getattr(client, "uses", 0) + 1
    return client.uses


@task(max_attempts=1)
def fail_for(user: str) -> None:
    import sentry_sdk

    sentry_sdk.set_user({"id": user})
    raise KeyError(user)


@task
async def count_orders() -> int:
    return await Order.objects.acount()


@task(backoff=Backoff(0.001))
def submit_in_transaction() -> list[str]:
    with transaction.atomic():
        cleanup.submit()
        with transaction.atomic():
            note_of.submit(0)
            transaction.set_rollback(True)
    if current_task().attempt == 1:
        raise ConnectionError
    return [child.result for child in current_task().wait_for_children().results()]


@shared_task
def echo(*args, **kwargs):
    return repr((args, kwargs))


@shared_task
def identity(value):
    return value


@shared_task(bind=True)
def fail(self):
    raise KeyError("once")


@shared_task(bind=True, max_retries=1)
def retry_until(self, retries, **options):
    if self.request.retries < retries:
        raise self.retry(countdown=0, **options)
    return [self.request.id, self.request.retries]


@shared_task(
    autoretry_for=(OSError,),
    dont_autoretry_for=(PermissionError,),
    max_retries=2,
    default_retry_delay=0,
)
def autoretry(errno):
    raise OSError(errno, "failed")


@shared_task(soft_time_limit=600)
def spin():
    try:
        while True:
            time.sleep(0.01)
    except SoftTimeLimitExceeded:
        return "cleaned up"


@shared_task(bind=True)
def hang_once(self, marker):
    if not Path(marker).exists():
        Path(marker).touch()
        self.update_state(state="WORKING", meta={"done": 1})
        time.sleep(600)
    return self.request.retries
