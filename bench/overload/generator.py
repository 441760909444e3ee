"""Floods a mesh with submissions from the Python SDK. It has the interface of generator.mjs."""

import asyncio
import json
import sys
import time
from collections import Counter
from typing import Any

from taskmesh import App, TaskmeshError

GRACE_SECONDS = 15
ERROR_DELAY_SECONDS = 0.1


async def generate(app: App, queue: str, seconds: float, in_flight: int) -> dict[str, Any]:
    end = time.monotonic() + seconds
    counts = {"accepted": 0, "late": 0}
    errors: Counter[str] = Counter()

    async def submit_continuously() -> None:
        while time.monotonic() < end:
            try:
                await app.asubmit("noop", {"text": "0123456789"}, queue=queue)
            except TaskmeshError as error:
                errors[error.code] += 1
                delay = error.retry_after or ERROR_DELAY_SECONDS
                await asyncio.sleep(min(delay, end - time.monotonic()))
            else:
                counts["accepted" if time.monotonic() < end else "late"] += 1

    callers = [asyncio.create_task(submit_continuously()) for _ in range(in_flight)]
    done, pending = await asyncio.wait(callers, timeout=seconds + GRACE_SECONDS)
    for caller in done:
        caller.result()
    return {**counts, "errors": errors, "skipped": 0, "unanswered": len(pending)}


def main() -> None:
    place = json.loads(sys.argv[2])
    app = App(place["nodes"])
    for line in sys.stdin:
        load = json.loads(line)
        tally: dict[str, Any] = {}
        if "durationMs" in load:
            seconds = load["durationMs"] / 1000
            tally = asyncio.run(generate(app, place["queue"], seconds, load["inFlight"]))
        print(json.dumps(tally), flush=True)


if __name__ == "__main__":
    main()
