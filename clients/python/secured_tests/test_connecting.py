"""The ways to name a mesh, its token and its certificates."""

import asyncio
import re
import shutil
import socket
import ssl
import tempfile
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

import pytest
import store
from conftest import CA, CERTIFICATE, FOLDER, KEY, NODE, STRING, TOKEN, WAIT_SECONDS, eventually

from taskmesh import App, RefusedError, Tls, UnavailableError, Worker
from taskmesh.transport.connection_string import parse


def assert_works(app):
    key = uuid.uuid4().hex
    app.store.set("connecting", key, "1")
    assert app.store.get("connecting", key) == "1"
    app.connection.close()


def problem_of(app):
    """The explanation can take longer than one call."""

    def explained():
        with pytest.raises(UnavailableError) as raised:
            app.submit("test")
        return ("TLS" in str(raised.value) or "certificate" in str(raised.value)) and raised.value

    return str(eventually(explained))


@pytest.mark.parametrize("text", [rf"{STRING}\n", rf'"{STRING}\r\n"'], ids=["plain", "quoted"])
def test_a_string_with_an_escaped_line_end(text):
    assert parse(text, "url") == parse(STRING, "url")
    assert_works(App(connection_string=text))


@pytest.fixture
def without_string(monkeypatch):
    monkeypatch.delenv("TASKMESH_CONNECTION_STRING")


@pytest.mark.parametrize(
    "options",
    [
        {"connection_string": f' "{STRING}"\n'},
        {"connection_string": f"{STRING}&insecure=false&nodes={NODE}"},
        {"connection_string": STRING.replace(TOKEN, "wrong"), "token": TOKEN},
        *(
            {"connection_string": "".join(line + end for line in re.findall(".{1,31}", STRING))}
            for end in ("\n", "\r\n  ", " \\\n\t", "\\r\\n")
        ),
        {"nodes": STRING},
        {"nodes": NODE, "token": f"{TOKEN}\n", "tls": CA},
        {"nodes": NODE, "token": TOKEN, "tls": Tls(FOLDER / "ca.crt")},
        {"nodes": NODE, "token": TOKEN, "tls": Tls(CA, FOLDER / "client.crt", KEY.encode())},
        *(
            {
                "nodes": NODE,
                "token": TOKEN,
                "tls": Tls(*(one.replace("\n", to) for one in (CA, CERTIFICATE, KEY))),
            }
            for to in ("\\n", " ", "\r\n")
        ),
    ],
    ids=lambda options: "+".join(options),
)
def test_arguments(options, without_string, monkeypatch):
    # A key must not reach the disk.
    monkeypatch.delattr(tempfile, "TemporaryDirectory")
    assert_works(App(**options))


def test_the_variable_serves_a_worker_and_an_async_client():
    app = App()

    @app.task(queue="connecting")
    def double(number: int) -> int:
        return 2 * number

    async def main():
        worker = Worker(app, queues=["connecting"])
        running = asyncio.create_task(worker.run())
        try:
            return await (await double.asubmit(2)).aresult(timeout=WAIT_SECONDS)
        finally:
            worker.stop()
            await running

    assert asyncio.run(main()) == 4


def test_the_variable_wins_over_the_others_but_not_over_named_nodes(monkeypatch):
    with pytest.raises(RefusedError, match="no token was provided"):
        App(NODE, tls=CA).submit("test")
    for name in ("NODES", "TOKEN", "TOKEN_FILE", "TLS_FOLDER"):
        monkeypatch.setenv(f"TASKMESH_{name}", "wrong")
    assert_works(App())


def test_the_variables_of_node_js(without_string, monkeypatch, tmp_path):
    shutil.copy(FOLDER / "ca.crt", tmp_path)
    (tmp_path / "token").write_text("wrong\n")
    monkeypatch.setenv("TASKMESH_NODES", NODE)
    monkeypatch.setenv("TASKMESH_TOKEN_FILE", str(tmp_path / "token"))
    monkeypatch.setenv("TASKMESH_TLS_FOLDER", str(tmp_path))
    app = App()
    with pytest.raises(RefusedError, match="token"):
        app.submit("test")

    (tmp_path / "token").write_text(f"{TOKEN}\n")

    assert_works(app)
    assert not App(NODE).channels.has_tls


@pytest.mark.parametrize(
    ("url", "options"),
    [
        (STRING, {}),
        ("taskmesh://", {"connection_string": STRING}),
        (f"taskmesh://{NODE}?token={TOKEN}&tls_ca={quote(CA)}", {}),
        (
            f"taskmesh://{NODE}",
            {"token": TOKEN, "tls_ca": CA, "tls_certificate": CERTIFICATE, "tls_key": KEY},
        ),
    ],
    ids=["string", "option", "query", "text"],
)
def test_celery(url, options, without_string):
    app = store.create(url, url, **options)
    app.conf.result_backend_transport_options = options
    result = app.send_task("note", queue="connecting.celery")
    app.backend.mark_as_done(result.id, 1)
    assert result.get(WAIT_SECONDS) == 1


def test_a_client_without_tls_is_told_that_the_mesh_needs_it(caplog):
    assert "needs TLS" in problem_of(App(NODE, timeout=1))

    app = App(NODE)
    app.task(name="test")(lambda: None)
    worker = Worker(app)
    with ThreadPoolExecutor() as pool:
        pool.submit(asyncio.run, worker.run())
        try:
            eventually(lambda: "needs TLS" in caplog.text)
        finally:
            worker.stop()


def test_a_client_certificate_of_the_same_mesh_cannot_obtain_the_token():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(FOLDER / "client.crt", FOLDER / "client.key")
    handshakes = []

    def serve(listener):
        while True:
            try:
                connection, _ = listener.accept()
            except OSError:
                return
            try:
                context.wrap_socket(connection, server_side=True).close()
                handshakes.append("completed")
            except OSError:
                handshakes.append("failed")

    # On 127.0.0.1, another test's client can still be connecting to the port.
    with socket.create_server(("127.0.0.2", 0)) as listener:
        threading.Thread(target=serve, args=[listener], daemon=True).start()
        app = App(f"127.0.0.2:{listener.getsockname()[1]}", connection_string=STRING, timeout=1)
        assert "is not trusted" in problem_of(app)
        assert set(eventually(lambda: handshakes)) == {"failed"}
