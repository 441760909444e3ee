"""A node that sends scripted messages, and records what the worker sends."""

import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from queue import Empty, SimpleQueue

import grpc
from conftest import eventually

from taskmesh.gen.external_worker_service_pb2 import WorkResponse
from taskmesh.gen.external_worker_service_pb2_grpc import (
    add_ExternalWorkerServiceServicer_to_server,
)
from taskmesh.gen.presence_service_pb2 import HoldResponse
from taskmesh.gen.presence_service_pb2_grpc import (
    PresenceServiceServicer,
    add_PresenceServiceServicer_to_server,
)

LEASE_MS = 600_000
SILENCE_SECONDS = 3


class Node(PresenceServiceServicer):
    def __init__(self):
        self.hello, self.reports, self.pings = None, {}, 0
        self.breaks_presence, self.lease_ms = False, LEASE_MS
        self.recall_index = self.recalled_index = 0
        #: What each grant permits, and the recalled tasks that the latest keepalive lists.
        self.permit, self.running, self.keepalives = {"permit_ms": LEASE_MS}, [], 0
        #: The minimum round trip of a keepalive.
        self.delay_seconds = 0
        #: A task that arrives only after the first grant to a draining worker.
        self.in_flight = None
        #: The task IDs in each message with reports.
        self.report_batches = []
        self.may_welcome = True
        #: Granted to a steady worker, as in a large fleet.
        self.idle_ms = self.reconnect_ms = None
        #: The connection of each presence stream.
        self.witnessed_peers = []
        self.silent_streams = 0
        self.progress = []

    def Work(self, requests, _):
        outbox = self.outbox = SimpleQueue()

        def read():
            with suppress(grpc.RpcError):
                for request in requests:
                    if request.HasField("hello"):
                        self.hello = request.hello
                    if request.HasField("keepalive"):
                        lease = {"sequence": request.keepalive.sequence, "lease_ms": self.lease_ms}
                        time.sleep(self.delay_seconds)
                        lease |= {"recall_index": self.recall_index, "permit": self.permit}
                        if request.keepalive.steady:
                            lease |= {"idle_ms": self.idle_ms, "reconnect_ms": self.reconnect_ms}
                        late = self.in_flight if self.hello.draining else None
                        lease["has_tasks"] = late is not None and late not in self.reports
                        outbox.put(WorkResponse(lease=lease))
                        if lease["has_tasks"]:
                            self.assign(late, "ignore", seconds=0)
                        self.running = list(request.keepalive.permit.running_task_ids)
                        self.keepalives += 1
                        self.recalled_index = request.keepalive.recalled_index
                    self.progress += [one.percent for one in request.progress.tasks]
                    if ids := [one.task_id for one in request.reports.reports]:
                        self.report_batches.append(ids)
                    self.reports |= {one.task_id: one for one in request.reports.reports}
            outbox.put(None)

        threading.Thread(target=read, daemon=True).start()
        eventually("the node may send its welcome", lambda: self.may_welcome)
        yield WorkResponse(welcome={"lease_ms": LEASE_MS, "fast_takeover": True})
        yield from iter(outbox.get, None)

    def Hold(self, requests, context):
        self.witnessed_peers.append(context.peer())
        pings = SimpleQueue()

        def read():
            with suppress(grpc.RpcError):
                for ping in requests:
                    pings.put(ping)

        threading.Thread(target=read, daemon=True).start()
        # Like a real node, it ends a silent stream with status OK.
        with suppress(Empty):
            while pings.get(timeout=SILENCE_SECONDS):
                if self.breaks_presence:
                    context.abort(grpc.StatusCode.UNAVAILABLE, "reset")
                self.pings += 1
                yield HoldResponse(vouches=True)
        self.silent_streams += 1

    def assign(self, id, type, timeout_ms=0, fence=1, prefetched=False, key=None, **data):
        task = {"task_id": id, "fence": fence, "type": type, "timeout_ms": timeout_ms}
        task |= {"prefetched": prefetched, "data": json.dumps(data)}
        task |= {"concurrency_key": key, "ordered": key is not None}
        self.outbox.put(WorkResponse(assignments={"tasks": [task]}))

    def prefetch(self, id, type, **options):
        self.assign(id, type, prefetched=True, **options)

    def end(self, id, fence=1):
        self.outbox.put(WorkResponse(endings={"attempts": [{"task_id": id, "fence": fence}]}))

    def round_trips(self):
        """Returns once the worker has reacted to everything that was sent so far."""
        count = self.keepalives + 2
        eventually("two more keepalives arrive", lambda: self.keepalives >= count)

    def report(self, id):
        return eventually(f"{id} is reported", lambda: self.reports.get(id))


@contextmanager
def scripted_node(monkeypatch):
    node, server = Node(), grpc.server(ThreadPoolExecutor(8))
    add_ExternalWorkerServiceServicer_to_server(node, server)
    add_PresenceServiceServicer_to_server(node, server)
    monkeypatch.setenv("TASKMESH_NODES", f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}")
    server.start()
    yield node
    server.stop(None)
