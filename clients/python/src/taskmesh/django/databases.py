"""Keeps Django's database connections usable in a worker, which has no request cycle."""

import os
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import Any

from asgiref.sync import SyncToAsync, ThreadSensitiveContext, sync_to_async
from django.db import close_old_connections, connections, reset_queries

#: What a forked child has inherited. Finalizing it would end the sessions of the parent.
_inherited: list[object] = []


def prepare_process() -> None:
    for connection in connections.all():
        if (pool := getattr(connection, "pool", None)) is not None:
            # Django sets this callback only with CONN_HEALTH_CHECKS, and has no option for it.
            pool._check = partial(_check_pooled, pool)
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=_forget_connections)


def _check_pooled(pool: Any, connection: Any) -> None:
    try:
        pool.check_connection(connection)
    except Exception:
        # The pool would back off after each broken connection, until the caller timed out.
        pool.check()
        raise


def _forget_connections() -> None:
    for connection in connections.all(initialized_only=True):
        if connection.vendor != "sqlite" or not connection.is_in_memory_db():
            _inherited.append(connection)
            del connections[connection.alias]
    for connection in connections.all():
        pools = getattr(connection, "_connection_pools", {})
        _inherited.extend(pools.values())
        pools.clear()


@contextmanager
def function_scope() -> Iterator[None]:
    """Treats a task like a request, and checks a persistent connection before its first use."""
    for connection in connections.all(initialized_only=True):
        connection.health_check_enabled = True
    reset_queries()
    close_old_connections()
    try:
        yield
    finally:
        close_old_connections()


@asynccontextmanager
async def coroutine_scope() -> AsyncIterator[None]:
    """Gives the task its own thread for `sync_to_async`, and so its own connections."""
    scope: Any = ThreadSensitiveContext()
    async with scope:
        try:
            yield
        finally:
            if scope in SyncToAsync.context_to_thread_executor:
                await sync_to_async(connections.close_all)()
