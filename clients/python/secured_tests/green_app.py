"""Tasks for a worker with a green pool."""

import asyncio
import os
from ctypes import CDLL

import django
from django.conf import settings
from store import app

from taskmesh import App

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
)
django.setup()
mesh = App()


async def keep_waking():
    """The connection's thread must be due to wake while the interpreter finalizes."""
    while True:  # noqa: ASYNC110
        await asyncio.sleep(0.005)


@app.task(name="query")
def query(number):
    mesh.store.get("green", "key")
    with django.db.connection.cursor() as cursor:
        return cursor.execute("SELECT %s", [number]).fetchone()[0]


@app.task(name="await_query")
def await_query(number):
    return query.delay(number).get(disable_sync_subtasks=False)


@app.task(name="block")
def block():
    """Like a native database driver, it never yields to the hub."""
    mesh.connection.background.start(keep_waking())
    open("blocked", "w").close()
    while not os.path.exists("released"):
        CDLL(None).usleep(20_000)
