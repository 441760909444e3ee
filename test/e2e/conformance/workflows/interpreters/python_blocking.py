"""A worker that runs the suite's programs in `def` handlers."""

import socket
from collections.abc import Callable
from typing import Any

from python_base import PORT, Interpreter, Locals, Op, Program, seconds, serve, value_of


class BlockingInterpreter(Interpreter):
    def undo_of(self, program: Program, local: Locals) -> Callable[[Any], object]:
        return lambda result: self.evaluate(program, local | {"result": result})

    def evaluate(self, op: Program, local: Locals) -> Any:
        if isinstance(op, list):
            return [None, *[self.evaluate(one, local) for one in op]][-1]
        ctx = self.ctx
        name = self.fill(op.get("name"), local)

        def run_step(_argument: str) -> Any:
            return self.evaluate(op["body"], local | {"is_in_step": True})

        def run_item(item: Any) -> Any:
            return self.evaluate(op["body"], local | {"item": item})

        match op["op"]:
            case "step":
                return ctx.step(self.step_of(op, local), run_step, self.fill(op["argument"], local))
            case "each":
                items = self.evaluate(op["items"], local)
                return ctx.each(name, items, run_item, key=str, concurrency=op["concurrency"])
            case "for":
                return [run_item(item) for item in self.evaluate(op["items"], local)]
            case "sleep":
                return ctx.sleep(name, op["ms"] / 1000)
            case "sleepUntil":
                return ctx.sleep_until(name, self.date_of(op, local))
            case "sleepIfAhead":
                left_ms = self.time_ms(op, local) - self.evaluate(op["clock"], local)
                return ctx.sleep(name, left_ms / 1000) if left_ms > 0 else None
            case "event":
                return ctx.wait_for_event(name, timeout=seconds(op.get("timeoutMs")))
            case "invoke":
                child, arguments = self.child_of(op, local)
                return child.invoke(*arguments)
            case "submit":
                child, arguments = self.child_of(op, local)
                return child.submit(*arguments).id
            case "children":
                children = ctx.wait_for_children(descendants="descendants" in op)
                if "listsStatuses" in op:
                    return [one.status for one in children.results()]
                return f"{children.completed}/{children.total}"
            case "now":
                return round(ctx.now().timestamp() * 1000)
            case "call" | "read":
                with socket.create_connection(("127.0.0.1", PORT)) as connection:
                    connection.sendall(self.request_of(op, local))
                    return value_of(connection.makefile("rb").read())
        return self._control(op, local)

    def _control(self, op: Op, local: Locals) -> Any:
        match op["op"]:
            case "let":
                self.variables[op["name"]] = self.evaluate(op["value"], local)
                return self.variables[op["name"]]
            case "if":
                is_equal = self.evaluate(op["value"], local) == op["equals"]
                return self.evaluate(op["yes" if is_equal else "no"], local)
            case "until":
                while self.evaluate(op["body"], local) != op["equals"]:
                    pass
                return op["equals"]
            case "try":
                try:
                    return self.evaluate(op["body"], local)
                except Exception as error:
                    if "catch" not in op:
                        raise
                    self.catch(error)
                    return self.evaluate(op["catch"], local)
                finally:
                    self.evaluate(op.get("finally", []), local)
        return self.evaluate_locally(op, local)


def handle(run: str, program: str, item: str) -> Any:
    interpreter = BlockingInterpreter(run)
    return interpreter.evaluate(interpreter.load(program), {"item": item})


serve(handle)
