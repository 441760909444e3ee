"""Connects the greenlets of gevent and eventlet to the native threads of this package.

gevent's locks work across native threads. eventlet's do not, so under eventlet a native thread must
leave every future, event and log handler to the hub that uses it.
"""

import _thread
import logging
import socket
import sys
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import cache, partial
from typing import Any

from .forks import PerProcess, close_on_fork

#: Calls a function with arguments, perhaps later. Any thread can use it.
Post = Callable[..., object]


def uses_gevent() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_anything_patched())


def uses_eventlet() -> bool:
    return bool(getattr(sys.modules.get("eventlet.patcher"), "already_patched", None))


def is_green() -> bool:
    return uses_gevent() or uses_eventlet()


def start_native_thread(function: Callable[[], object]) -> None:
    _unpatched("start_new_thread")(function, ())


def native_lock() -> _thread.LockType:
    """Waiting for it blocks the whole thread, and never switches to a hub."""
    lock: _thread.LockType = _unpatched("allocate_lock")()
    return lock


def _unpatched(name: str) -> Any:
    if uses_gevent():
        return sys.modules["gevent.monkey"].get_original("_thread", name)
    return getattr(_original("_thread") if uses_eventlet() else _thread, name)


def post_to_caller() -> Post:
    """Under eventlet, the result runs functions in the calling thread's hub, and otherwise at once."""
    if not uses_eventlet():
        return lambda function, *args: function(*args)
    local = _mailboxes.get()
    if not hasattr(local, "mailbox"):
        local.mailbox = _HubMailbox()
    post: Post = local.mailbox.post
    return post


def post_to_hub() -> Post:
    """Like `post_to_caller`, but also under gevent, whose queues belong to the hub that made them."""
    if not uses_gevent():
        return post_to_caller()
    from gevent import get_hub, spawn

    return partial(get_hub().loop.run_callback_threadsafe, spawn)


class Alarm:
    """An event of the calling thread or greenlet that any thread can set, with `ring`."""

    def __init__(self) -> None:
        self.event: Any
        post: Post
        if uses_gevent():
            from gevent import get_hub
            from gevent.event import Event

            self.event, post = Event(), get_hub().loop.run_callback_threadsafe
        elif uses_eventlet():
            from eventlet.green import threading as green_threading

            self.event, post = green_threading.Event(), post_to_caller()
        else:
            self.event, post = threading.Event(), post_to_caller()
        self._post = post

    def ring(self, *_: object) -> None:
        self._post(self.event.set)


def wait_for[T](future: Future[T]) -> T:
    """Blocks the calling thread or, under gevent and eventlet, only the calling greenlet."""
    if is_green():
        done = Alarm()
        future.add_done_callback(done.ring)
        # Without a timer, an otherwise idle hub would report a deadlock.
        while not done.event.wait(timeout=60):
            pass
    return future.result()


def forward_logs(post: Post) -> None:
    """Call it in a native thread under eventlet. The hub behind `post` then writes its logs."""
    _log_forwarding().post = post


@cache
def _log_forwarding() -> Any:
    local = _original("threading").local()

    def forward(record: logging.LogRecord) -> bool:
        if post := getattr(local, "post", None):
            post(logging.getLogger(record.name).handle, record)
        return post is None

    for name in ("taskmesh", "taskmesh.celery", "asyncio", "grpclib.protocol"):
        logging.getLogger(name).addFilter(forward)
    return local


class _HubMailbox:
    """eventlet has no thread-safe way to wake a hub, so a green thread waits on a socket."""

    def __init__(self) -> None:
        from eventlet import spawn_n

        self._calls: deque[tuple[Callable[..., object], tuple[object, ...]]] = deque()
        self._reader, self._writer = map(close_on_fork, socket.socketpair())
        for one in (self._reader, self._writer):
            one.setblocking(False)
        spawn_n(self._serve)

    def post(self, function: Callable[..., object], *args: object) -> None:
        self._calls.append((function, args))
        # If the socket is full, the reader is about to wake.
        with suppress(OSError):
            self._writer.send(b"\0")

    def _serve(self) -> None:
        from eventlet import spawn_n
        from eventlet.hubs import trampoline

        # In a forked child, the descriptor is no longer a socket.
        with suppress(OSError):
            while True:
                trampoline(self._reader, read=True)
                with suppress(BlockingIOError):
                    self._reader.recv(4_096)
                while self._calls:
                    function, args = self._calls.popleft()
                    spawn_n(function, *args)


def _original(module: str) -> Any:
    return sys.modules["eventlet.patcher"].original(module)


#: By native thread.
_mailboxes: PerProcess[Any] = PerProcess(lambda: _original("threading").local())
