"""Under gevent and eventlet, the connection has a native thread."""

import json

import pytest
import store
from conftest import WAIT_SECONDS, eventually

from taskmesh import App

URL = "taskmesh://"


@pytest.mark.parametrize("pool", ["gevent", "eventlet"])
def test_tasks_can_query_django_wait_for_results_and_block_the_hub(shell, pool):
    options = {"global_keyprefix": f"{pool}-"}
    app = store.create(URL, URL, **options)
    variables = {"BROKER": URL, "BACKEND": URL, "OPTIONS": json.dumps(options)}
    worker = shell.worker(f"-P {pool} -c 50 -I green_app", **variables)

    results = [app.send_task("await_query", [number]) for number in range(20)]
    assert [result.get(WAIT_SECONDS) for result in results] == list(range(20))

    # The connection reserves a task although no greenlet can run.
    blocked = app.send_task("block")
    eventually((shell.folder / "blocked").exists)
    reserved = app.send_task("query", [1])
    mesh = App()
    eventually(lambda: mesh.find(text=reserved.id).status == "running")
    (shell.folder / "released").touch()
    assert [blocked.get(WAIT_SECONDS), reserved.get(WAIT_SECONDS)] == [None, 1]
    worker.terminate()
    assert worker.wait(WAIT_SECONDS) == 0


EXIT_PROGRAM = """
import atexit
atexit.register(lambda: print(app.store.get("green", "missing")))
from taskmesh import App
app = App()
app.store.get("green", "missing")
"""


@pytest.mark.parametrize("module", ["gevent.monkey", "eventlet"])
def test_the_last_exit_handler_can_use_the_connection(shell, module):
    patch = "patch_all" if module == "gevent.monkey" else "monkey_patch"
    program = f"import {module}; {module}.{patch}(){EXIT_PROGRAM}"
    assert shell.run('python -W ignore -c "$PROGRAM"', PROGRAM=program).endswith("None\n")
