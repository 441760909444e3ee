"""The outbox helpers with psycopg, a real PostgreSQL and a real relay."""

import asyncio
import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest
from collector import request
from conftest import eventually

from taskmesh import App, Backoff, Debounce, RefusedError, Submission, current_task, outbox
from taskmesh.testing import TemporaryMesh

ENVIRONMENT = {name: text for name, text in os.environ.items() if not name.startswith("TASKMESH_")}

app = App()
traces: list[tuple[str, str]] = []


@dataclass
class Order:
    number: int
    note: str


@app.task(queue="orders")
def confirm(order: Order) -> int:
    traces.append((current_task().traceparent, current_task().tracestate))
    return order.number + len(order.note)


@app.client_middleware
def tag(task: Submission) -> Iterator[None]:
    task.metadata["source"] = "shop"
    yield


@pytest.fixture(scope="module")
def url(pytestconfig: pytest.Config) -> Iterator[str]:
    installed = [*Path("/usr/lib/postgresql").glob("*/bin/initdb"), shutil.which("initdb")]
    if (initdb := installed[0]) is None:
        pytest.skip("PostgreSQL is missing")
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    with tempfile.TemporaryDirectory() as folder:
        options: dict[str, Any] = {"cwd": folder, "stdout": subprocess.DEVNULL}
        # With the `user` option, subprocess would fork, and gRPC's fork handlers can crash the child.
        as_user = ["setpriv", "--reuid", "nobody"] if os.getuid() == 0 else []
        if as_user:
            shutil.chown(folder, "nobody")
        settings = ["-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-sync"]
        subprocess.run([*as_user, initdb, "-D", folder, *settings], check=True, **options)
        control = [*as_user, Path(initdb).resolve().with_name("pg_ctl"), "-D", folder]
        address = f"-h 127.0.0.1 -p {port} -k {folder}"
        subprocess.run([*control, "-o", address, "-l", "log", "start"], check=True, **options)
        try:
            url = f"postgresql://postgres@127.0.0.1:{port}/postgres"
            init = [*pytestconfig.getini("taskmesh_command"), "outbox", "init"]
            subprocess.run([*init, "--database-url", url], check=True, env=ENVIRONMENT)
            yield url
        finally:
            subprocess.run([*control, "-m", "immediate", "stop"], check=True, **options)


@pytest.fixture
def connection(url: str) -> Iterator[psycopg.Connection[Any]]:
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("DELETE FROM taskmesh_outbox")
        yield connection


def stored(connection: psycopg.Connection[Any]) -> list[str]:
    return [id for (id,) in connection.execute("SELECT id FROM taskmesh_outbox ORDER BY seq")]


def test_committed_rows_run_with_their_types_and_options(
    connection: psycopg.Connection[Any],
    url: str,
    taskmesh_mesh: TemporaryMesh,
    pytestconfig: pytest.Config,
) -> None:
    with connection.transaction(force_rollback=True):
        outbox.submit(connection, confirm, Order(0, ""))
    run_at = datetime(2030, 1, 31, tzinfo=UTC)
    with connection.transaction(), request() as (trace_id, span_id):
        first = outbox.submit(connection, confirm, Order(2**60 + 1, "%s'\0é"))
        configured = confirm.with_options(
            run_at=run_at,
            priority=0,
            backoff=Backoff(delay=0, type="fixed"),
            after=[first],
            on_dependency_failure="run",
            concurrency_key=7,
            uses={"payments": 2},
            on_dead=confirm,
        )
        second = outbox.submit(connection, configured, order=Order(1, ""))
    assert stored(connection) == [first, second]

    with closing(App(taskmesh_mesh.nodes)) as admin:
        admin.limits.set("payments")
    command = [*pytestconfig.getini("taskmesh_command"), "outbox", "relay", "--database-url", url]
    nodes = ["--nodes", ",".join(taskmesh_mesh.nodes)]
    with subprocess.Popen([*command, *nodes], env=ENVIRONMENT) as relay:
        try:
            eventually("the outbox is empty", lambda: not stored(connection))
        finally:
            relay.terminate()
    # The rows declare their type, so the mesh accepted them before it had a worker.
    with taskmesh_mesh.run(app):
        assert app.handle(first).result(timeout=60) == 2**60 + 6
        task = app.handle(second).info()
    assert (task.queue, task.priority, task.concurrency_key) == ("orders", 0, "7")
    assert (task.run_at, task.metadata) == (run_at, {"source": "shop"})
    assert (task.backoff.type, task.on_dependency_failure) == ("fixed", "run")
    assert (task.uses, task.on_dead) == ({"payments": 2}, "confirm")
    assert traces == [(f"00-{trace_id}-{span_id}-01", "shop=1")]


def test_large_data_is_checked_against_the_limit_of_the_mesh(
    connection: psycopg.Connection[Any], taskmesh_mesh: TemporaryMesh
) -> None:
    with taskmesh_mesh.run(app), pytest.raises(RefusedError, match="at most 1048576 bytes"):
        outbox._submit_within_limit(connection, Submission("mail", "x" * 2_000_000), app)

    assert stored(connection) == []


def test_cursors_and_connections_without_execute_work(connection: psycopg.Connection[Any]) -> None:
    plain_connection = SimpleNamespace(cursor=connection.cursor)
    with connection.cursor() as cursor, psycopg.ClientCursor(connection) as client_side:
        databases = [cursor, client_side, plain_connection]
        ids = [outbox.submit(database, Submission("mail", "100%")) for database in databases]

    assert stored(connection) == ids


def test_asynchronous_transactions(connection: psycopg.Connection[Any], url: str) -> None:
    async def write() -> list[str]:
        async with await psycopg.AsyncConnection.connect(url) as other, other.cursor() as cursor:
            await outbox.asubmit(other, confirm, Order(0, ""))
            await other.rollback()
            with pytest.raises(RefusedError, match="asubmit"):
                outbox.submit(other, confirm, Order(0, ""))
            with pytest.raises(RefusedError, match="not asynchronous"):
                await outbox.asubmit(connection, confirm, Order(0, ""))
            return [await outbox.asubmit(on, confirm, Order(1, "")) for on in (other, cursor)]

    assert asyncio.run(write()) == stored(connection)


def test_bad_input_writes_nothing(connection: psycopg.Connection[Any]) -> None:
    with pytest.raises(TypeError, match="order"):
        outbox.submit(connection, confirm)
    not_a_number = Backoff(delay=1, jitter=float("nan"))
    text_options = ["unique_key", "idempotency_key", "concurrency_key", "requires", "after"]
    text_options += ["traceparent", "tracestate"]
    for field, database, task in [
        ("delay", connection, Submission("mail", 1, {"delay": "soon"})),
        ("key", connection, Submission("mail", 1, {"key": "a"})),
        ("type", connection, Submission("a\0")),
        ("data", connection, Submission("mail", "x" * 9_000_000)),
        ("queue", connection, Submission("mail", 1, {"queue": "build:large"})),
        ("metadata", connection, Submission("mail", 1, {"metadata": {"\0": "a"}})),
        ("metadata.a", connection, Submission("mail", 1, {"metadata": {"a": "\0"}})),
        ("debounce.key", connection, Submission("mail", 1, {"debounce": Debounce("\0", 1)})),
        ("backoff.jitter", connection, Submission("mail", 1, {"backoff": not_a_number})),
        *((name, connection, Submission("mail", 1, {name: "a\0"})) for name in text_options),
        ("unique_key", connection, Submission("mail", 1, {"unique_key": "\ud800"})),
        ("task", connection, "mail"),
        ("database", None, Submission("mail")),
    ]:
        with pytest.raises(RefusedError) as raised:
            outbox.submit(database, task)
        assert raised.value.field == field

    assert stored(connection) == []
