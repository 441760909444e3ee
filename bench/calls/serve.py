"""Lets the benchmark time one interface's cases in this process, as serve.mjs does."""

import json
import sys
import time
import uuid
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from typing import Any

#: Closed after the calls have been timed.
deferred = ExitStack()


@dataclass(frozen=True)
class Given[F, T]:
    """A case whose call needs something new each time. Only the call is timed."""

    create: Callable[[F], T]
    call: Callable[[T, F], object]


type Cases[F] = Mapping[str, Callable[[F], object] | Given[F, Any]]


def new_name() -> str:
    return f"n{uuid.uuid4()}"


def serve[F](sized: Cases[F], unsized: Cases[F], fixture_of: Callable[[int], F]) -> None:
    """Responds to the requests that side.ts sends."""
    cases = {**sized, **unsized}
    fixtures: list[F] = []
    prepared: list[Callable[[], object]] = []

    def prepare(name: str) -> Callable[[], object]:
        case, fixture = cases[name], fixtures[-1]
        if isinstance(case, Given):
            return partial(case.call, case.create(fixture), fixture)
        return partial(case, fixture)

    def respond(request: dict[str, Any]) -> object:
        match request["command"]:
            case "list":
                return {"sized": list(sized), "unsized": list(unsized)}
            case "fill":
                fixtures.append(fixture_of(request["jobs"]))
            case "prepare":
                prepared[:] = [prepare(request["name"]) for _ in range(request["calls"])]
            case "time":
                return {"durationsMs": [_duration_ms(call) for call in prepared]}
            case "cleanUp":
                deferred.close()
        return {}

    for line in sys.stdin:
        try:
            response = respond(json.loads(line))
        except Exception as error:
            response = {"error": repr(error)}
        print(json.dumps(response), flush=True)


def _duration_ms(call: Callable[[], object]) -> float:
    started_at = time.perf_counter()
    call()
    return (time.perf_counter() - started_at) * 1000
