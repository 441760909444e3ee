"""These tests need a mesh with TLS and tokens, named by TASKMESH_CONNECTION_STRING.

test/e2e/languages/python-secured.test.ts starts it, and sets TEST_TLS_FOLDER to its certificates.
"""

import os
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

import pytest

HERE = Path(__file__).parent
WAIT_SECONDS = 90
STRING = os.environ["TASKMESH_CONNECTION_STRING"]
TOKEN, NODE = urlsplit(STRING).password, urlsplit(STRING).netloc.rpartition("@")[2]
FOLDER = Path(os.environ["TEST_TLS_FOLDER"])
CA, CERTIFICATE, KEY = (
    (FOLDER / one).read_text() for one in ("ca.crt", "client.crt", "client.key")
)


def assert_no_secret(text):
    for secret in (TOKEN[-43:], TOKEN[-43:].lower(), KEY.splitlines()[1][-24:]):
        assert secret not in text


def eventually(probe):
    deadline = time.monotonic() + WAIT_SECONDS
    while not (value := probe()):
        assert time.monotonic() < deadline
        time.sleep(0.1)
    return value


class Shell:
    """Runs commands in one directory, where they can import the modules of this one."""

    def __init__(self, folder):
        self.folder, self._processes = folder, []

    def start(self, command, **variables):
        """The process has the path of its output as `log`."""
        log = self.folder / f"{len(self._processes)}.log"
        env = {
            **os.environ,
            "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
            "PYTHONPATH": os.pathsep.join(filter(None, [str(HERE), os.getenv("PYTHONPATH")])),
            "C_FORCE_ROOT": "1",
            **variables,
        }
        with log.open("w") as output:
            process = subprocess.Popen(
                ["bash", "-ec", command],
                cwd=self.folder,
                env=env,
                stdout=output,
                stderr=output,
                process_group=0,
            )
        process.log = log
        self._processes.append(process)
        return process

    def run(self, command, expected_code=0, **variables):
        process = self.start(command, **variables)
        assert process.wait(WAIT_SECONDS) == expected_code, process.log.read_text()
        return process.log.read_text()

    def worker(self, arguments, **variables):
        name = f"w{len(self._processes)}@test"
        command = f"exec celery -A store worker -n {name} -l info --without-mingle {arguments}"
        process = self.start(command, **variables)
        process.name = name
        eventually(lambda: f"{name} ready" in process.log.read_text() or process.poll() is not None)
        assert process.poll() is None, process.log.read_text()
        return process

    def close(self):
        for process in self._processes:
            if process.poll() is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()


@pytest.fixture
def shell(tmp_path):
    shell = Shell(tmp_path)
    yield shell
    shell.close()


@pytest.fixture
def redis_url():
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "socket")
        command = ["redis-server", "--port", "0", "--unixsocket", path, "--save", ""]
        with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL) as server:
            eventually(path.exists)
            yield f"redis+socket://{path}"
            server.kill()
