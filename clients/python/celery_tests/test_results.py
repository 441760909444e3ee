"""The result backend, called as Celery's clients and workers call it. It needs no worker."""

import json
import os
import pickle
import subprocess
import sys
import time
import urllib.request
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import redis
from celery import Celery, Signature
from celery.app.task import Context
from celery.exceptions import ChordError, TimeoutError
from kombu.exceptions import EncodeError

from taskmesh import RefusedError, Store, Tls
from taskmesh.celery import backend as backend_module
from taskmesh.celery import result_consumer
from taskmesh.celery.connection import client_for, settings_of
from taskmesh.transport.target import target_of

URL = ";".join(f"taskmesh://{node}" for node in os.environ["TASKMESH_NODES"].split(","))
TIMEOUT = 60


def new_app(**settings: Any) -> Celery:
    url = f"{URL}?timeout={TIMEOUT}&queue=results-{uuid.uuid4().hex}"
    app = Celery(broker="memory://", backend=url, set_as_current=False)
    app.conf.update(settings)
    return app


def eventually(probe: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not probe():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def in_turn(*actions: Callable[[], object]) -> Callable[..., object]:
    """A callback that runs the next action each time."""
    remaining = iter(actions)
    return lambda *_: next(remaining, lambda: None)()


@pytest.mark.parametrize(
    ("serializer", "value"),
    [("json", {"é": [1, None]}), ("json", "x" * 3_000_000), ("pickle", {os.urandom(50_000)})],
    ids=["small", "compressed", "binary"],
)
def test_a_waiting_caller_receives_the_value(serializer: str, value: Any) -> None:
    app, id = new_app(result_serializer=serializer, accept_content=[serializer]), uuid.uuid4()
    finish = in_turn(lambda: app.backend.mark_as_done(str(id), value))
    assert app.AsyncResult(id).get(TIMEOUT, on_interval=finish) == value
    assert app.AsyncResult(id).get(timeout=0) == value


def test_progress_arrives_without_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    app, seen = new_app(), []
    result = app.AsyncResult("a")

    def work() -> None:
        monkeypatch.setattr(Store, "query", lambda *_: pytest.fail("it polled"))
        for percent in (10, 90):
            app.backend.store_result("a", percent, "PROGRESS")
        app.backend.mark_as_done("a", 100)

    result.get(TIMEOUT, on_interval=in_turn(work), on_message=seen.append)
    assert [meta["result"] for meta in seen] == [10, 90, 100]


def test_only_a_success_is_final() -> None:
    app = new_app()
    app.backend.mark_as_failure("a", KeyError("k"))
    with pytest.raises(KeyError):
        app.AsyncResult("a").get(TIMEOUT)
    app.backend.mark_as_done("a", 1)
    app.backend.mark_as_failure("a", KeyError("late"))
    assert app.AsyncResult("a").get(TIMEOUT) == 1
    app.AsyncResult("a").forget()
    assert app.backend.store.scan(app.backend.queue, "") == {}


def test_results_expire() -> None:
    app = new_app(result_expires=0.2, result_failure_expires=0)
    app.backend.mark_as_failure("failed", KeyError())
    app.backend.mark_as_done("done", 1)
    eventually(lambda: app.AsyncResult("done").state == "PENDING")
    assert app.AsyncResult("failed").state == "FAILURE"


def test_an_oversized_outcome_becomes_a_failure() -> None:
    app, noise = new_app(), os.urandom(900_000).hex()
    with pytest.raises(EncodeError, match="return a reference"):
        app.backend.mark_as_done("a", noise)
    app.backend.mark_as_failure("a", ValueError(noise))
    with pytest.raises(EncodeError, match="at most 1048576"):
        app.AsyncResult("a").get(TIMEOUT)


def test_threads_share_a_backend() -> None:
    app = new_app(result_backend_thread_safe=True)
    results = [app.AsyncResult(str(number)) for number in range(20)]
    with ThreadPoolExecutor(20) as pool:
        values = pool.map(lambda result: result.get(TIMEOUT), results)
        for number in range(20):
            app.backend.mark_as_done(str(number), number)
        assert list(values) == list(range(20))
    assert app.backend.result_consumer._waits == {}


@pytest.mark.parametrize("cause", ["idle", "events_gone"])
def test_a_wait_outlives_its_subscription(cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    app = new_app()
    group = app.GroupResult("g", [app.AsyncResult("a")])
    with pytest.raises(TimeoutError):
        group.get(timeout=0.5)
    feed = app.backend.result_consumer._feed.get()
    if cause == "idle":
        monkeypatch.setattr(result_consumer, "IDLE_SECONDS", 0)
    else:
        feed._close(RefusedError(cause, ""))
    app.backend.mark_as_done("a", 1)
    eventually(lambda: not feed._is_open)
    assert group.get(TIMEOUT) == [1]
    assert app.GroupResult("g", [app.AsyncResult("a")]).get(timeout=0) == [1]


PROGRAM = """
import os, sys, celery, taskmesh.celery
app = celery.Celery(broker="memory://", backend=sys.argv[1])
def wait(id):
    finish = lambda: app.backend.mark_as_done(id, id)
    assert app.AsyncResult(id).get(60, on_interval=finish) == id
"""
HOSTS = {
    "fork": f"{PROGRAM}wait('a')\nif os.fork(): sys.exit(os.wait()[1] != 0)\nwait('b')",
    "gevent": f"import gevent.monkey; gevent.monkey.patch_all(){PROGRAM}"
    "gevent.joinall([gevent.spawn(wait, str(n)) for n in range(20)], raise_error=True)",
}


@pytest.mark.parametrize("host", HOSTS)
def test_waits_under(host: str) -> None:
    command = [sys.executable, "-c", HOSTS[host], new_app().backend.url]
    subprocess.run(command, check=True, timeout=2 * TIMEOUT)


class Chord:
    """A chord of the tasks t0 to t2, which records the arguments with which its body is sent."""

    def __init__(self) -> None:
        self.app = new_app(result_expires=600)
        self.backend, self.sent = self.app.backend, []
        self.body = Signature("body", options={"task_id": "body"}, app=self.app)
        self.body.delay = self.sent.append
        self.header = [self.app.AsyncResult(f"t{index}") for index in range(3)]

    def start(self) -> None:
        self.backend.apply_chord(("g", self.header), self.body)
        self.backend.set_chord_size("g", 3)

    def finish(self, *indexes: int, error: Exception | None = None) -> None:
        for index in indexes:
            request = Context(id=f"t{index}", group="g", group_index=index, chord=self.body)
            if error:
                self.backend.mark_as_failure(request.id, error, request=request)
            else:
                self.backend.mark_as_done(request.id, index, request)


@pytest.fixture
def chord() -> Chord:
    started = Chord()
    started.start()
    return started


def test_a_redelivered_header_task_counts_once(chord: Chord) -> None:
    chord.finish(2, 2, 0, 0)
    assert chord.sent == []
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(chord.finish, [1, 1, 1, 1, 0, 2, 1, 1]))
    chord.finish(0, 1, 2)
    assert chord.sent == [[0, 1, 2]]
    assert [task.result for task in chord.header] == [0, 1, 2]
    assert list(chord.backend.store.scan(chord.backend.queue, "chord")) == ["chord-unlock-g/done"]


def test_a_redelivery_sends_the_body_after_a_crash(
    chord: Chord, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr(backend_module, "CLAIM_SECONDS", 0.3)
        patch.setattr(chord.body, "delay", sys.exit)
        chord.finish(0, 1, 2)
    chord.finish(2)
    assert chord.sent == [[0, 1, 2]]


def test_a_chord_can_grow_and_run_again_with_groups(chord: Chord) -> None:
    chord.backend.add_to_chord("g", chord.app.AsyncResult("t10"))
    chord.finish(10, 0, 1, 2)
    chord.header[1:] = [chord.app.GroupResult("inner", chord.header[1:])]
    chord.start()
    chord.finish(0, 1, 2)
    assert chord.sent == [[0, 1, 2, 10], [0, [1, 2]]]


def test_a_failed_header_task_fails_the_body(chord: Chord) -> None:
    chord.finish(1, error=KeyError("k"))
    chord.finish(0, 2)
    with pytest.raises(ChordError, match="t1 raised KeyError"):
        chord.app.AsyncResult("body").get(TIMEOUT)
    assert chord.sent == []


def http(path: str, body: object = None) -> Any:
    token, data = os.environ["TASKMESH_TOKEN"], json.dumps(body).encode() if body else None
    headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
    request = urllib.request.Request(os.environ["TASKMESH_URL"] + path, data, headers)
    with urllib.request.urlopen(request, timeout=TIMEOUT) as response:
        return json.load(response)


def test_a_chord_and_a_wait_survive_failures(chord: Chord) -> None:
    def fail_and_finish() -> None:
        leader = http("/cluster")["leader"]["id"]
        http(f"/chaos/nodes/{leader}", {"action": "kill", "forMs": 1_000})
        chord.finish(1)
        redis.Redis.from_url(os.environ["TASKMESH_TEST_MESH_REDIS"]).flushall()
        chord.finish(2)

    chord.finish(0)
    assert chord.header[2].get(2 * TIMEOUT, on_interval=in_turn(fail_and_finish)) == 2
    assert chord.header[0].result == 0
    assert chord.sent == [[0, 1, 2]]


def test_a_token_needs_only_the_backends_queue() -> None:
    app = new_app(result_backend_transport_options={"token": os.environ["TASKMESH_MAIL_TOKEN"]})
    with pytest.raises(RefusedError, match=app.backend.queue):
        app.backend.mark_as_done("a", 1)
    backend, id = backend_module.Backend(app=app, url=f"{URL}?queue=mail"), str(uuid.uuid4())
    finish = in_turn(lambda: backend.mark_as_done(id, 1))
    assert app.AsyncResult(id, backend=backend).get(TIMEOUT, on_interval=finish) == 1


def test_urls_and_options_merge() -> None:
    url = "taskmesh://:s%2Fcret@a;taskmesh://[::1]:2//?tls=certs&tls_key=k"
    settings = settings_of(url, {"nodes": ["c:3"], "token": "other"})
    assert (settings["nodes"], settings["token"]) == (["[::1]:2", "a:50051", "c:3"], "s/cret")
    files = Tls.of("certs")
    assert target_of(settings).tls == Tls(files.ca, files.certificate, "k")
    backend = pickle.loads(pickle.dumps(backend_module.Backend(app=new_app(), url=url)))
    assert backend.as_uri() == url.replace("s%2Fcret", "**").replace("key=k", "key=**")


@pytest.mark.parametrize(
    ("rest", "field"),
    [
        ("a:1,b:2", "url"),
        ("a/1", "url"),
        ("secret@a", "url"),
        ("a?tsl=certs", "tsl"),
        ("a?timeout=soon", "timeout"),
        ("a?insecure=maybe", "insecure"),
        ("a?tls_ca=ca.crt&tls_key=k", "tls"),
        ("a?tls_certificate=c&tls_key=k", "tls_ca"),
    ],
)
def test_an_invalid_url_names_the_field(rest: str, field: str) -> None:
    with pytest.raises(RefusedError) as raised:
        client_for(settings_of(f"taskmesh://{rest}"))
    assert raised.value.field == field
