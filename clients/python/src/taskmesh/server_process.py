"""Runs `taskmesh up --temporary` as a child process, and exchanges lines of JSON with it."""

import json
import os
import shutil
import subprocess
import tempfile
import threading
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from .cli import NODE_COMMAND

START_SECONDS = 120
STOP_SECONDS = 30


class ServerProcess:
    def __init__(self, command: Sequence[str], flags: Sequence[str]) -> None:
        self._lock = threading.Lock()
        self._last_request_id = 0
        with ExitStack() as stack:
            log = stack.enter_context(tempfile.TemporaryFile())
            self._process = process = subprocess.Popen(
                [*(command or find_command()), "up", "--temporary", *flags],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
            )
            stack.enter_context(process)
            stack.callback(stop, process)
            timeout = threading.Timer(START_SECONDS, stop, [process])
            timeout.start()
            try:
                self.greeting = self._read(b'{"gateway":')
            except EOFError:
                log.seek(0)
                output = log.read().decode(errors="replace")
                raise RuntimeError(f"the test mesh did not start:\n{output}") from None
            finally:
                timeout.cancel()
            self._cleanup = stack.pop_all()

    def close(self) -> None:
        self._cleanup.close()

    def request(self, action: str, **arguments: object) -> str:
        """Returns the action's result, which is empty if it has none."""
        assert self._process.stdin is not None
        with self._lock:
            self._last_request_id += 1
            request = {"id": self._last_request_id, "action": action, **arguments}
            line = json.dumps(request, default=repr) + "\n"
            response: dict[str, Any] = {}
            try:
                self._process.stdin.write(line.encode())
                # An interrupted call, as after a test's timeout, leaves its response unread.
                while response.get("reply") != request["id"]:
                    response = self._read(b'{"reply":')
            except EOFError, OSError, ValueError:  # A closed file raises ValueError.
                raise RuntimeError("the test mesh has stopped") from None
        if "error" in response:
            raise (ValueError if "field" in response else RuntimeError)(response["error"])
        return str(response.get("result", ""))

    def _read(self, prefix: bytes) -> dict[str, Any]:
        """Skips other lines, which a wrapper command or a preloaded module may print."""
        assert self._process.stdout is not None
        for line in self._process.stdout:
            if line.startswith(prefix):
                return dict(json.loads(line))
        raise EOFError


def stop(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(STOP_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()


def find_command() -> list[str]:
    local = [str(folder / "node_modules/.bin") for folder in (Path.cwd(), *Path.cwd().parents)]
    program = shutil.which(NODE_COMMAND, path=os.pathsep.join([*local, *os.get_exec_path()]))
    if program is None:
        raise FileNotFoundError(
            f"{NODE_COMMAND} is not in node_modules or on PATH: install the Node.js package "
            "(see docs/guide/installation.md), or set taskmesh_command in pytest's configuration"
        )
    return [program]
