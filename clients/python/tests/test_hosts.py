"""The client in forked processes, under gevent and in web servers."""

import socket
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import HERE

pytestmark = pytest.mark.usefixtures("worker")

FORK = """
import os, sys
from handlers import add
early = add.submit(1)
for _ in range(3):
    if os.fork() == 0:
        sys.exit(add.submit(early.result(timeout=60)).result(timeout=60))
    assert os.waitstatus_to_exitcode(os.wait()[1]) == 3
    assert add.submit(5).result(timeout=60) == 6
"""

GEVENT = """
from gevent import monkey
monkey.patch_all()
import gevent, pytest
from handlers import add
from taskmesh import TaskFailedError
never = add.with_options(delay=3600).submit(1)
waiting = gevent.spawn(pytest.raises, TaskFailedError, never.result)
pytest.raises(TimeoutError, never.result, timeout=0.1)
sums = [gevent.spawn(lambda n: add.submit(n).result(timeout=60), n) for n in range(50)]
assert [one.get() for one in sums] == list(range(1, 51))
never.cancel()
waiting.get()
"""

PROXY = """
import asyncio, os
tunnels = []
async def copy(reader, writer):
    while data := await reader.read(65536):
        writer.write(data)
async def serve(reader, writer):
    tunnels.append((await reader.readuntil(b"\\r\\n\\r\\n")).split()[1].decode())
    from_node, to_node = await asyncio.open_connection(*tunnels[-1].split(":"))
    writer.write(b"HTTP/1.1 200 OK\\r\\n\\r\\n")
    await asyncio.gather(copy(reader, to_node), copy(from_node, writer))
async def main():
    proxy = await asyncio.start_server(serve, "127.0.0.1", 0)
    os.environ.update(grpc_proxy="http://%s:%d" % proxy.sockets[0].getsockname(), no_grpc_proxy="")
    from handlers import add
    assert await (await add.asubmit(1)).aresult(timeout=60) == 2
    assert tunnels
asyncio.run(main())
"""


@pytest.mark.parametrize(
    "program", [FORK, GEVENT + FORK, PROXY], ids=["fork", "gevent", "grpc_proxy"]
)
def test_calls_work_after_a_fork_under_gevent_and_through_a_proxy(program):
    subprocess.run([sys.executable, "-c", program], cwd=HERE, check=True, timeout=90)


@pytest.mark.parametrize(
    "command",
    [
        "gunicorn --no-control-socket -b fd://{} web:wsgi",
        "gunicorn --no-control-socket -b fd://{} -w 2 --preload web:wsgi",
        "gunicorn --no-control-socket -b fd://{} -k gevent web:wsgi",
        "gunicorn --no-control-socket -b fd://{} -k gevent --preload web:wsgi",
        "uvicorn --fd {} --lifespan off web:asgi",
    ],
)
def test_calls_work_in_web_servers(command):
    def get(port):
        with urllib.request.urlopen(f"http://127.0.0.1:{port}", timeout=60) as response:
            return response.read()

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(8) as clients:
        args = [sys.executable, "-m", *command.format(listener.fileno()).split()]
        with subprocess.Popen(args, cwd=HERE, pass_fds=[listener.fileno()]) as server:
            try:
                assert set(clients.map(get, [listener.getsockname()[1]] * 8)) == {b"3"}
            finally:
                server.terminate()
