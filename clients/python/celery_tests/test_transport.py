"""Runs shop.py with Celery's own workers. test/e2e/languages/celery.test.ts starts the mesh."""

import asyncio
import gc
import hashlib
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
import uuid
import zlib
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from queue import SimpleQueue
from unittest.mock import Mock

import freezegun
import kombu
import pytest
import redis
import shop
from celery import Celery, chord, group
from celery.exceptions import ChordError, TaskRevokedError
from grpclib.const import Status
from kombu.common import Broadcast
from kombu.exceptions import OperationalError

from taskmesh import App, JobInfo, RefusedError, Store, UnavailableError
from taskmesh.celery import backlog, exchanges
from taskmesh.celery.large_messages import upload
from taskmesh.celery.unprefixed import convert
from taskmesh.celery.worker_state import celery_worker
from taskmesh.gen.steps_pb2 import ListTaskStepsRequest
from taskmesh.gen.transaction_pb2 import Transaction
from taskmesh.transport.channel import RpcError
from taskmesh.transport.mesh import Mesh
from taskmesh.worker.consumer import Consumer

WAIT_SECONDS = 90
TOKEN = os.environ["TASKMESH_TOKEN"]
mesh = App()


def url_with(token, query=""):
    return ";".join(f"taskmesh://:{token}@{node}{query}" for node in mesh.nodes)


def eventually(probe):
    started = time.monotonic()
    while True:
        with suppress(UnavailableError, OSError):
            if value := probe():
                return value
        waited = time.monotonic() - started
        assert waited < WAIT_SECONDS
        # Frequent calls would take more CPU time than the worker that they wait for.
        time.sleep(min(0.5, 0.05 + waited / 4))


def http(method, path, body=None):
    headers = {"content-type": "application/json", "authorization": f"Bearer {TOKEN}"}
    data = body and json.dumps(body).encode()
    request = urllib.request.Request(
        os.environ["TASKMESH_URL"] + path, data, headers, method=method
    )
    with urllib.request.urlopen(request, timeout=30) as response:
        return json.load(response)


def task_of(result):
    return eventually(lambda: mesh.find(text=result.id))


def outcome_of(result):
    eventually(lambda: task_of(result).status in ("completed", "dead", "cancelled"))
    task = task_of(result)
    return task.type, task.status, task.error and task.error.partition(":")[0]


class Site:
    """An application, with its processes and their directory."""

    def __init__(self, folder, broker, backend):
        self.folder, self.processes = folder, []
        self.app = shop.create(broker, backend)
        self.app.set_current()
        path = os.pathsep.join([str(Path(__file__).parent), *sys.path])
        self.env = {"SHOP_BROKER": broker, "SHOP_BACKEND": backend, "PYTHONPATH": path}
        (folder / "journal").touch()

    def start(self, *args, app="shop"):
        process = subprocess.Popen(
            [sys.executable, "-m", "celery", "-A", app, *args],
            cwd=self.folder,
            env={**os.environ, **self.env, "C_FORCE_ROOT": "1"},
            process_group=0,
        )
        self.processes.append(process)
        return process

    def worker(self, *args):
        return self.start("worker", "-c2", f"-nw{len(self.processes)}@test", *args)

    def send(self, name, *args, **options):
        return self.app.tasks[f"shop.{name}"].apply_async(args, **options)

    def journal(self):
        return [json.loads(line) for line in (self.folder / "journal").read_text().splitlines()]

    def wait_for(self, *entries):
        eventually(lambda: Counter(entries) <= Counter(self.journal()))


def kill(process):
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@pytest.fixture(scope="module")
def redis_url():
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "socket")
        command = ["redis-server", "--port", "0", "--unixsocket", path, "--save", ""]
        with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL) as server:
            eventually(path.exists)
            yield f"redis+socket://{path}"
            # A result unsubscribes when it is collected.
            gc.collect()
            server.kill()


@pytest.fixture
def site(request, tmp_path, redis_url):
    broker, backend = {
        "redis": (redis_url, redis_url),
        "mesh": (url_with(TOKEN), redis_url),
        "rpc": (url_with(TOKEN), "rpc://"),
        "scoped": (url_with(os.environ["TASKMESH_MAIL_TOKEN"]), "disabled"),
        "control": (
            url_with(os.environ["TASKMESH_MAIL_TOKEN"], "?control_queue=mail"),
            "disabled",
        ),
    }[getattr(request, "param", "rpc")]
    site = Site(tmp_path, broker, backend)
    yield site
    for process in site.processes:
        kill(process)
    mesh.cancel_many(queue="celery")


@pytest.mark.parametrize("site", ["redis", "mesh"], indirect=True)
def test_a_program_observes_the_same_on_both_brokers(site):
    app, send = site.app, site.send
    add, total = app.tasks["shop.add"], app.tasks["process"]

    def get(result):
        value = result.get(WAIT_SECONDS, propagate=False)
        return type(value).__name__ if isinstance(value, Exception) else value

    for priority in (9, 0, 6, 3):
        send("note", priority, priority=priority)
    expired = send("add", 1, 1, expires=0.001)
    site.worker("-c1", "-E", "--prefetch-multiplier=1")
    site.wait_for(0, 3, 6, 9)
    assert site.journal() == [0, 3, 6, 9]
    assert get(expired) == "TaskRevokedError"

    assert get(send("add", "é", "\0")) == "é\0"
    assert get(send("add", b"\xff", b"\0", serializer="pickle", compression="zlib")) == b"\xff\0"
    assert get(send("add", 1, "")) == "TypeError"
    site.wait_for("TypeError")
    assert get(send("flaky")) == 2
    assert get(send("requeue")) == "redelivered"
    assert get((add.s(1, 2) | add.s(3)).delay()) == 6
    assert get(group(add.s(n, n) for n in range(3)).delay()) == [0, 2, 4]
    assert get(chord([add.s(n, n) for n in range(5)], total.s()).delay()) == 20
    large = chord([add.s("x" * 400_000, "") for _ in range(3)], add.s([]))
    assert get(large.delay()) == ["x" * 400_000] * 3
    assert get(send("route", queue="build:large")) == "build:large"
    assert get(send("route", queue="orders", routing_key="order.eu.paid")) == "order.eu.paid"
    assert get(app.send_task("shop.missing")) == "NotRegistered"

    held = send("hold", "held")
    site.wait_for("held")
    inspect = app.control.inspect(["w0@test"], timeout=WAIT_SECONDS)
    assert [task["id"] for task in eventually(lambda: inspect.active()["w0@test"])] == [held.id]
    held.revoke(terminate=True, signal="KILL")
    assert get(held) == "TaskRevokedError"

    app.control.add_consumer("later")
    assert get(send("route", queue="later")) == "later"

    site.worker("-Pthreads", "-Qeveryone,second")
    assert get(send("route", queue="second")) == "second"
    send("note", "all", queue="everyone", declare=[app.amqp.queues["everyone"].exchange])
    site.wait_for("all", "all")

    site.start("beat")
    events = []
    with app.connection() as connection:
        receiver = app.events.Receiver(connection, {"task-received": events.append})
        deadline = time.monotonic() + WAIT_SECONDS
        for _ in receiver.itercapture(timeout=WAIT_SECONDS):
            assert time.monotonic() < deadline
            if any("tick" in event["args"] for event in events):
                break
    site.wait_for("tick")
    names = [queue.name for queue in mesh.queues.list()]
    assert not [name for name in names if "pidbox" in name or "celeryev" in name or "bcast" in name]


@pytest.mark.parametrize("site", ["redis", "mesh"], indirect=True)
@pytest.mark.parametrize("order", ["é-17", "17"])
def test_control_commands_reach_delayed_tasks_on_both_brokers(site, order):
    app, note = site.app, site.app.tasks["shop.note"]
    inspect = app.control.inspect(timeout=WAIT_SECONDS, limit=1)
    site.worker("-Pthreads", "--without-mingle")
    assert outcome_is_known(site.send("add", 1, 2))

    def send(stamp, countdown):
        return note.s(f"for {len(stamp)}").stamp(order=stamp).apply_async(countdown=countdown)

    def scheduled():
        return {one["request"]["id"] for one in inspect.scheduled()["w0@test"]}

    kept, by_id, terminated = (send("later", 600) for _ in range(3))
    eventually(lambda: scheduled() == {kept.id, by_id.id, terminated.id})
    assert inspect.query_task(kept.id)["w0@test"][kept.id][1]["args"] == ["for 5"]
    assert app.control.purge() == 0
    replied = {"reply": True, "limit": 1, "timeout": WAIT_SECONDS}
    app.control.revoke(by_id.id, **replied)
    app.control.broadcast("terminate", {"signal": "TERM", "task_id": terminated.id}, **replied)
    stamped, similar = [send(order, 3) for _ in range(10)], send(f"{order}1", 3)
    app.control.revoke_by_stamped_headers({"order": order}, **replied)
    # On Redis, the first worker must have received them before the second starts.
    assert outcome_is_known(site.send("add", 1, 2))
    site.worker("-Pthreads", "--without-mingle")

    assert all(map(outcome_is_known, [*stamped, similar]))
    assert ({one.state for one in stamped}, site.journal()) == (
        {"REVOKED"},
        [f"for {len(order) + 1}"],
    )
    if app.conf.broker_url.startswith("taskmesh"):
        assert [task_of(one).status for one in (by_id, terminated)] == ["cancelled"] * 2
        replies = app.control.inspect(timeout=WAIT_SECONDS, limit=2)
        eventually(lambda: len(app.control.ping(timeout=1, limit=2)) == 2)
        listed = [one["request"]["id"] for all in replies.scheduled().values() for one in all]
        assert listed == [kept.id]


def outcome_is_known(result):
    return eventually(result.ready)


@pytest.mark.parametrize("site", ["mesh"], indirect=True)
def test_a_task_that_is_cancelled_in_the_mesh_is_revoked_in_the_backend(site):
    add, total = site.app.tasks["shop.add"], site.app.tasks["process"]
    purged = [site.send("add", 1, 2, countdown=number % 2 * 600) for number in range(60)]
    assert site.app.control.purge() == len(purged)
    site.worker("--without-mingle")
    retried = site.send("doomed", "first")
    eventually(lambda: retried.state == "RETRY")
    joined = chord([add.s(1, 2), add.s(3, 4).set(countdown=600)], total.s()).delay()
    mesh.handle(task_of(joined.parent.results[1]).id).cancel()

    eventually(lambda: isinstance(joined.result, ChordError))
    assert ({one.state for one in purged}, retried.state) == ({"REVOKED"}, "RETRY")
    assert mesh.cancel_many(job_id=retried.id) == 1
    with pytest.raises(TaskRevokedError):
        retried.get(WAIT_SECONDS)


def test_a_second_application_is_rejected_until_it_has_a_key_prefix(site, capfd):
    def send(name, backend=None, defines_task=True, **options):
        app = Celery(name, broker=url_with(TOKEN), backend=backend, set_as_current=False)
        app.conf.broker_transport_options = options
        if defines_task:
            app.task(name="cleanup", shared=False, lazy=False)(eventually)
        return task_of(app.send_task("cleanup", queue="owned", ignore_result=True)).queue

    assert send("billing", "redis://localhost") == "owned"
    assert send("billing", "redis://:secret@127.0.0.1:6379/0") == "owned"
    assert send("client", defines_task=False) == "owned"
    for other in [("shop",), ("billing", "redis://localhost/1"), ("billing", "redis://127.0.0.2")]:
        with pytest.raises(RefusedError, match="global_keyprefix"):
            send(*other)
    assert send("shop", global_keyprefix="shop-") == "shop-owned"
    assert send("renamed", global_keyprefix="") == "owned"
    with site.app.connection() as broker:
        for remove in broker.default_channel.queue_purge, broker.default_channel.queue_delete:
            with pytest.raises(RefusedError, match="global_keyprefix"):
                remove("owned")
    assert site.worker("-Qowned", "-Psolo", "--without-mingle").wait(WAIT_SECONDS) != 0
    assert "whose name is billing, not shop" in capfd.readouterr().err
    assert mesh.cancel_many(queue="owned", status=["pending"]) == 4
    with pytest.raises(RefusedError, match="global_keyprefix"):
        kombu.Connection(f"taskmesh://{mesh.nodes[0]}/1").connect()


def test_a_deleted_queue_has_no_owner(site):
    def owner():
        return list(mesh.store.scan("export", "").values())

    for _ in range(2):
        site.send("add", 1, 2, queue="export")
        assert "shop" in owner()
        with site.app.connection() as broker:
            broker.default_channel.queue_delete("export")
        assert owner() == []


def test_remote_control_and_an_empty_key_prefix_have_an_owner(capfd):
    url = url_with(TOKEN, "?control_queue=commands")

    def create(name, defines_task=True, **options):
        app = Celery(name, broker=url, set_as_current=False, broker_transport_options=options)
        if defines_task:
            app.task(name="cleanup", shared=False)(eventually)
        return app

    def run_worker(name, queue):
        app = f"celery.Celery({name!r}, broker={url!r})"
        code = f"import celery, sys, taskmesh.celery; {app}.start(sys.argv[1:])"
        command = [sys.executable, "-c", code, "worker", "-Psolo", "-Q", queue, "--without-mingle"]
        subprocess.call(command, timeout=WAIT_SECONDS)
        return capfd.readouterr().err

    create("billing", global_keyprefix="").tasks["cleanup"].apply_async([1], queue="bills")
    assert "queue bills belongs to an application whose name is billing" in run_worker("", "bills")
    for app in create("billing"), create("monitor", False), create("__main__"), create(None):
        app.control.revoke("id")
    create("blog", global_keyprefix="blog-").control.revoke("id")
    with pytest.raises(RefusedError, match="global_keyprefix is missing, and remote control"):
        create("blog").control.shutdown()
    assert "remote control belongs" in run_worker("blog", "posts")
    assert mesh.cancel_many(queue="bills") == 1


def test_a_time_that_is_passed_as_a_countdown_is_accepted(site):
    assert task_of(site.send("add", 1, 2, countdown=time.time())).status == "scheduled"


@pytest.mark.parametrize("offset", [30, 3_600, -(10**8)])
def test_a_wrong_or_frozen_clock_changes_nothing(offset):
    app = Celery(broker=url_with(TOKEN), set_as_current=False)
    with freezegun.freeze_time(datetime.now(UTC) + timedelta(seconds=offset)):
        native = App()
        tasks = [task_of(app.send_task("wait", countdown=600, queue="skewed")) for _ in range(2)]
        assert [round((one.run_at - one.created_at).total_seconds() / 10) for one in tasks] == [
            60,
            60,
        ]
        with pytest.raises(TimeoutError):
            native.handle(tasks[0].id).result(timeout=0.05)
        native.handle(tasks[0].id).cancel()
        with app.connection() as broker:
            assert broker.default_channel.queue_purge("skewed") == 1


def test_the_mesh_shows_each_outcome(site):
    site.worker()
    send = site.send
    assert send("add", 1, 2).get(WAIT_SECONDS) == 3
    delayed = send("add", 1, 2, countdown=30 * 86_400)
    assert task_of(delayed).status == "scheduled"
    delayed.revoke()
    retried = send("flaky")
    expected = {
        delayed: ("shop.add", "cancelled", None),
        send("add", 1, 2): ("shop.add", "completed", None),
        send("add", 1, ""): ("shop.add", "dead", "TypeError"),
        send("add", 1, 2, expires=-1): ("shop.add", "cancelled", "TaskRevokedError"),
        send("hold", "slow", time_limit=0.2): ("shop.hold", "dead", "TimeLimitExceeded"),
        send("crash", "child"): ("shop.crash", "dead", "WorkerLostError"),
        site.app.send_task("shop.missing"): ("shop.missing", "dead", "NotRegistered"),
    }
    assert {result: outcome_of(result) for result in expected} == expected
    statuses = ["completed", "cancelled", "cancelled"]
    eventually(lambda: [task.status for task in mesh.list(text=retried.id)] == statuses)


@pytest.mark.parametrize("pool", ["prefork", "threads", "solo", "gevent", "eventlet"])
def test_a_warm_shutdown_finishes_running_tasks_and_returns_the_others(site, pool):
    worker = site.worker(f"--pool={pool}", "-c1", "--without-mingle")
    assert outcome_of(site.send("add", 1, "")) == ("shop.add", "dead", "TypeError")
    assert site.app.control.ping(timeout=WAIT_SECONDS, limit=1) == [{"w0@test": {"ok": "pong"}}]
    running = site.send("hold", "running")
    site.wait_for("running")
    reserved = site.send("note", "reserved")
    eventually(lambda: task_of(reserved).status == "running")
    worker.terminate()
    (site.folder / "running").touch()
    assert worker.wait(WAIT_SECONDS) == 0
    assert outcome_of(running) == ("shop.hold", "completed", None)
    # Celery may start one more task before it handles the signal.
    status = "completed" if "reserved" in site.journal() else "pending"
    eventually(lambda: task_of(reserved).status == status)


def test_a_killed_worker_loses_only_the_tasks_that_it_has_acknowledged(site):
    first = site.worker("--without-mingle")
    early, late = site.send("hold", "early"), site.send("hold_late", "late")
    site.wait_for("early", "late")
    reserved = site.send("add", 1, 2)
    eventually(lambda: task_of(reserved).status == "running")
    id, connection = task_of(early).id, mesh.connection
    request = ListTaskStepsRequest(id=id, fence=http("GET", f"/tasks/{id}")["fence"])
    eventually(
        lambda: connection.run(connection.read(lambda n: n.tasks.ListTaskSteps, request)).steps
    )
    kill(first)
    for name in ("early", "late"):
        (site.folder / name).touch()
    site.worker("--without-mingle")

    assert outcome_of(early) == ("shop.hold", "dead", "WorkerLostError")
    assert outcome_of(late) == ("shop.hold_late", "completed", None)
    assert outcome_of(reserved) == ("shop.add", "completed", None)
    assert sorted(site.journal()) == ["early", "late", "late"]

    mesh.handle(id).retry()
    site.wait_for("early", "early")


def test_an_operator_finds_edits_and_retries_a_job(site):
    site.worker("-Psolo", "--without-mingle")
    id = site.send("doomed", "first").id
    retry = eventually(lambda: mesh.find(job_id=id, waiting_for="retry"))
    assert retry.job == JobInfo("celery", id, "shop.doomed", {"args": ["first"], "kwargs": {}})
    arguments = {"args": ["second"], "kwargs": {}}
    assert mesh.handle(retry.id).edit(job_data=arguments).job.data == arguments
    assert mesh.find(job_id=id, job_name="shop.add") is None
    http("PATCH", f"/tasks/{retry.id}", {"data": {"args": ["é"], "kwargs": {}}, "delayMs": 0})
    eventually(lambda: mesh.find(job_id=id, finished_since=retry.created_at, status="dead"))
    assert mesh.retry_many(job_id=id, job_name="shop.doomed") == 1
    eventually(lambda: len(site.journal()) == 3)
    assert site.journal() == ["first 0", "é 1", "é 0"]


def test_a_retry_of_all_tries_runs_a_job_once_and_a_copy_is_accepted(site):
    site.worker("-Psolo", "--without-mingle")
    id = site.send("doomed", "first").id
    last = eventually(lambda: mesh.find(job_id=id, waiting_for="retry"))
    earlier = eventually(lambda: mesh.find(job_id=id, status="cancelled"))
    mesh.handle(last.id).edit(delay=0)
    eventually(lambda: mesh.find(job_id=id, status="dead"))

    preview = mesh.preview_many("retry", ids=[earlier.id, last.id])
    assert (preview.ids, preview.skipped) == ([last.id], {earlier.id: "superseded"})
    assert mesh.retry_many(ids=[earlier.id]) == 0
    with pytest.raises(RefusedError, match="earlier try"):
        mesh.handle(earlier.id).retry()
    assert mesh.apply_preview(preview).ids == [last.id]
    eventually(lambda: len(site.journal()) == 3)

    original = http("GET", f"/tasks/{earlier.id}")
    http("POST", "/tasks", {key: original[key] for key in ("type", "queue", "requires", "data")})
    eventually(lambda: len(site.journal()) == 4)


def test_a_task_that_kills_its_worker_immediately_runs_once(site):
    crash = site.send("crash", "once")
    assert site.worker("-Psolo", "--without-mingle").wait(WAIT_SECONDS) == -signal.SIGKILL
    site.worker("-Psolo", "--without-mingle")
    assert outcome_of(crash) == ("shop.crash", "dead", "WorkerLostError")
    assert site.journal() == ["once"]


@pytest.mark.parametrize("site", ["scoped"], indirect=True)
def test_only_a_publisher_can_do_without_the_control_queue_in_its_token(site, capfd):
    assert task_of(site.send("add", 1, 2, queue="mail")).status == "pending"
    with pytest.raises(RefusedError, match="celery"):
        site.send("add", 1, 2)
    assert site.worker("-Qmail", "-Psolo").wait(WAIT_SECONDS) != 0
    assert "control_queue" in capfd.readouterr().err


@pytest.mark.parametrize("site", ["control"], indirect=True)
def test_a_worker_rejects_a_queue_outside_its_token_and_continues(site):
    site.worker("-Qmail", "--without-mingle")
    [reply] = eventually(lambda: site.app.control.add_consumer("other", reply=True, limit=1))
    assert "other" in reply["w0@test"]["error"]
    assert outcome_of(site.send("add", 1, 2, queue="mail")) == ("shop.add", "completed", None)


def test_whoever_acknowledges_or_rejects_a_message_decides_its_fate(site):
    site.worker("--without-mingle")
    expected = {
        site.send("settled", "request", "acknowledge"): "completed",
        site.send("settled", "request", "reject"): "dead",
        site.send("settled", "message", "ack"): "completed",
        site.send("settled", "message", "reject"): "dead",
        site.send("fails_first"): "completed",
    }
    assert {result: outcome_of(result)[1] for result in expected} == expected


def test_a_poison_task_does_not_kill_a_reserved_one(site):
    poison, innocent = site.send("hold_late", "poison"), site.send("hold_late", "innocent")
    for turn in range(1, 6):
        eventually(lambda: task_of(poison).status == task_of(innocent).status == "pending")
        # The second task must arrive behind the first.
        http("PATCH", f"/tasks/{task_of(innocent).id}", {"delayMs": 3_600_000})
        worker = site.worker("-Psolo", "--without-mingle")
        site.wait_for(*["poison"] * turn)
        http("PATCH", f"/tasks/{task_of(innocent).id}", {"delayMs": 0})
        # Resetting the count of losses takes a delivery of its own.
        eventually(lambda n=turn: len(task_of(innocent).history) >= n - 1 + (n - 1) // 2)
        eventually(lambda: task_of(innocent).status == "running")
        kill(worker)
    assert outcome_of(poison)[1:] == ("dead", "NodeLost")
    eventually(lambda: task_of(innocent).status == "pending")


class Exit:
    def __reduce__(self):
        return os._exit, (1,)


# Celery exits with a TypeError if a body is a number.
@pytest.mark.parametrize("body", [Exit(), 7], ids=["crash", "exception"])
def test_a_message_that_kills_its_worker_during_decoding_becomes_a_dead_letter(site, body):
    (site.folder / "impatient.py").write_text(
        "from taskmesh.celery import decoding\ndecoding.MAX_INTERRUPTIONS = 2"
    )
    # An ETA without a time zone keeps a task reserved, so every worker decodes this one.
    reserved = site.send("add", 1, 2, eta="2099-01-01T00:00:00")
    poison = site.app.AsyncResult(kombu.uuid())
    with site.app.producer_or_acquire() as producer:
        headers = {"task": "shop.add", "id": poison.id}
        producer.publish(body, "celery", headers=headers, serializer="pickle")
    behind = site.send("note", "behind", priority=9)
    while task_of(poison).status != "dead":
        assert len(site.processes) < 8
        eventually(lambda: task_of(poison).status == task_of(reserved).status == "pending")
        worker = site.worker("-Psolo", "--without-mingle", "--include=impatient")
        eventually(lambda one=worker: one.poll() is not None or task_of(poison).status == "dead")
    assert "while decoding" in task_of(poison).error
    assert outcome_of(behind)[1] == "completed"
    inspect = site.app.control.inspect(timeout=WAIT_SECONDS, limit=1)
    eventually(lambda: reserved.id in str(inspect.scheduled()))
    eventually(lambda: not mesh.store.scan("celery", f"kombu:decoding:{task_of(poison).id}"))


def test_a_worker_skips_a_long_series_of_reserved_tasks(site):
    site.worker("-c1", "--prefetch-multiplier=1000", "--without-mingle")
    site.send("hold", "first")
    site.wait_for("first")
    with ThreadPoolExecutor(8) as pool:
        sent = list(pool.map(lambda _: site.app.send_task("shop.note", ["skipped"]), range(600)))
    inspect = site.app.control.inspect(["w0@test"], timeout=WAIT_SECONDS)
    eventually(lambda: len(inspect.reserved()["w0@test"]) == len(sent))
    mesh.cancel_many(queue="celery", type="shop.note", status=["running"])
    last = site.send("add", 1, 2)
    eventually(lambda: len(inspect.reserved()["w0@test"]) > len(sent))
    (site.folder / "first").touch()
    assert outcome_of(last)[1] == "completed"
    assert site.journal() == ["first"]


def test_reserved_tasks_run_once_after_the_leader_freezes(site):
    site.worker("-c1", "--prefetch-multiplier=20", "--without-mingle")
    names = [f"task{number}" for number in range(10)]
    sent = [site.send("hold", name) for name in names]
    site.wait_for(names[0])
    eventually(lambda: task_of(sent[-1]).status == "running")
    leader = eventually(lambda: http("GET", "/cluster")["leader"])["id"]
    http("POST", f"/chaos/nodes/{leader}", {"action": "freeze", "forMs": 3_000})
    for name in names:
        (site.folder / name).touch()
        # Spreads the starts over the outage.
        time.sleep(0.2)
    assert {outcome_of(result)[1] for result in sent} == {"completed"}
    assert sorted(site.journal()) == names


def test_a_large_message_arrives_whole(site):
    site.worker("-Psolo", "--without-mingle")
    data, text = os.urandom(16 * 2**20), "é" * 300_000
    assert site.send("digest", data, serializer="pickle").get(WAIT_SECONDS) == zlib.crc32(data)
    delayed = site.send("digest", text, countdown=86_400)
    assert (task_of(delayed).status, task_of(delayed).job.name) == ("scheduled", "shop.digest")
    delayed.revoke()
    assert outcome_of(delayed)[1] == "cancelled"
    assert site.send("digest", text, countdown=1).get(WAIT_SECONDS) == zlib.crc32(text.encode())
    with pytest.raises(RefusedError, match="32 MiB"):
        site.send("digest", "x" * 2**25)


def test_a_string_with_a_lone_surrogate_arrives(site):
    site.worker("-Psolo", "--without-mingle")
    name = os.fsdecode(b"caf\xe9")
    assert site.send("add", name, ".txt").get(WAIT_SECONDS) == f"{name}.txt"


def connect(prefix, url=None, **options):
    options["global_keyprefix"] = prefix
    return kombu.Connection(url or url_with(TOKEN), transport_options=options)


def take(queue):
    message = queue.get(timeout=WAIT_SECONDS)
    message.ack()
    return message.payload


@pytest.mark.parametrize("is_redis", [True, False])
def test_a_key_prefix_separates_queues_and_broadcasts(is_redis, redis_url):
    with ExitStack() as stack:
        prefixes, url = ["staging:", "production:", ""], redis_url if is_redis else None
        brokers = [stack.enter_context(connect(prefix, url)) for prefix in prefixes]
        queues = [broker.SimpleQueue("shared") for broker in brokers]
        for index in (2, 1, 0):
            queues[index].put(index)
        assert [take(queue) for queue in queues] == [0, 1, 2]
        queues = [broker.SimpleQueue(Broadcast("news", unique=True)) for broker in brokers]
        for queue in queues:
            with suppress(queue.Empty):
                queue.get(timeout=0.2)
        for index in (2, 1, 0):
            queues[index].put(index)
        assert [take(queue) for queue in queues] == [0, 1, 2]


def store_unprefixed(queue, body, *labels, type="message", list=None, marks=(), **options):
    """Stores a message as releases up to 0.6.0 did for an application with a prefix."""
    data = {"body": body, "content-type": "text/plain", "properties": {"delivery_info": {}}}
    data |= {"headers": {}, **dict.fromkeys(marks, True)}
    requires = ["celery", *labels]
    change = Store.submit_change(type, data, external_id=body[:9], requires=requires, **options)
    change.submit.request.queue = queue
    if list:
        change.submit.list = list
    if len(body) > 2**20:
        change = upload(mesh.store, change, data)
    mesh.store.transact(Transaction(queue=queue, changes=[change]))


def label_of(prefix):
    return f"celery-{hashlib.sha256(prefix.encode()).hexdigest()[:16]}"


def waiting_in(queue):
    tasks = mesh.list(queue=queue, status=["pending", "scheduled"], order="oldest")
    return [task.data["body"] for task in tasks]


def test_a_key_prefix_takes_over_the_messages_that_were_stored_without_it():
    bodies = [str(number) for number in range(105)]
    for body in bodies:
        store_unprefixed("inherited", body)
    store_unprefixed("inherited", "urgent", priority=9)
    store_unprefixed("inherited", "later", delay=600)
    store_unprefixed("inherited", large := "x" * 2**21, label_of("shop-"), list="celery")
    store_unprefixed("inherited", "foreign", label_of("blog-"), list="celery")
    due_at = mesh.find(queue="inherited", status="scheduled").run_at

    with connect("shop-") as first, connect("shop-") as second, ThreadPoolExecutor() as threads:
        list(threads.map(lambda one: convert(one.transport.broker, "inherited"), [first, second]))
        queue = first.SimpleQueue("inherited")
        received = [take(queue) for _ in range(len(bodies) + 2)]

    assert received == ["urgent", *bodies, large]
    eventually(lambda: waiting_in("shop-inherited") == ["later"])
    assert mesh.find(queue="shop-inherited", status="scheduled").run_at == due_at
    assert waiting_in("inherited") == ["foreign"]


@pytest.mark.parametrize("owner", ["mark", "claim", "other tasks"])
def test_a_key_prefix_leaves_the_messages_of_another_application(owner, monkeypatch):
    name = f"kept-{owner[:4]}"
    store_unprefixed(name, "theirs", type="blog.post")
    store_unprefixed(name, "ours", label_of("shop-"))
    if owner == "mark":
        store_unprefixed(name, "marked", list="celery", marks=["taskmesh.unprefixed"])
    elif owner == "claim":
        mesh.store.set(name, "kombu:application:name", "blog")
    else:
        monkeypatch.setattr(celery_worker, "controller", Mock(app=Mock(tasks=["shop.add"])))

    with connect("shop-") as connection:
        broker = connection.transport.broker
        assert [convert(broker, name), convert(broker, name)] == [False, True]

    eventually(lambda: waiting_in(f"shop-{name}") == ["ours"])
    assert waiting_in(name)[0] == "theirs"


def test_a_key_prefix_waits_for_the_messages_that_another_worker_holds(monkeypatch):
    monkeypatch.setattr("taskmesh.celery.unprefixed.RESUME_SECONDS", 0.1)
    for body in ("returned", "acked"):
        store_unprefixed("held", body)
    inbox = SimpleQueue()
    consumer = Consumer(mesh, ["held"], inbox.put, inbox.put, labels=["celery"])
    returned, acknowledged = (inbox.get(timeout=WAIT_SECONDS) for _ in range(2))
    assert acknowledged.forbid_redelivery()

    with connect("shop-") as broker:
        queue = broker.SimpleQueue("held")
        with pytest.raises(queue.Empty):
            queue.get(timeout=0.1)
        consumer.stop()
        for task in (acknowledged, returned):
            task._finish({"handed_back": "the worker stopped"})
        assert take(queue) == "returned"

    dead = eventually(lambda: mesh.find(queue="held", status="dead"))
    assert (dead.id, waiting_in("shop-held")) == (acknowledged.id, [])


def test_a_token_that_lacks_the_key_prefix_is_rejected():
    broker = connect("staging-", url_with(os.environ["TASKMESH_MAIL_TOKEN"]))
    with broker, pytest.raises(RefusedError, match="staging-mail"):
        broker.Producer().publish("new", routing_key="mail")


def test_a_killed_worker_leaves_no_name_that_does_not_expire(site):
    (site.folder / "brief.py").write_text(
        "from shop import app\n"
        "from taskmesh.celery import exchanges\n"
        "app.conf.worker_direct = True\n"
        "exchanges.BINDING_TTL_SECONDS, exchanges.RENEWAL_SECONDS = 3, 0.2"
    )
    worker = site.start("worker", "-Psolo", "-E", "-npod@test", app="brief")

    def names():
        stored = [*mesh.store.scan("celery", "kombu:"), *(one.name for one in mesh.queues.list())]
        return [name for name in stored if "pod@test" in name or "pod.test" in name]

    assert site.send("add", 1, 2).get(WAIT_SECONDS) == 3
    assert site.app.control.ping(timeout=WAIT_SECONDS, limit=1)
    eventually(lambda: names() == ['kombu:"C.dq2":["pod@test", null, "pod@test.dq2"]'])
    kill(worker)
    eventually(lambda: not names())


def test_a_running_process_renews_the_bindings_of_its_temporary_queues(monkeypatch):
    monkeypatch.setattr(exchanges, "RENEWAL_SECONDS", 0.05)
    exchange = kombu.Exchange("renewed")
    with connect("renewing-") as broker:
        for name, auto_delete in (("temporary", True), ("durable", False)):
            kombu.Queue(name, exchange, name, auto_delete=auto_delete)(broker).declare()
        for key in mesh.store.scan("celery", 'kombu:"renewing-'):
            mesh.store.set("celery", key, None)
        renewed = eventually(lambda: broker.default_channel.get_table("renewed"))
        assert renewed == [("temporary", None, "temporary")]
        broker.default_channel.queue_delete("temporary")
        assert broker.default_channel.get_table("renewed") == []


class Topic:
    """A publisher, and the bindings that another process makes in its exchange."""

    def __init__(self, name, broker):
        self.name, self.broker = name, broker
        self.exchange = kombu.Exchange(name, "topic")
        # It shares no memory with the publisher.
        self.other = exchanges.Exchanges(mesh, "celery", broker.transport.broker.key_prefix)

    def bind(self, queue, expires=False):
        self.other.bind(mesh.store, self.name, self.binding_of(queue), expires)

    def unbind(self, queue):
        self.other.unbind(mesh.store, self.name, self.binding_of(queue))

    def binding_of(self, queue):
        return "mail.*", r"^mail\..*?$", f"{self.name}-{queue}"

    def publish(self, body="text", routing_key="mail.eu"):
        """Returns the queue of each task that the message has become."""
        id = str(uuid.uuid4())
        options = {"routing_key": routing_key, "headers": {"id": id}}
        self.broker.Producer().publish(body, exchange=self.exchange, **options)
        return sorted(task.queue.rpartition("-")[2] for task in mesh.list(job_id=id))


@pytest.fixture(params=["", "topics-"], ids=["without a key prefix", "with a key prefix"])
def topic(request):
    with connect(request.param) as broker:
        yield Topic(uuid.uuid4().hex[:8], broker)


def test_a_publish_to_an_exchange_reads_its_bindings_once(topic, monkeypatch):
    topic.bind("a")
    topic.publish()
    store = topic.broker.transport.broker.app.store
    monkeypatch.setattr(store, "_query", query := Mock(wraps=store._query))
    monkeypatch.setattr(store, "_transact", transact := Mock(wraps=store._transact))
    # Every worker that starts declares its bindings again.
    topic.bind("a")
    assert [topic.publish(routing_key=key) for key in ("mail.eu", "mail.us")] == [["a"], ["a"]]
    assert (query.call_count, transact.call_count) == (0, 2)


@pytest.mark.parametrize("size", [1, 2**20], ids=["small", "in parts"])
def test_a_publish_follows_the_bindings_that_another_process_has_just_changed(topic, size):
    body = "x" * size
    assert topic.publish(body) == []
    topic.bind("a")
    assert topic.publish(body) == ["a"]
    topic.bind("b")
    assert topic.publish(body) == ["a", "b"]
    topic.unbind("a")
    assert topic.publish(body) == ["b"]
    topic.bind("a")
    topic.unbind("b")
    assert topic.publish(body) == ["a"]
    topic.unbind("a")
    assert topic.publish(body) == []


def test_a_publish_does_not_follow_a_binding_that_has_expired(topic, monkeypatch):
    topic.bind("a")
    topic.bind("b")
    assert topic.publish() == ["a", "b"]
    monkeypatch.setattr(exchanges, "BINDING_TTL_SECONDS", 0.05)
    topic.bind("b", expires=True)
    eventually(lambda: len(topic.other.read_bindings(mesh.store, topic.name)) == 1)
    assert topic.publish() == ["a"]


def test_a_publish_follows_a_binding_that_is_a_plain_write(topic):
    topic.bind("a")
    assert topic.publish() == ["a"]
    prefix = f'kombu:"{topic.broker.transport.broker.key_prefix}{topic.name}"'
    [key] = mesh.store.scan("celery", prefix)
    mesh.store.set("celery", key.replace('-a"]', '-b"]'), "1")
    assert topic.publish() == ["a", "b"]


def test_a_publish_follows_a_binding_that_replaces_one_for_another_key(topic):
    other = ("sms.*", r"^sms\..*?$", f"{topic.name}-c")
    topic.bind("a")
    topic.other.bind(mesh.store, topic.name, other)
    assert topic.publish() == ["a"]
    topic.other.unbind(mesh.store, topic.name, other)
    topic.bind("b")
    assert topic.publish() == ["a", "b"]


@pytest.mark.parametrize("kind", ["direct", "topic"])
def test_unbinding_and_binding_again_take_effect_whatever_the_process_has_declared(kind):
    name = f"rebound-{uuid.uuid4().hex}"
    with connect("") as broker:
        channel = broker.default_channel
        queue = kombu.Queue(name, kombu.Exchange(name, kind), "mail.eu", channel=channel)
        queue.declare()
        [binding] = channel.get_table(name)
        # As another process would, this leaves the channel's own records alone.
        channel.broker.exchanges.unbind(mesh.store, name, binding)
        queue.declare()
        assert channel.get_table(name) == [binding]
        del channel.state.exchanges[name]
        queue.unbind_from(queue.exchange, "mail.eu")
        assert channel.get_table(name) == []


def test_a_table_has_the_bindings_of_every_page(topic, monkeypatch):
    monkeypatch.setattr(exchanges, "PAGE_SIZE", 2)
    for queue in "abc":
        topic.bind(queue)
    assert topic.publish() == ["a", "b", "c"]


def test_redis_options_are_honoured_or_rejected(monkeypatch):
    with connect("", priority_steps=[0, 5], visibility_timeout=1) as broker:
        queue = broker.SimpleQueue("steps")
        for priority in (9, 4, 5, 1):
            queue.put(priority, priority=priority)
        # A publish returns once it is committed. Counting waits until it is in the queue too.
        assert queue.qsize() == 4
        assert [take(queue) for _ in range(4)] == [4, 1, 9, 5]
    monkeypatch.setattr(celery_worker, "pid", 1)
    with pytest.raises(RefusedError, match="queue_order_strategy"):
        connect("", queue_order_strategy="priority").connect()


@pytest.mark.parametrize(
    ("worker_pid", "failure"),
    [(0, RpcError(Status.UNAVAILABLE, "reset")), (1, UnavailableError("outcome_unknown", "lost"))],
    ids=["by the client", "by kombu"],
)
@pytest.mark.parametrize("size", [1, 2**20])
def test_a_retried_publish_stores_one_message(monkeypatch, worker_pid, failure, size):
    call, lost = Mesh._call_on_stream, []

    async def lose_response(self, node, method, request, *limits):
        response = await call(self, node, method, request, *limits)
        is_write = method(node).name == "StreamTransactions"
        if is_write and request.transactions[0].changes[0].HasField("submit") and not lost:
            lost.append(response)
            raise failure
        return response

    monkeypatch.setattr(Mesh, "_call_on_stream", lose_response)
    monkeypatch.setattr(celery_worker, "pid", worker_pid)
    app = Celery(broker=url_with(TOKEN, "?global_keyprefix=my-"), set_as_current=False)
    id = app.send_task("once", ["x" * size], queue="retried").id
    assert lost
    assert mesh.cancel_many(queue="my-retried", job_id=id, status=["pending", "scheduled"]) == 1


def test_a_publish_takes_one_hand_off_and_one_transaction(monkeypatch):
    app = Celery(broker=url_with(TOKEN, "?timeout=60"), set_as_current=False)
    app.send_task("declares", queue="counted")
    client = app.connection().transport.broker.app
    background, store = client.connection.background, client.store
    monkeypatch.setattr(background, "_begin_call", hand_off := Mock())
    monkeypatch.setattr(store, "_transact", transact := Mock(wraps=store._transact))
    app.send_task("counted", queue="counted")
    assert hand_off.call_count == 1
    assert [len(call.args[0].changes) for call in transact.call_args_list] == [1]


def last_index():
    return http("GET", "/cluster")["commitIndex"]


def test_a_task_takes_three_log_entries(site):
    site.worker("-Qthree", "--without-mingle")
    counts = []
    for name in "abcde":
        first = last_index() + 1
        id = task_of(result := site.send("hold", name, queue="three", ignore_result=True)).id

        def kinds_by_entry(first=first, id=id):
            entries = http("GET", f"/cluster/nodes/n1/log?from={first}&limit=100")["entries"]
            kinds = [[c["kind"] for c in e["commands"] if c.get("taskId") == id] for e in entries]
            return list(filter(None, kinds))

        # A task that finishes before its acknowledgement is logged takes one entry less.
        eventually(lambda: ["record-step"] in kinds_by_entry())
        (site.folder / name).touch()
        assert outcome_of(result)[1] == "completed"
        counts.append(len(kinds_by_entry()))
    # The first task waits for its worker, and a slow Redis can cost another task an entry.
    assert sorted(counts)[2] == 3


def test_the_heartbeats_of_a_fleet_share_log_entries(site):
    workers = [site.worker("-Psolo", "-Qidle", "--without-mingle") for _ in range(8)]
    state = site.app.events.State()
    with site.app.connection() as connection:
        receiver = site.app.events.Receiver(connection, {"*": state.event})
        events = receiver.itercapture(timeout=WAIT_SECONDS, wakeup=False)
        eventually(lambda: len(site.app.control.ping(timeout=3, limit=8)) == 8)
        next(events)
        started, first, count = time.monotonic(), last_index(), state.event_count
        while state.event_count < count + 4 * len(workers):
            next(events)
        assert last_index() - first <= 2 * (time.monotonic() - started)
        assert len(state.workers) == len(workers)

        offline = []
        receiver.handlers["worker-offline"] = offline.append
        for worker in workers:
            worker.terminate()
        while len(offline) < len(workers):
            next(events)


def test_a_resting_worker_of_a_large_fleet_starts_its_reserved_task(site):
    (site.folder / "observed.py").write_text(
        "from shop import write\n"
        "from taskmesh.worker.node_stream import NodeStream\n"
        "slow_down = NodeStream.slow_down\n"
        "NodeStream.slow_down = lambda *args: (slow_down(*args), write('resting'))"
    )
    with ExitStack() as stack:
        for _ in range(21):
            stack.callback(Consumer(mesh, ["fleet"], print, print).stop)
        site.worker("-c1", "--without-mingle", "--include=observed")
        site.send("hold", "running")
        site.wait_for("running")
        reserved = site.send("add", 1, 2)
        eventually(lambda: task_of(reserved).status == "running")
        site.wait_for(*["resting"] * (site.journal().count("resting") + 2))
        (site.folder / "running").touch()
        assert outcome_of(reserved)[1] == "completed"


def test_a_heartbeat_waits_in_the_background_and_is_stored_before_its_connection_closes(
    site, monkeypatch
):
    monkeypatch.setattr(celery_worker, "pid", os.getpid())
    connection = site.app.connection()
    client, release = connection.transport.broker.app, asyncio.Event()
    transact, stored = client.store._transact, []

    async def hold(transaction):
        if transaction.max_wait_ms:
            await release.wait()
        result = await transact(transaction)
        stored.append(transaction.max_wait_ms)
        return result

    monkeypatch.setattr(client.store, "_transact", hold)
    with closing(connection):
        dispatcher = site.app.events.Dispatcher(connection)
        dispatcher.send("worker-heartbeat")
        dispatcher.send("task-started")
        eventually(lambda: stored)
        client.connection.background.loop.call_soon_threadsafe(release.set)
    assert stored == [0, 667]


def test_a_publish_is_not_retried_after_its_deadline(monkeypatch):
    calls = []

    async def stall(*_):
        calls.append(None)
        await asyncio.Event().wait()

    eventually(lambda: kombu.Connection(url_with(TOKEN, "?timeout=1")).connect())
    monkeypatch.setattr(Store, "_transact", stall)
    monkeypatch.setattr(Store, "_query", stall)
    with pytest.raises(OperationalError, match="within 1 s"):
        Celery(broker=url_with(TOKEN, "?timeout=1"), set_as_current=False).send_task("late")
    assert len(calls) == 1


def test_a_publish_does_not_wait_for_nodes_that_refuse_connections():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"taskmesh://127.0.0.1:{closed.getsockname()[1]}"
        with pytest.raises(OperationalError, match="connection refused"):
            Celery(broker=url, set_as_current=False).send_task("refused")


def test_settings_switch_an_application_without_an_import(site):
    (site.folder / "celeryconfig.py").write_text(
        'broker_transport = "taskmesh.celery.transport:Transport"\n'
        f"broker_url = result_backend = {url_with(TOKEN)!r}\n"
    )
    celery = [sys.executable, "-m", "celery", "--config", "celeryconfig"]
    worker = [*celery, "worker", "-Psolo", "--without-mingle"]
    site.processes.append(subprocess.Popen(worker, cwd=site.folder, process_group=0))

    def run(*args):
        command = [*celery, *args]
        return subprocess.check_output(command, cwd=site.folder, text=True, timeout=WAIT_SECONDS)

    id = run("call", "celery.accumulate", "--args=[7]").strip()
    assert run("result", id).strip() == "[7]"
    eventually(lambda: mesh.find(job_id=id, status="completed"))
    assert mesh.handle(mesh.find(job_id=id).id).result() == "(7,)"


PUBLISHER = """
import sys, celery
app = celery.Celery(broker=sys.argv[1], backend=sys.argv[1])
app.conf.broker_transport = "taskmesh.celery.transport:Transport"
app.send_task("unserved", queue="unserved").state
print(*(name.split(".")[1] for name in sys.modules if name.startswith("taskmesh.")))
"""


def test_a_publisher_imports_neither_the_steps_nor_the_worker():
    command = [sys.executable, "-c", PUBLISHER, url_with(TOKEN)]
    packages = set(subprocess.check_output(command, text=True, timeout=WAIT_SECONDS).split())

    assert "transport" in packages
    assert packages.isdisjoint({"steps", "worker", "values"})


# This file also runs on the oldest Celery, which tracks only one result per ID.
@pytest.mark.parametrize("twin", ["pending", "collected before", "collected meanwhile"])
def test_another_result_with_the_same_id_does_not_stall_a_wait(twin):
    app, id = (
        Celery(broker="memory://", backend=url_with(TOKEN), set_as_current=False),
        kombu.uuid(),
    )
    other = app.AsyncResult(id)
    other.then(lambda _: None)
    results = app.GroupResult("group", [app.AsyncResult(id)])
    if twin == "collected before":
        other.__del__()

    def finish():
        if twin == "collected meanwhile":
            other.__del__()
        app.backend.mark_as_done(id, 1)

    assert results.get(WAIT_SECONDS, on_interval=finish) == [1]
    assert app.backend.result_consumer._waits == {}


def test_a_purge_counts_and_cancels_only_messages(monkeypatch):
    monkeypatch.setattr(backlog, "PURGE_PAGE_SIZE", 2)
    name = f"purged-{uuid.uuid4().hex[:8]}"
    eta = (datetime.now(UTC) + timedelta(hours=1)).isoformat()
    unlisted = Store.submit_change("message", {}, queue=name, requires=["celery"])
    foreign = Store.submit_change("job", {}, queue=name, external_id="1")
    for change in (unlisted, foreign):
        change.submit.request.accepts_unknown_type = True
    with connect("") as broker:
        queue = broker.SimpleQueue(name)
        for number in range(5):
            queue.put(number, headers={"task": f"task-{number}", "eta": None if number else eta})
        mesh.store.transact(Transaction(queue=name, changes=[unlisted, foreign]))
        assert queue.clear() == 6
    tasks = mesh.list(queue=name)
    assert [task.type for task in tasks if task.status != "cancelled"] == ["job"]


def test_kombu_gets_requeues_and_purges_in_the_order_of_amqp():
    with kombu.Connection(url_with(TOKEN), transport_options={"priority_order": "amqp"}) as broker:
        assert TOKEN not in broker.as_uri()
        queue = broker.SimpleQueue("plain")
        for priority in (1, 7, 4):
            queue.put(priority, priority=priority)
        queue.get_nowait().requeue()
        message = queue.get_nowait()
        assert (message.payload, message.delivery_info["redelivered"]) == (7, True)
        message.ack()
        assert (queue.qsize(), queue.clear(), queue.qsize()) == (2, 2, 0)


@pytest.mark.parametrize("option", ["priority_order=up", "lease=long", "lease=0", "colour=red"])
def test_an_invalid_option_is_named(option):
    with pytest.raises(RefusedError, match=option.partition("=")[0]):
        kombu.Connection(f"taskmesh://{mesh.nodes[0]}?{option}").connect()


def test_no_late_task_is_lost_to_leader_kills_a_wiped_redis_or_killed_workers(site):
    workers = [site.worker("--without-mingle") for _ in range(2)]

    def kill_leader():
        leader = eventually(lambda: http("GET", "/cluster")["leader"])["id"]
        http("POST", f"/chaos/nodes/{leader}", {"action": "kill", "forMs": 1_000})

    def wipe_redis():
        redis.Redis.from_url(os.environ["TASKMESH_TEST_MESH_REDIS"]).flushall()

    def kill_worker():
        kill(workers.pop(0))
        workers.append(site.worker("--without-mingle"))

    faults = [kill_leader, kill_worker, wipe_redis, kill_worker, kill_leader]
    for turn, fault in enumerate(faults):
        first = 40 * turn
        for number in range(first, first + 40):
            if number == first + 30:
                site.wait_for(first)
                fault()
            site.send("note", number, 0.1, countdown=number % 2 or None, ignore_result=True)
    site.wait_for(*range(40 * len(faults)))
    eventually(lambda: len(site.app.control.ping(timeout=3, limit=2)) == 2)
