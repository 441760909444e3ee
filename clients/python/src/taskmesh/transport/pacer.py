"""Lets a burst of calls start only as fast as earlier calls finish.

Thousands of running calls, each with a timer, would slow the loop until some of them timed out.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable

MAX_RUNNING_CALLS = 1_000
#: If no call finishes during this many checks, all start, so that their timeouts apply. A long
#: iteration of the loop, as at the start of a burst, counts as only one.
STALL_CHECKS = 30
CHECK_SECONDS = 0.1


class Pacer:
    def __init__(self) -> None:
        self._waiting: deque[asyncio.Future[None]] = deque()
        #: The calls that have had their turn, and have not finished.
        self._running = 0
        self._idle_checks = 0
        self._stall_check: asyncio.TimerHandle | None = None

    async def run[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Calls start in the order of their arrival."""
        turn = self._join()
        try:
            if turn is not None:
                # This also yields if it is done, because earlier turns continue in the next iteration.
                await (asyncio.sleep(0) if turn.done() else turn)
            return await call()
        finally:
            if turn is None or not turn.cancelled():
                self._running -= 1
                self._idle_checks = 0
                self._start_calls(MAX_RUNNING_CALLS)

    def _join(self) -> asyncio.Future[None] | None:
        if self._running < MAX_RUNNING_CALLS and self._stall_check is None:
            self._running += 1
            return None
        self._waiting.append(turn := asyncio.get_running_loop().create_future())
        if self._stall_check is None:
            self._check_later()
        self._start_calls(MAX_RUNNING_CALLS)
        return turn

    def _start_calls(self, max_running: float) -> None:
        while self._waiting and self._running < max_running:
            if not (turn := self._waiting.popleft()).done():
                turn.set_result(None)
                self._running += 1

    def _check_later(self) -> None:
        self._stall_check = asyncio.get_running_loop().call_later(CHECK_SECONDS, self._check)

    def _check(self) -> None:
        if not self._waiting:
            self._stall_check, self._idle_checks = None, 0
            return
        self._idle_checks += 1
        if self._idle_checks >= STALL_CHECKS:
            self._start_calls(float("inf"))
        self._check_later()
