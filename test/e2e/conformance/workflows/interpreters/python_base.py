"""What the two Python interpreters share. See ../program.ts and ../deployment.ts."""

import asyncio
import json
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from taskmesh import (
    App,
    Backoff,
    NonRetryableError,
    Step,
    Task,
    Worker,
    current_task,
    new_event_loop,
)

NODES, PORT, FOLDER = sys.argv[1], int(sys.argv[2]), Path(sys.argv[3])
USES_DEFAULT_LOOP = "--default-loop" in sys.argv
app = App(NODES)

Op = dict[str, Any]
Program = Op | list[Any]
Locals = dict[str, Any]


class Interpreter(ABC):
    """One run of a handler."""

    def __init__(self, run: str) -> None:
        self.run = run
        self.ctx = current_task()
        self.variables: dict[str, Any] = {"attempt": self.ctx.attempt}
        self.caught: Exception | None = None

    @abstractmethod
    def undo_of(self, program: Program, local: Locals) -> Callable[[Any], object]: ...

    def load(self, name: str) -> Program:
        program: Program = json.loads((FOLDER / f"{self.run}.json").read_text())[name]
        return program

    def evaluate_locally(self, op: Op, local: Locals) -> Any:
        """The instructions that never wait."""
        match op["op"]:
            case "patched":
                return self.ctx.patched(op["name"])
            case "clock":
                return int(time.time() * 1000)
            case "value":
                return self.fill(op["value"], local)
            case "unstorable":
                return object()
            case "throw":
                raise (NonRetryableError if op["isFinal"] else RuntimeError)(op["message"])
            case "rethrow" if self.caught is None:
                return None
            case "rethrow" if op.get("isWrapped"):
                raise RuntimeError("wrapped") from self.caught
            case "rethrow" if self.caught:
                raise self.caught
        raise NonRetryableError(f"unknown instruction {op['op']}")

    def catch(self, error: Exception) -> None:
        self.caught, self.variables["error"] = error, type(error).__name__

    def fill(self, value: Any, local: Locals) -> Any:
        if isinstance(value, list):
            return [self.fill(one, local) for one in value]
        if not isinstance(value, str):
            return value
        variables = self.variables | local
        is_variable = value[:1] + value[-1:] == "{}" and value[1:-1] in variables
        return variables[value[1:-1]] if is_variable else value.format_map(variables)

    def time_ms(self, op: Op, local: Locals) -> int:
        return int(self.fill(op["origin"], local)) + int(self.fill(op["offsetMs"], local))

    def date_of(self, op: Op, local: Locals) -> datetime:
        return datetime.fromtimestamp(self.time_ms(op, local) / 1000, UTC)

    def step_of(self, op: Op, local: Locals) -> Step:
        delay = seconds(op.get("backoffMs"))
        return Step(
            self.fill(op["name"], local),
            timeout=seconds(op.get("timeoutMs")),
            max_attempts=op.get("maxAttempts"),
            backoff=None if delay is None else Backoff(delay, "fixed"),
            **self._declaration_of(op, local),
        )

    def child_of(self, op: Op, local: Locals) -> tuple[Task[..., Any], list[str]]:
        """Returns the task with its options, and its arguments."""
        options = self._declaration_of(op, local)
        if "key" in op:
            options["key"] = self.fill(op["key"], local)
        if "uniqueKey" in op:
            options["unique_key"] = f"{self.run} {op['uniqueKey']}"
        if "delayMs" in op:
            options["delay"] = seconds(op["delayMs"])
        arguments = [self.run, op["program"], str(self.fill(op.get("item", ""), local))]
        return app.tasks[f"{FOLDER.name}.child"].with_options(**options), arguments

    def request_of(self, op: Op, local: Locals) -> bytes:
        request = {"except": None, "key": None} | op
        if op["op"] == "read":
            request["name"] = self.fill(op["name"], local)
        else:
            request["action"] = self.fill(op["action"], local)
            if local.get("is_in_step") and not op.get("omitsKey"):
                request["key"] = current_task().idempotency_key
        return json.dumps([self.run, request]).encode() + b"\n"

    def _declaration_of(self, op: Op, local: Locals) -> dict[str, Any]:
        declaration = {name: op[name] for name in ("undo", "final") if name in op}
        if op.get("undo", "none") != "none":
            declaration["undo"] = self.undo_of(op["undo"], local | {"is_in_step": True})
        return declaration


def seconds(ms: int | None) -> float | None:
    return None if ms is None else ms / 1000


def value_of(text: bytes) -> Any:
    response = json.loads(text)
    if "error" in response:
        raise (NonRetryableError if response["isFinal"] else ConnectionError)(response["error"])
    return response["value"]


def serve(handler: Callable[[str, str, str], Any]) -> None:
    app.task(name=f"{FOLDER.name}.plain")(handler)
    app.workflow(name=f"{FOLDER.name}.workflow")(handler)
    app.workflow(name=f"{FOLDER.name}.child")(handler)
    with asyncio.Runner(loop_factory=None if USES_DEFAULT_LOOP else new_event_loop) as runner:
        runner.run(Worker(app, concurrency=200).run())
