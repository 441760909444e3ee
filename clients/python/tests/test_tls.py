"""TLS connections. The tests that need a TLS mesh run only if TASKMESH_TLS_NODE is set."""

import asyncio
import os
import shutil
import subprocess
import time
from contextlib import suppress
from pathlib import Path

import pytest
from conftest import eventually

from taskmesh import App, RefusedError, Tls, UnavailableError
from taskmesh.transport.channel import Channels
from taskmesh.transport.mesh import LEADER_REFRESH_SECONDS

NODE = os.environ.get("TASKMESH_TLS_NODE", "")
FOLDER = Path(os.environ.get("TASKMESH_TLS_FOLDER", "."))

needs_mesh = pytest.mark.skipif(NODE == "", reason="TASKMESH_TLS_NODE names no mesh with TLS")


@needs_mesh
def test_an_application_authenticates_with_its_certificate() -> None:
    files = Tls(FOLDER / "ca.crt", FOLDER / "client.crt", FOLDER / "client.key")

    for tls in (FOLDER, files):
        assert App(NODE, tls=tls).submit("process", "hi").result(timeout=60) == {
            "output": "Processed: hi"
        }
    with pytest.raises(UnavailableError):
        App(NODE, timeout=2).submit("process", "hi")


def copy_files(folder: Path) -> None:
    for name in ("ca.crt", "client.crt", "client.key"):
        shutil.copyfile(FOLDER / name, folder / name)


@needs_mesh
@pytest.mark.filterwarnings("ignore:TLS cannot use")
def test_a_client_without_a_connection_reloads_its_files(tmp_path: Path) -> None:
    copy_files(tmp_path)
    (tmp_path / "ca.crt").write_text("")
    app = App(NODE, tls=tmp_path, timeout=2)
    with pytest.raises(UnavailableError):
        app.submit("process", "hi")

    copy_files(tmp_path)

    def run_task():
        # The short timeout can also expire on a busy machine.
        with suppress(UnavailableError):
            return app.submit("process", "hi").result(timeout=60)

    assert eventually("the client connects", run_task) == {"output": "Processed: hi"}


@needs_mesh
def test_a_client_stays_connected_while_its_files_are_replaced(tmp_path: Path) -> None:
    copy_files(tmp_path)
    app = App(NODE, tls=tmp_path)
    task = app.submit("process", "hi")

    (tmp_path / "ca.crt").write_text("")

    # A refresh of the members must keep the connection.
    until = time.monotonic() + 2 * LEADER_REFRESH_SECONDS
    while time.monotonic() < until:
        assert app.submit("process", "hi").result(timeout=60) == task.result(timeout=60)


@needs_mesh
@pytest.mark.parametrize("damage", [Path.unlink, lambda file: file.write_text("")])
def test_new_connections_ignore_files_that_have_become_invalid(tmp_path, damage, caplog) -> None:
    async def connect() -> list[bool]:
        copy_files(tmp_path)
        channels = Channels(Tls.of(tmp_path))
        earlier = channels.open(NODE)
        damage(tmp_path / "ca.crt")
        # A worker opens a channel for each connection.
        both = [earlier, channels.open(NODE)]
        try:
            return [await channel.is_ready(30) for channel in both]
        finally:
            for channel in both:
                channel.abort()

    assert asyncio.run(connect()) == [True, True]
    assert caplog.text.count(f"keeping the previous TLS files: TLS cannot use {tmp_path}") == 1


def test_the_error_names_a_missing_tls_file() -> None:
    with pytest.raises(RefusedError, match=r"client\.crt|ca\.crt") as rejection:
        App("localhost:1", tls="nowhere").submit("process")
    assert rejection.value.field == "tls"


def issue(folder: Path, name: str, issuer: str | None, extensions: str) -> None:
    (folder / "extensions").write_text(extensions)
    signer = f"-CA {issuer}.crt -CAkey {issuer}.key" if issuer else f"-signkey {name}.key"
    for command in (
        f"ecparam -name prime256v1 -genkey -noout -out {name}.key",
        f"req -new -key {name}.key -subj /CN={name} -out request",
        f"x509 -req -in request {signer} -set_serial 1 -extfile extensions -out {name}.crt",
    ):
        subprocess.run(["openssl", *command.split()], cwd=folder, check=True, capture_output=True)


@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl is missing")
@pytest.mark.filterwarnings("error::RuntimeWarning")
def test_certificates_from_an_external_ca(tmp_path: Path) -> None:
    def files(ca: str, name: str, key: str, server_name: str | None = None) -> Tls:
        return Tls(
            tmp_path / f"{ca}.crt", tmp_path / f"{name}.crt", tmp_path / f"{key}.key", server_name
        )

    uri = "subjectAltName=URI:taskmesh://shop/client/app"
    issue(tmp_path, "root", None, "basicConstraints=CA:true")
    issue(tmp_path, "issuing", "root", "basicConstraints=CA:true")
    issue(tmp_path, "good", "root", uri)
    issue(tmp_path, "deep", "issuing", uri)
    issue(tmp_path, "web", "root", "extendedKeyUsage=serverAuth")

    files("root", "good", "good").context()
    assert files("root", "good", "good").verified_name() is None
    assert files("root", "good", "good", "nodes.shop").verified_name() == "nodes.shop"
    for tls, remedy in (
        (files("issuing", "deep", "deep"), "add the root CA"),
        (files("root", "deep", "deep"), "append the intermediate"),
        (files("root", "web", "web"), "clientAuth"),
        (files("root", "good", "web"), "match the certificate"),
    ):
        with pytest.warns(RuntimeWarning, match=remedy):
            tls.context()
