"""Where a consumer connects, what it leaves behind, and how it batches early acknowledgements and reports."""

import gc
import os
import weakref
from contextlib import closing
from queue import SimpleQueue

from conftest import eventually
from scripted_leader import Leader
from scripted_node import scripted_node

from taskmesh import App
from taskmesh.worker import consumer

WAIT_SECONDS = 30


def test_reports_join_the_acknowledgements_only_while_tasks_are_reserved(monkeypatch):
    monkeypatch.setattr(consumer, "FINAL_BATCH_SECONDS", 600)
    monkeypatch.setattr("sys.setswitchinterval", lambda _: None)
    inbox, steps = SimpleQueue(), []

    async def record_step(step):
        steps.append(step.task_id)

    with scripted_node(monkeypatch) as node, closing(App()) as app:
        monkeypatch.setattr(app.connection, "record_step", record_step)
        relay = consumer.Consumer(app, ["default"], inbox.put, inbox.put)._worker
        node.round_trips()
        for id in "abcdef":
            node.assign(id, "test")
        a, b, late, running, last, _ = (inbox.get(timeout=WAIT_SECONDS) for _ in range(6))

        for task in (a, b):
            task.forbid_redelivery_soon()
            task.complete()
        late.complete()
        node.report(late.id)
        running.forbid_redelivery_soon()
        last.forbid_redelivery_soon()
        last.complete()
        node.report(last.id)
        app.connection.background.loop.call_soon_threadsafe(relay._send_batch)
        node.report(b.id)

        assert node.report_batches[:3] == [[late.id], [last.id], [a.id, b.id]]
        assert steps == [running.id]


def test_a_consumer_attaches_to_the_leader_that_its_client_has_reached(monkeypatch, request):
    monkeypatch.setattr("sys.setswitchinterval", lambda _: None)
    follower = Leader()
    request.addfinalizer(follower.stop)

    async def discover():
        await app.connection.mesh.reachable_node()
        return app.connection.mesh.connected_leader

    with scripted_node(monkeypatch) as leader, closing(App(follower.address)) as app:
        follower.leader_address = os.environ["TASKMESH_NODES"]
        follower.members = [follower.leader_address]
        eventually("the client reaches the leader", lambda: app.connection.run(discover()))

        consumer.Consumer(app, ["default"], print, print)

        eventually("the leader receives the hello", lambda: leader.hello)


def test_a_stopped_consumer_is_freed_before_its_lease_ends(monkeypatch):
    monkeypatch.setattr("sys.setswitchinterval", lambda _: None)
    inbox = SimpleQueue()
    with scripted_node(monkeypatch) as node, closing(App()) as app:
        stopped = consumer.Consumer(app, ["default"], inbox.put, inbox.put)
        node.round_trips()
        session = weakref.ref(stopped._worker._session)
        stopped.stop()
        del stopped

        def is_freed():
            gc.collect()
            return session() is None

        eventually("the session is freed", is_freed)
