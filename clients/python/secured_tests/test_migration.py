"""`celery migrate` between Redis and a mesh, and the guide's rolling deploy."""

import json
import random
import re
import threading
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from itertools import count

import pytest
import store
from celery import chord
from celery.contrib import migrate as library
from celery.result import AsyncResult
from conftest import HERE, WAIT_SECONDS, eventually
from kombu import Connection

from taskmesh import App, RefusedError
from taskmesh.celery.migration.destination import Destination
from taskmesh.celery.migration.mesh_source import MeshSource
from taskmesh.celery.migration.redis_source import RedisSource

MESH = "taskmesh://"
QUEUES = ("celery", "mail:bulk", "audit", "billing")
TOMORROW = datetime.now(UTC) + timedelta(days=1)
mesh = App()
# It would try to unsubscribe from a Redis that its test has stopped.
del AsyncResult.__del__


@pytest.fixture
def prefix():
    """Separates a test's queues from those of the others."""
    return f"t{uuid.uuid4().hex[:8]}-"


@pytest.fixture
def apps(redis_url, prefix):
    return [store.create(url, global_keyprefix=prefix) for url in (redis_url, MESH)]


def migrate(source, destination, **options):
    urls = (Connection(app.conf.broker_url) for app in (source, destination))
    options = {"ack_messages": True, "timeout": 0} | options
    return library.migrate_tasks(*urls, app=source, **options).count


def take_all(app):
    """Returns what a worker would see, by queue and in order."""

    def view(message):
        headers = {name: value for name, value in message.headers.items() if name != "redelivered"}
        properties = [message.properties[name] for name in ("priority", "correlation_id")]
        return headers, properties, message.content_type, message.body

    with app.connection_for_read() as connection:
        get = connection.default_channel.basic_get
        return {
            queue: list(map(view, iter(lambda queue=queue: get(queue, no_ack=True), None)))
            for queue in QUEUES
        }


def send_every_kind(app):
    def send(id, argument="", **options):
        app.send_task("note", [argument], task_id=id, reply_to="caller", **options)

    with app.connection() as connection:
        for queue in app.conf.task_queues:
            queue(connection.default_channel).declare()
    for n in range(120):
        send(f"plain{n}", priority=(0, 3, 6, 9)[n % 4])
    send("eta", queue="mail:bulk", eta=TOMORROW)
    send("large eta", "x" * 2_000_000, queue="mail:bulk", eta=TOMORROW + timedelta(hours=1))
    send("large", random.Random(1).randbytes(2_000_000), serializer="pickle")
    send("compressed", "é" * 1_000, compression="zlib")
    send("two queues", exchange="orders", routing_key="order.paid", queue="audit")


def test_a_round_trip_changes_no_message(apps, prefix):
    on_redis, on_mesh = apps
    send_every_kind(on_redis)
    expected = take_all(on_redis)
    send_every_kind(on_redis)
    mesh.queues.pause(f"{prefix}audit")

    assert migrate(on_redis, on_mesh) == 126
    assert not any(take_all(on_redis).values())
    assert len(list(mesh.list(status="scheduled", text="eta"))) >= 2
    assert migrate(on_mesh, on_redis) == 126

    assert migrate(on_mesh, on_redis) == 0
    assert take_all(on_redis) == expected


def test_a_copy_a_limit_and_a_filter_leave_the_rest(apps):
    for source, destination in (apps, apps[::-1]):
        for name in ("a", "a", "a", "b"):
            source.send_task(name, eta=TOMORROW)

        assert migrate(source, destination, ack_messages=False) == 4
        assert migrate(source, destination, tasks="b") == 1
        assert migrate(source, destination, limit=2) == 2
        assert migrate(source, destination) == 1
        assert migrate(destination, source, queues="celery:old") == 8
        assert migrate(source, destination, queues="celery") == 0
    with pytest.raises(RefusedError, match="old is not in task_queues"):
        migrate(*apps)


def fail(*_):
    raise OSError


def test_a_message_keeps_its_eta_if_the_destination_fails(apps, prefix, monkeypatch):
    on_redis, on_mesh = apps
    on_mesh.send_task("note", eta=TOMORROW)
    monkeypatch.setattr(Destination, "put", fail)

    with pytest.raises(OSError):
        migrate(on_mesh, on_redis)

    [task] = mesh.list(queue=f"{prefix}celery")
    assert abs(task.run_at - TOMORROW) < timedelta(milliseconds=1)


def test_a_killed_migration_resumes(apps, monkeypatch):
    on_redis, _ = apps
    ids = [on_redis.send_task("note", eta=eta).id for eta in (None, TOMORROW)]

    for kind, direction in ((RedisSource, apps), (MeshSource, apps[::-1])):
        # It has taken a message, and neither copies nor returns it.
        for owner, method in ((Destination, "put"), (kind, "_settle"), (kind, "close")):
            monkeypatch.setattr(owner, method, fail)
        with pytest.raises(OSError):
            migrate(*direction)
        monkeypatch.undo()
        assert migrate(*direction) == 2

    assert [headers["id"] for headers, *_ in take_all(on_redis)["celery"]] == ids


@pytest.mark.parametrize(
    ("is_back", "command"), [(False, "celery"), (True, "python -m taskmesh.celery")]
)
def test_the_command_fails_if_messages_remain(apps, prefix, shell, is_back, command):
    source, destination = apps[::-1] if is_back else apps
    for queue in ("celery", "celery", "undeclared"):
        source.send_task("note", queue=queue)
    urls = f"{source.conf.broker_url} {destination.conf.broker_url}"

    with source.connection_for_read() as connection:
        held = connection.default_channel.basic_get("celery")
        options = json.dumps({"global_keyprefix": prefix})
        output = shell.run(f"{command} -A store migrate {urls} -a -t 0", 1, OPTIONS=options)
        held.ack()

    assert "Moved 1 messages" in output
    assert "celery: 1 reserved" in output
    assert "undeclared is not in task_queues" in output


def test_a_task_that_a_lost_worker_had_acknowledged_does_not_move(apps, prefix, shell):
    on_redis, on_mesh = apps
    id, reserved = (on_mesh.send_task("note").id for _ in range(2))
    program = f"""
import os, store
channel = store.create("{MESH}", global_keyprefix="{prefix}").connection().default_channel
assert channel.basic_get("celery").task.forbid_redelivery() and channel.basic_get("celery")
os._exit(0)
"""
    shell.run('python -c "$PROGRAM"', PROGRAM=program)
    eventually(lambda: {mesh.find(text=one).status for one in (id, reserved)} == {"pending"})

    assert migrate(on_mesh, on_redis) == 1
    eventually(lambda: mesh.find(text=id).status == "dead")
    assert [headers["id"] for headers, *_ in take_all(on_redis)["celery"]] == [reserved]


class Load:
    """Publishes through whichever releases are live, and records what must run."""

    def __init__(self):
        self.releases, self.expected, self.is_stopped = [], [], threading.Event()

    def run(self):
        choose = random.Random(1).choice
        for n in count():
            if self.is_stopped.wait(0.2):
                return
            app = choose(self.releases)
            a, b, c = (app.tasks["note"].si(f"{n}{part}") for part in "abc")
            work, parts = choose(
                [
                    (a, "a"),
                    (a.clone(queue="mail:bulk", priority=3), "a"),
                    (a.clone(countdown=2), "a"),
                    (app.tasks["note_on_retry"].si(f"{n}a"), "a"),
                    (a | b, "ab"),
                    (chord([a, b], c, app=app), "abc"),
                ]
            )
            work.apply_async()
            self.expected += [f"{n}{part}" for part in parts]

    def wait_for_more(self):
        target = len(self.expected) + 10
        eventually(lambda: len(self.expected) >= target)


def test_every_task_runs_once_through_the_guides_deploy_and_its_rollback(shell, redis_url, prefix):
    guide = (HERE / "../../../docs/guide/celery.md").read_text()
    section = guide.partition("\n## Migration\n")[2].partition("\n## ")[0]
    save, move = (
        one.replace("shop", "store") for one in re.findall(r"```sh\n(.+?)```", section, re.DOTALL)
    )
    common = {"BACKEND": redis_url, "OPTIONS": json.dumps({"global_keyprefix": prefix})}
    apps = {url: store.create(url, redis_url, global_keyprefix=prefix) for url in (redis_url, MESH)}
    load, journal = Load(), shell.folder / "journal"
    journal.touch()

    def awaiting(worker, commands):
        """Remote control waits for a worker's reply instead of a fixed time."""
        patient = rf"\1 --destination {worker.name} --timeout {WAIT_SECONDS}"
        return re.sub(r"(inspect|control) --timeout \d+", patient, commands)

    def deploy(old, new, old_worker, queue):
        """`queue` has a backlog, because only the new worker consumes it."""
        backlog = [f"{queue}{n}" for n in range(5)]
        for entry in backlog:
            apps[old].send_task("note", [entry], queue=queue)
        revoked = apps[old].send_task("note", ["revoked"], queue=queue)
        apps[old].control.revoke(revoked.id, reply=True, limit=1, timeout=WAIT_SECONDS)

        worker = shell.worker(f"-c 2 -Q celery,mail:bulk,{queue}", BROKER=new, **common)
        for releases in ([old, new], [new]):
            load.releases = [apps[url] for url in releases]
            load.wait_for_more()
        shell.run(awaiting(old_worker, save), BROKER=old, **common)
        old_worker.terminate()
        assert old_worker.wait(WAIT_SECONDS) == 0
        shell.run(awaiting(worker, move), BROKER=new, OLD_BROKER=old, NEW_BROKER=new, **common)
        load.wait_for_more()
        return worker, backlog

    first = shell.worker("-c 2 -Q celery,mail:bulk", BROKER=redis_url, **common)
    tomorrow = apps[redis_url].send_task("note", ["tomorrow"], eta=TOMORROW)
    load.releases = [apps[redis_url]]
    with ThreadPoolExecutor() as pool:
        publishing = pool.submit(load.run)
        try:
            second, moved_in = deploy(redis_url, MESH, first, "imports")
            assert mesh.find(text=tomorrow.id).status == "scheduled"
            third, moved_back = deploy(MESH, redis_url, second, "exports")
        finally:
            load.is_stopped.set()
        publishing.result()

    expected = Counter([*load.expected, *moved_in, *moved_back])
    eventually(lambda: expected <= Counter(journal.read_text().split()))
    third.terminate()
    assert third.wait(WAIT_SECONDS) == 0
    assert Counter(journal.read_text().split()) == expected
    left = [headers["id"] for queue in take_all(apps[redis_url]).values() for headers, *_ in queue]
    assert left == [tomorrow.id]
    assert migrate(apps[MESH], apps[redis_url]) == 0
