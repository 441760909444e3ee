"""A web application that uses the mesh both at import time and in requests."""

import asyncio

from handlers import add

early = add.submit(1)


def wsgi(environ, start_response):
    # Django rejects database calls if a loop appears to be running.
    assert asyncio._get_running_loop() is None
    total = add.submit(early.result(timeout=60)).result(timeout=60)
    start_response("200 OK", [])
    return [str(total).encode()]


async def asgi(scope, receive, send):
    handle = await add.asubmit(await early.aresult(timeout=60))
    total = await handle.aresult(timeout=60)
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": str(total).encode()})
