"""Runs handlers inside the worker's process: coroutines in a loop, and functions in threads."""

import asyncio
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from ..client.app import Task
from ..transport.background import Mailbox
from ..transport.green_threads import post_to_hub
from .attempt import Attempt

#: Counting checks instead of time excludes pauses of the whole process.
BLOCKED_AFTER_CHECKS = 4
MAX_CONCURRENCY = 1_024


class LoopRunner:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._mailbox = Mailbox(loop)
        self._running: dict[asyncio.Task[Any], Attempt] = {}
        self._missed_checks = 0

    def start(self, task: Task[..., Any], attempt: Attempt) -> None:
        async def run() -> None:
            own_task = asyncio.current_task()
            assert own_task is not None

            def cancel(delivered: Future[None]) -> None:
                if own_task.cancel():
                    attempt.current.saw_cancellation = True
                # This runs after the wakeup that raises CancelledError in the handler.
                self._loop.call_soon(delivered.set_result, None)

            def interrupt() -> None:
                attempt.pending_abort = Future()
                with suppress(RuntimeError):  # The application has closed its loop.
                    self._loop.call_soon_threadsafe(cancel, attempt.pending_abort)

            attempt.interrupt = interrupt
            try:
                await attempt.prepare_coroutine(task)
            except asyncio.CancelledError:
                attempt.withdraw()
            if attempt.begin():
                self._running[own_task] = attempt
                attempt.finish(await attempt.run_coroutine(task))
                del self._running[own_task]

        self._mailbox.post(self._loop.create_task, run())

    def check(self) -> str:
        """Returns why coroutines cannot start, or an empty string. Call it at regular intervals."""
        self._missed_checks += 1
        if self._missed_checks == 1:
            self._loop.call_soon_threadsafe(self._respond)
        if self._missed_checks <= BLOCKED_AFTER_CHECKS:
            return ""
        task = asyncio.current_task(self._loop)
        culprit = (task and self._running.get(task)) or "application code"
        return f"the event loop is blocked by {culprit}; move blocking calls to a def task"

    def _respond(self) -> None:
        self._missed_checks = 0


class ThreadRunner:
    def __init__(self, concurrency: int) -> None:
        # Threads cannot be killed, so spare ones replace those that ignore cancellation.
        self._spare_threads = concurrency
        self._threads = ThreadPoolExecutor(2 * concurrency, thread_name_prefix="taskmesh-task")
        self._post = post_to_hub()
        self.running: set[Attempt] = set()

    def resize(self, concurrency: int) -> None:
        """An executor has a fixed size. The previous one's threads exit once they are idle."""
        self._threads.shutdown(wait=False)
        self._spare_threads = concurrency
        self._threads = ThreadPoolExecutor(2 * concurrency, thread_name_prefix="taskmesh-task")

    def start(self, task: Task[..., Any], attempt: Attempt) -> None:
        def run() -> None:
            if attempt.begin():
                self.running.add(attempt)
                outcome = attempt.run_function(task)
                self.running.discard(attempt)
                attempt.finish(outcome)

        self._post(self._threads.submit, run)

    def check(self) -> str:
        """Returns why there is not a thread for every slot, or an empty string."""
        types = [one.assigned.type for one in self.running.copy() if one.is_stopped]
        if len(types) <= self._spare_threads:
            return ""
        return (
            f"{len(types)} threads still run cancelled or timed-out tasks, such as {min(types)}; "
            "use the process pool to stop them"
        )

    def close(self) -> None:
        self._threads.shutdown(wait=False, cancel_futures=True)
