"""Blocks the event loops of native threads before the interpreter finalizes.

Under gevent and eventlet, a loop waits for I/O inside its thread's hub, which is a greenlet. If the
thread wakes during finalization, Python calls `pthread_exit`. That unwinds greenlet's C++ frames,
whose destructors free objects without the GIL and crash the process. A parked thread never wakes.
"""

import asyncio
import atexit
from contextlib import suppress
from weakref import WeakSet

from .forks import PerProcess
from .green_threads import native_lock

#: The longest that a busy loop can delay the exit.
PARK_SECONDS = 5

_loops: PerProcess[WeakSet[asyncio.AbstractEventLoop]] = PerProcess(WeakSet)


def park_at_exit(loop: asyncio.AbstractEventLoop) -> None:
    _loops.get().add(loop)


def _park(loop: asyncio.AbstractEventLoop) -> None:
    parked, forever = native_lock(), native_lock()
    parked.acquire()
    forever.acquire()

    def block() -> None:
        parked.release()
        forever.acquire()

    # A closed loop has no thread.
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(block)
        parked.acquire(timeout=PARK_SECONDS)


class _AfterExitHandlers:
    """Any exit handler may still use a connection. `atexit` drops this object after the last one."""

    # `multiprocessing` also drops the handlers in a new child, without calling them.
    _is_exiting = False

    def __call__(self) -> None:
        self._is_exiting = True

    def __del__(self) -> None:
        if self._is_exiting:
            for loop in list(_loops.pop() or ()):
                _park(loop)


atexit.register(_AfterExitHandlers())
