"""Raises SoftTimeoutError in a handler that runs for too long."""

import asyncio
import ctypes
import signal
import threading
from collections.abc import Awaitable, Callable

from .errors import SoftTimeoutError


def run_function_with_limit[T](seconds: float, call: Callable[[], T]) -> T:
    if threading.current_thread() is threading.main_thread() and hasattr(signal, "pthread_kill"):
        return _run_with_signal(seconds, call)
    return _run_with_async_exception(seconds, call)


def _run_with_signal[T](seconds: float, call: Callable[[], T]) -> T:
    """A signal also interrupts blocking calls, but only the main thread can handle it."""
    is_running = True

    def expire(*_: object) -> None:
        if is_running:
            raise SoftTimeoutError

    previous = signal.signal(signal.SIGUSR1, expire)
    timer = _timer(seconds, signal.pthread_kill, threading.get_ident(), signal.SIGUSR1)
    try:
        timer.start()
        return call()
    finally:
        is_running = False
        timer.cancel()
        # The default action of a late signal would terminate the process.
        if timer.is_alive():
            timer.join()
        signal.signal(signal.SIGUSR1, previous)


def _run_with_async_exception[T](seconds: float, call: Callable[[], T]) -> T:
    """The interpreter raises the error when the thread next runs Python code."""
    thread = ctypes.c_ulong(threading.get_ident())
    set_error = ctypes.pythonapi.PyThreadState_SetAsyncExc
    lock = threading.Lock()
    is_running, has_expired = True, False

    def expire() -> None:
        nonlocal has_expired
        with lock:
            if is_running:
                has_expired = True
                set_error(thread, ctypes.py_object(SoftTimeoutError))

    timer = _timer(seconds, expire)
    try:
        timer.start()
        return call()
    finally:
        with lock:
            is_running = False
            if has_expired:
                # An error that is still pending must not reach the worker's own code.
                set_error(thread, None)
        timer.cancel()


async def run_coroutine_with_limit[T](seconds: float, work: Awaitable[T]) -> T:
    """Cancels the coroutine. An asyncio timer would keep running while the task is suspended."""
    task, loop = asyncio.current_task(), asyncio.get_running_loop()
    assert task is not None
    is_running, has_expired = True, False

    def expire() -> None:
        nonlocal has_expired
        has_expired = is_running and task.cancel()

    timer = _timer(seconds, loop.call_soon_threadsafe, expire)
    timer.start()
    try:
        return await work
    except asyncio.CancelledError as error:
        if has_expired and task.cancelling() == 1:
            raise SoftTimeoutError from error
        raise
    finally:
        is_running = False
        timer.cancel()
        if has_expired:
            task.uncancel()


def _timer(seconds: float, function: Callable[..., object], *args: object) -> threading.Timer:
    timer = threading.Timer(seconds, function, args)
    timer.name, timer.daemon = "taskmesh-soft-timeout", True
    return timer
