"""The entry point of a pool process, and the format of its messages."""

import importlib
import logging
import math
import os
import pickle
import signal
import socket
import struct
import sys
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from types import ModuleType
from typing import NamedTuple

from ..client.app import FALLBACK, App
from ..client.batch import BatchContext
from ..errors import invalid
from ..gen.external_worker_service_pb2 import TaskToRun
from ..gen.task_log_pb2 import TaskLogLine
from ..gen.worker_service_pb2 import TaskReport
from ..progress import Progress
from ..steps.current_task import CurrentTask
from ..tracing import export_spans, is_tracing
from ..transport import forks
from ..transport.known_members import remember_members
from ..transport.writer import Writer
from .attempt import UNSTARTED, Outcome, current_task_of, logged_failure, run_function
from .attempt_scope import AttemptScope, flush_before_exit, flush_errors
from .batch_call import BatchCall
from .task_log import TaskLogHandler

LOG_FORMAT = "%(asctime)s %(levelname)s %(name)s: %(message)s"
LENGTH_FORMAT = struct.Struct("I")
#: A time on the monotonic clock, which all processes share.
DEADLINE_FORMAT = struct.Struct("d")
#: Asks the running workflow to give up its slot.
DEADLOCK_FRAME = LENGTH_FORMAT.pack(0)
UPDATE_SECONDS = 0.1
#: A handler that streams faster than the worker reads is slowed down, so that leases are renewed.
MAX_UNSENT_CHUNKS = 1_000
EXPORT_INTERVAL_SECONDS = 0.2


def frame(message: object) -> bytes:
    data = pickle.dumps(message)
    return LENGTH_FORMAT.pack(len(data)) + data


#: Sent at the start, and after the outcome of a failed attempt.
READY_FRAME = frame("ready")


class RunState(NamedTuple):
    """What the worker must know to stop a pool process, and to report for it."""

    has_waited_for_memory: bool = False
    resets_attempts: bool = False
    awaited_child: str = ""
    user: str = ""


class Output(NamedTuple):
    """What a task has written since the previous message."""

    progress: Progress | None
    lines: list[bytes]
    chunks: list[bytes]

    @classmethod
    def take_from(cls, task: CurrentTask, chunks: deque[bytes]) -> Output:
        lines = [task.lines.popleft().SerializeToString() for _ in range(len(task.lines))]
        return cls(task._take_progress(), lines, [chunks.popleft() for _ in range(len(chunks))])

    def add_to(self, task: CurrentTask) -> None:
        task.lines.extend(map(TaskLogLine.FromString, self.lines))
        if self.progress is not None:
            task._unsent_progress.append(self.progress)
        for chunk in self.chunks:
            task._on_chunk(chunk)


@dataclass(frozen=True)
class AppLocation:
    """What a new interpreter must import to get an App with all its tasks."""

    #: The module and name of each global variable that holds the App.
    variables: list[tuple[str, str]]
    task_modules: list[str]
    #: The test mesh that the App is redirected to, if any.
    test_nodes: tuple[str, ...]
    #: Prepares a framework that the imports depend on.
    setup: Callable[[], object] | None

    @classmethod
    def of(cls, app: App) -> AppLocation:
        variables = [
            (module_name, name)
            for module_name, module in sys.modules.copy().items()
            if type(module) is ModuleType
            for name, value in vars(module).copy().items()
            if value is app
        ]
        if not variables:
            raise invalid("pool", '"process" requires the App to be a global variable of a module')
        modules = [task.function.__module__ for task in app.tasks.values()]
        middleware = [*app._worker_chain.modules, *app._client_chain.modules]
        hooks = [getattr(hook, "__module__", __name__) for hook in app._process_hooks]
        return cls(variables, middleware + hooks + modules, app._test_nodes, app._pool_setup())

    def load(self) -> App:
        if self.setup is not None:
            self.setup()
        # sys.modules lists a module after those that it imports, so this starts at the entry point.
        found = [
            getattr(importlib.import_module(module_name), name, None)
            for module_name, name in self.variables[::-1]
        ]
        for module in self.task_modules:
            importlib.import_module(module)
        for app in found:
            if isinstance(app, App):
                return app
        raise invalid(
            "pool", '"process" requires the App to be created when its module is imported'
        )


def serve(
    location: AppLocation, sock: socket.socket, watchdog_socket: socket.socket, level: int
) -> None:
    os.setsid()
    Writer.is_process_dedicated = True
    # A service manager may signal every process, but the worker decides when tasks stop.
    # Unlike SIG_IGN, a handler is not inherited by programs that a task runs.
    for number in forks.STOP_SIGNALS:
        signal.signal(number, lambda *_: None)
    sock.set_inheritable(False)
    sock.setblocking(True)
    forks.close_on_fork(sock)
    if os.fork() == 0:
        run_watchdog(watchdog_socket)
    watchdog_socket.close()
    forks.workers.add(sock)
    redirection = ExitStack()
    try:
        app = location.load()
        logging.basicConfig(level=level, format=LOG_FORMAT)
        if location.test_nodes:
            redirection.enter_context(app._redirected(location.test_nodes))
        app._start_process()
    except Exception:
        # Exit before the socket closes, so that the worker does not kill the process mid-message.
        traceback.print_exc()
        os._exit(1)
    logging.getLogger().addHandler(TaskLogHandler())
    updates = Updates(sock)
    has_spans = threading.Event()
    if is_tracing():
        threading.Thread(
            target=export_loop, args=(has_spans,), name="taskmesh-spans", daemon=True
        ).start()
    sock.sendall(READY_FRAME)
    with redirection, sock.makefile("rb") as requests:
        while header := requests.read(LENGTH_FORMAT.size):
            if header == DEADLOCK_FRAME:
                continue  # Its task has finished.
            data = requests.read(*LENGTH_FORMAT.unpack(header))
            tasks, start_limit, seeds, members = pickle.loads(data)
            remember_members(seeds, members)
            outcomes = run(app, list(map(TaskToRun.FromString, tasks)), start_limit, updates)
            has_spans.set()
            if any("failure" in one for one in outcomes):
                # The next task could crash the process before the error is sent.
                flush_errors()
                sock.sendall(READY_FRAME)
    flush_before_exit()
    os._exit(0)


def export_loop(has_spans: threading.Event) -> None:
    """A later task's timeout kills the process, so spans cannot wait for the application's batch."""
    while has_spans.wait():
        has_spans.clear()
        export_spans()
        time.sleep(EXPORT_INTERVAL_SECONDS)


def run_watchdog(watchdog_socket: socket.socket) -> None:
    """Kills the process group when the worker dies or its lease expires.

    This is a separate process, because a task that holds the GIL would block a thread.
    """
    try:
        watchdog_socket.settimeout(None)
        while data := watchdog_socket.recv(1024 * DEADLINE_FORMAT.size):
            (deadline,) = DEADLINE_FORMAT.unpack(data[-DEADLINE_FORMAT.size :])
            seconds = max(0, deadline - time.monotonic())
            watchdog_socket.settimeout(None if seconds == math.inf else seconds)
    finally:
        os.killpg(0, signal.SIGKILL)


class Updates:
    """Sends the output of the running task or batch periodically, and then the outcomes."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
        self._attempts: Sequence[tuple[AttemptScope, CurrentTask]] = ()
        #: The unsent chunks of each attempt, which do not wait for the next period.
        self._chunks: list[deque[bytes]] = []
        self._has_chunks = threading.Event()
        self._state = RunState()
        self._is_running = threading.Event()
        #: Ensures that no update follows the outcome.
        self._lock = threading.Lock()
        threading.Thread(target=self._send_loop, name="taskmesh-updates", daemon=True).start()

    def is_draining(self) -> bool:
        """The worker closes its side of the socket when it starts to shut down."""
        try:
            return not self._socket.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except BlockingIOError:
            return False

    def begin(self, attempts: Sequence[tuple[AttemptScope, CurrentTask]]) -> None:
        self._attempts, self._state = attempts, RunState()
        self._chunks = [deque() for _ in attempts]
        for (_, current), chunks in zip(attempts, self._chunks, strict=True):
            current._on_chunk = partial(self._add_chunk, chunks)
        self._is_running.set()

    def _add_chunk(self, chunks: deque[bytes], chunk: bytes) -> None:
        chunks.append(chunk)
        self._has_chunks.set()
        while len(chunks) > MAX_UNSENT_CHUNKS and self._is_running.is_set():
            time.sleep(0.001)

    def finish(self, outcomes: Sequence[Outcome]) -> None:
        with self._lock:
            self._is_running.clear()
            # A thread may outlive its task, and nothing would send its chunks.
            for _, current in self._attempts:
                current._on_chunk = bool
            self._send([TaskReport(**one).SerializeToString() for one in outcomes])

    def send(self) -> None:
        with self._lock:
            if self._is_running.is_set():
                self._send([])
                self._receive_deadlock()

    def _receive_deadlock(self) -> None:
        """The worker sends nothing else while a task runs."""
        engine = self._attempts[0][1]._engine
        with suppress(BlockingIOError):
            if engine and self._socket.recv(len(DEADLOCK_FRAME), socket.MSG_DONTWAIT):
                engine.on_deadlock()

    def _send_loop(self) -> None:
        while self._is_running.wait():
            self._has_chunks.wait(UPDATE_SECONDS)
            self._has_chunks.clear()
            self.send()

    def _send(self, outcomes: list[bytes]) -> None:
        outputs = [
            Output.take_from(task, chunks)
            for (_, task), chunks in zip(self._attempts, self._chunks, strict=True)
        ]
        scope, current = self._attempts[0]
        state = RunState(
            current._has_waited_for_memory,
            current._resets_attempts,
            current._awaited_child,
            scope.user,
        )
        if outcomes or state != self._state or any(map(any, outputs)):
            self._state = state
            self._socket.sendall(frame((outputs, state, outcomes, resident_bytes())))


def run(app: App, tasks: list[TaskToRun], start_limit: float, updates: Updates) -> list[Outcome]:
    attempts = [(AttemptScope(one), current_task_of(one)) for one in tasks]
    scope, current = attempts[0]
    current.is_draining = updates.is_draining
    updates.begin(attempts)
    task = app.tasks.get(current.name) or app.tasks.get(FALLBACK)
    outcomes: list[Outcome]
    if time.monotonic() >= start_limit:
        outcomes = [{"handed_back": UNSTARTED}] * len(tasks)
    elif task and task._batch:
        outcomes = BatchCall(task, BatchContext(), attempts).run_function()
    elif task and len(tasks) == 1:
        outcomes = [run_function(task, scope, current, updates.send)]
    else:
        outcomes = [not_imported(one) for one, _ in attempts]
    # The process may be killed as soon as the outcome arrives.
    sys.stdout.flush()
    updates.finish(outcomes)
    return outcomes


def not_imported(scope: AttemptScope) -> Outcome:
    message = f"the process pool requires {scope.assigned.type} to be declared at import time"
    with scope.entered():
        return logged_failure(scope, "TaskNotImported", message)


def resident_bytes() -> int:
    """Current usage on Linux, and peak usage elsewhere."""
    import resource

    if sys.platform == "linux":
        with open("/proc/self/statm", "rb", buffering=0) as statm:
            return int(statm.read(256).split()[1]) * resource.getpagesize()
    unit = 1 if sys.platform == "darwin" else 1024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit
