"""The services of services.mjs."""

import asyncio
import json
import signal
import threading
from collections.abc import Callable
from pathlib import Path
from uuid import uuid4


def record(subject: str, effect: str, key: str = "") -> str:
    with Path("journal").open("a") as journal:
        journal.write(json.dumps({"subject": subject, "effect": effect, "key": key}) + "\n")
    return f"{effect}-{key}"


def is_outage() -> bool:
    return Path("outage").exists()


async def outage_ended() -> None:
    while True:
        if not is_outage():
            return
        await asyncio.sleep(0.2)


def fail_in_outage() -> None:
    if is_outage():
        raise ConnectionError("service unavailable")


def repeat_until_stopped(request: Callable[[str], object]) -> None:
    stopped = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopped.set())
    while not stopped.is_set():
        request(f"load {uuid4()}")
        stopped.wait(1)
