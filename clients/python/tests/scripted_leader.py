"""Nodes that record the writes they receive, and respond when a test lets them."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from queue import SimpleQueue
from typing import Any

import grpc

from taskmesh.gen import cluster_service_pb2_grpc as cluster_grpc
from taskmesh.gen import task_service_pb2 as messages
from taskmesh.gen import task_service_pb2_grpc as task_grpc
from taskmesh.gen.cluster_service_pb2 import GetClusterResponse
from taskmesh.times import now_ms


@dataclass
class Stream:
    size_bytes: int = 0
    is_half_closed: bool = False
    has_ended: threading.Event = field(default_factory=threading.Event)
    #: Responses. A status code ends the stream with that status.
    outbox: SimpleQueue = field(default_factory=SimpleQueue)


@dataclass
class Call:
    request: Any
    #: None for a unary call.
    stream: Stream | None = None
    timeout_ms: int = 0
    id: int = 0


class Leader(task_grpc.TaskServiceServicer, cluster_grpc.ClusterServiceServicer):
    def __init__(self) -> None:
        self.version, self.term, self.credit_bytes = 9, 1, None
        #: The member addresses that it reports.
        self.members: list[str] = []
        self.calls: list[Call] = []
        self.streams: list[Stream] = []
        #: The number of GetCluster calls.
        self.cluster_queries = 0
        #: While this is true, streamed calls get no response until `respond` or `release`.
        self.is_holding = False
        self.held: list[Call] = []
        #: While this is true, a stream's headers wait for its first response or its status.
        self.delays_headers = False
        self._lock = threading.RLock()
        self.server = grpc.server(ThreadPoolExecutor(32))
        task_grpc.add_TaskServiceServicer_to_server(self, self.server)
        cluster_grpc.add_ClusterServiceServicer_to_server(self, self.server)
        self.address = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        self.leader_address = self.address
        self.server.start()

    @property
    def items(self) -> list[messages.SubmitTaskRequest]:
        return [item for call in self.calls for item in call.request.items]

    def respond(self, call: Call, **outcome: Any) -> None:
        with self._lock:
            self.held = [other for other in self.held if other is not call]
        is_steps = isinstance(call.request, messages.RecordStepsRequest)
        envelope = messages.StreamStepsResponse if is_steps else messages.StreamSubmissionsResponse
        outcome = outcome or {"response": self._response_to(call.request)}
        call.stream.outbox.put(envelope(id=call.id, **outcome))
        self._end_if_finished(call.stream)

    def stop_holding(self) -> None:
        """Responds to later calls, but not to those that are already held."""
        with self._lock:
            self.is_holding = False

    def release(self) -> None:
        with self._lock:
            self.is_holding = False
            for call in self.held:
                self.respond(call)

    def GetCluster(self, request, context):
        self.cluster_queries += 1
        return GetClusterResponse(
            leader_address=self.leader_address,
            term=self.term,
            version=self.version,
            now_ms=now_ms(),
            members=[{"address": address} for address in self.members],
        )

    def SubmitTasks(self, request, context):
        self.calls.append(Call(request))
        return self._response_to(request)

    def StreamSubmissions(self, requests, context):
        self.streams.append(stream := Stream())
        context.add_callback(stream.has_ended.set)
        threading.Thread(target=self._read, args=(requests, stream), daemon=True).start()
        if self.delays_headers:
            stream.outbox.put(stream.outbox.get())
        context.send_initial_metadata(())
        for response in iter(stream.outbox.get, None):
            if isinstance(response, grpc.StatusCode):
                context.abort(response, "scripted")
            yield response

    RecordSteps, StreamSteps = SubmitTasks, StreamSubmissions

    def _read(self, requests, stream: Stream) -> None:
        with suppress(grpc.RpcError):
            for message in requests:
                stream.size_bytes += 5 + message.ByteSize()
                call = Call(message.request, stream, message.timeout_ms, message.id)
                with self._lock:
                    self.held.append(call)
                    self.calls.append(call)
                    if not self.is_holding:
                        self.respond(call)
            stream.is_half_closed = True
            self._end_if_finished(stream)
            return
        stream.outbox.put(None)

    def _end_if_finished(self, stream: Stream) -> None:
        with self._lock:
            if stream.is_half_closed and all(call.stream is not stream for call in self.held):
                stream.outbox.put(None)

    def _response_to(self, request):
        if isinstance(request, messages.RecordStepsRequest):
            problem = {"code": "already_ended", "http_status": 409}
            ended = [at for at, step in enumerate(request.steps) if step.task_id == "ended"]
            rejected = [{"position": at, "problem": problem} for at in ended]
            return messages.RecordStepsResponse(rejected=rejected, credit_bytes=self.credit_bytes)
        results = [
            {"like": 0}
            if at > 0 and request.brief and not request.resend
            else {"submitted": {"task": {"id": item.id}, "created": not request.resend, "index": 7}}
            for at, item in enumerate(request.items)
        ]
        return messages.SubmitTasksResponse(results=results, credit_bytes=self.credit_bytes)

    def stop(self) -> None:
        for stream in self.streams:
            stream.outbox.put(None)
        self.server.stop(None).wait()
