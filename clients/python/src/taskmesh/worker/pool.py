"""Supervises the processes that run synchronous tasks. Runs in the background loop."""

import asyncio
import logging
import math
import multiprocessing
import os
import pickle
import signal
import socket
import sys
from contextlib import suppress
from typing import Any

from ..client.app import App, Task
from ..errors import invalid, is_retryable
from ..gen.worker_service_pb2 import TaskReport
from ..transport.dial import seeds_of
from ..transport.forks import close_on_fork
from ..transport.known_members import known_members
from .attempt import LEASE_EXPIRED, Attempt, Outcome, combined, notify_middleware
from .attempt_scope import FLUSH_SECONDS
from .lease import Lease
from .pool_child import DEADLINE_FORMAT, DEADLOCK_FRAME, LENGTH_FORMAT, AppLocation, frame, serve

REAP_SECONDS = 0.01


class Child:
    """A process that runs one task at a time, and leads the group of all processes that it starts."""

    def __init__(self, location: AppLocation) -> None:
        self._socket, child_socket = map(close_on_fork, socket.socketpair())
        self._watchdog_socket, child_watchdog_socket = map(close_on_fork, socket.socketpair())
        self._watchdog_socket.setblocking(False)
        self._socket.setblocking(False)
        # A fork would copy locks held by other threads, and the application's connections.
        self.process = multiprocessing.get_context("spawn").Process(
            target=serve,
            args=(location, child_socket, child_watchdog_socket, logging.getLogger().level),
        )
        with child_socket, child_watchdog_socket:
            self.process.start()
        self.tasks_run = self.resident_bytes = 0
        self.is_killed = self._is_ready = self._has_request = False

    async def run(self, attempt: Attempt, lease: Lease, seeds: list[str]) -> Outcome | None:
        """Returns None if the attempt may no longer start. Raises OSError if the process exits."""
        if not self._is_ready:
            await self._receive()
            self._is_ready = True
        if not attempt.begin():
            return None
        self.kill_at(lease.expires_at)
        tasks = [one.assigned.SerializeToString() for one in attempt.members]
        request = frame((tasks, attempt.process_start_limit(), seeds, known_members(seeds)))
        await asyncio.get_running_loop().sock_sendall(self._socket, request)
        self._has_request = True
        if attempt.current.is_draining():
            self.drain()
        while True:
            outputs, state, outcomes, self.resident_bytes = await self._receive()
            attempt.current._has_process_waited = state.has_waited_for_memory
            attempt.current._has_process_reset_attempts = state.resets_attempts
            attempt.current._child_awaited_by_process = state.awaited_child
            attempt.members[0].scope.user_of_process = state.user
            for member, output in zip(attempt.members, outputs, strict=True):
                output.add_to(member.current)
            if outcomes:
                self.tasks_run += 1
                self._has_request = False
                reports = list(map(TaskReport.FromString, outcomes))
                self._is_ready = not any(one.HasField("failure") for one in reports)
                return combined([{k.name: v for k, v in one.ListFields()} for one in reports])

    def drain(self) -> None:
        """Half-closes the socket, which signals that the worker is shutting down."""
        if self._has_request:
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_WR)

    def on_deadlock(self) -> None:
        with suppress(OSError):
            self._socket.send(DEADLOCK_FRAME)

    def kill_at(self, deadline: float) -> None:
        """Sets the time at which the watchdog kills the process, even if the worker is frozen."""
        with suppress(OSError):
            self._watchdog_socket.send(DEADLINE_FORMAT.pack(deadline))

    def kill(self) -> None:
        if not self.is_killed:
            self.is_killed = True
            self.process.kill()
            # The watchdog kills the rest of the group.
            self._watchdog_socket.close()

    async def retire(self) -> None:
        """Lets an idle process send its spans and errors before it is killed."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)
            async with asyncio.timeout(0 if self.is_killed else FLUSH_SECONDS):
                while True:
                    await self._receive()
        await self.close()

    async def close(self) -> str:
        """Returns how the process exited."""
        self.kill()
        self._socket.close()
        while (code := self.process.exitcode) is None:  # noqa: ASYNC110
            await asyncio.sleep(REAP_SECONDS)
        # As PID 1 of a container, the worker inherits the group's orphans.
        with suppress(ChildProcessError):
            while self.process.pid:
                os.waitpid(-self.process.pid, os.WNOHANG)  # noqa: ASYNC222
                await asyncio.sleep(REAP_SECONDS)
        return f"code {code}" if code >= 0 else f"signal {-code} ({signal.strsignal(-code)})"

    async def _receive(self) -> Any:
        (size,) = LENGTH_FORMAT.unpack(await self._read(LENGTH_FORMAT.size))
        return pickle.loads(await self._read(size))

    async def _read(self, size: int) -> bytearray:
        data = bytearray()
        while len(data) < size:
            chunk = await asyncio.get_running_loop().sock_recv(self._socket, size - len(data))
            if not chunk:
                raise ConnectionResetError
            data += chunk
        return data


class ProcessPool:
    """Starts processes on demand. The worker's slots limit their number."""

    def __init__(
        self, app: App, lease: Lease, max_tasks: int | None, max_memory_mb: float | None
    ) -> None:
        if sys.platform == "win32":
            raise invalid("pool", 'must be "thread" on Windows')
        self._app, self._seeds = app, seeds_of(app.nodes)
        self._location, self._lease = AppLocation.of(app), lease
        self._max_tasks = max_tasks or math.inf
        self._max_bytes = (max_memory_mb or math.inf) * 1_048_576
        self._idle: list[Child] = []
        self._busy: dict[Child, Attempt] = {}
        self._runs: set[asyncio.Task[None]] = set()

    def start(self, task: Task[..., Any], attempt: Attempt) -> None:
        run = asyncio.create_task(self._run(attempt))
        self._runs.add(run)
        run.add_done_callback(self._runs.discard)

    def drain(self) -> None:
        for child in self._busy:
            child.drain()

    def on_deadlock(self, attempt: Attempt) -> None:
        for child, running in self._busy.items():
            if running is attempt:
                child.on_deadlock()

    def lease_renewed(self) -> None:
        for child in self._busy:
            child.kill_at(self._lease.expires_at)

    async def close(self) -> None:
        for child in self._busy:
            child.kill()
        await asyncio.gather(*self._runs)
        await asyncio.gather(*(child.retire() for child in self._idle))

    async def _acquire(self) -> Child:
        while self._idle:
            child = self._idle.pop()
            if child.process.is_alive():
                return child
            await child.close()
        return Child(self._location)

    def _fail(self, attempt: Attempt, name: str, message: str) -> None:
        assigned, error = attempt.assigned, ChildProcessError(message)
        notify_middleware(self._app, attempt.members, error)
        retryable = is_retryable(error, self._app._handler(assigned.type).retry_on)
        resets = attempt.current._resets_attempts or None
        attempt.finish(
            attempt.failed_outside_handler(name, error, retryable=retryable, resets_attempts=resets)
        )

    async def _run(self, attempt: Attempt) -> None:
        try:
            child = await self._acquire()
        except Exception as error:
            self._fail(attempt, "ProcessNotStarted", str(error))
            return
        self._busy[child] = attempt
        attempt.interrupt = child.kill
        try:
            outcome = await child.run(attempt, self._lease, self._seeds)
        except OSError:
            # A process killed for a lost lease has not failed.
            attempt.current.saw_cancellation = attempt.is_stopped or not self._lease.is_held
            message = f"the task's process exited with {await child.close()}"
            if attempt.current.saw_cancellation:
                for member in attempt.members:
                    member.trace_killed_process()
                attempt.finish({"handed_back": LEASE_EXPIRED})
            else:
                self._fail(attempt, "ProcessExited", message)
            return
        finally:
            attempt.interrupt = None
            del self._busy[child]
        child.kill_at(math.inf)
        if outcome is not None:
            attempt.finish(outcome)
        should_recycle = (
            child.tasks_run >= self._max_tasks or child.resident_bytes > self._max_bytes
        )
        if should_recycle or child.is_killed:
            await child.retire()
        else:
            self._idle.append(child)
