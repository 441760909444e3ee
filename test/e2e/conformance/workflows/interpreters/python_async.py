"""A worker that runs the suite's programs in `async def` handlers."""

import asyncio
from collections.abc import Callable
from contextlib import closing
from typing import Any

from python_base import PORT, Interpreter, Locals, Op, Program, seconds, serve, value_of

#: A race cancels these if they lose. Other branches continue, as they do in TypeScript.
WAITS = ("event", "sleep", "children", "join", "timer")


class AsyncInterpreter(Interpreter):
    def undo_of(self, program: Program, local: Locals) -> Callable[[Any], object]:
        async def undo(result: Any) -> Any:
            return await self.evaluate(program, local | {"result": result})

        return undo

    async def evaluate(self, op: Program, local: Locals) -> Any:
        if isinstance(op, list):
            return [None, *[await self.evaluate(one, local) for one in op]][-1]
        ctx = self.ctx
        name = self.fill(op.get("name"), local)

        async def run_step(_argument: str) -> Any:
            return await self.evaluate(op["body"], local | {"is_in_step": True})

        async def run_item(item: Any) -> Any:
            return await self.evaluate(op["body"], local | {"item": item})

        match op["op"]:
            case "step":
                argument = self.fill(op["argument"], local)
                return await ctx.astep(self.step_of(op, local), run_step, argument)
            case "each":
                items, concurrency = await self.evaluate(op["items"], local), op["concurrency"]
                return await ctx.aeach(name, items, run_item, key=str, concurrency=concurrency)
            case "for":
                items = await self.evaluate(op["items"], local)
                if "isParallel" in op:
                    return await asyncio.gather(*map(run_item, items))
                return [await run_item(item) for item in items]
            case "sleep":
                return await ctx.asleep(name, op["ms"] / 1000)
            case "sleepUntil":
                return await ctx.asleep_until(name, self.date_of(op, local))
            case "sleepIfAhead":
                left_ms = self.time_ms(op, local) - await self.evaluate(op["clock"], local)
                return await ctx.asleep(name, left_ms / 1000) if left_ms > 0 else None
            case "event":
                return await ctx.await_for_event(name, timeout=seconds(op.get("timeoutMs")))
            case "invoke":
                child, arguments = self.child_of(op, local)
                return await child.ainvoke(*arguments)
            case "submit":
                child, arguments = self.child_of(op, local)
                return (await child.asubmit(*arguments)).id
            case "children":
                children = await ctx.await_for_children(descendants="descendants" in op)
                if "listsStatuses" in op:
                    return [one.status async for one in children.results()]
                return f"{children.completed}/{children.total}"
            case "now":
                return round((await ctx.anow()).timestamp() * 1000)
            case "call" | "read":
                reader, writer = await asyncio.open_connection("127.0.0.1", PORT)
                with closing(writer):
                    writer.write(self.request_of(op, local))
                    return value_of(await reader.read())
        return await self._control(op, local)

    async def _control(self, op: Op, local: Locals) -> Any:
        match op["op"]:
            case "let":
                self.variables[op["name"]] = await self.evaluate(op["value"], local)
                return self.variables[op["name"]]
            case "if":
                is_equal = await self.evaluate(op["value"], local) == op["equals"]
                return await self.evaluate(op["yes" if is_equal else "no"], local)
            case "until":
                while await self.evaluate(op["body"], local) != op["equals"]:
                    pass
                return op["equals"]
            case "try":
                try:
                    return await self.evaluate(op["body"], local)
                except Exception as error:
                    if "catch" not in op:
                        raise
                    self.catch(error)
                    return await self.evaluate(op["catch"], local)
                finally:
                    await self.evaluate(op.get("finally", []), local)
            case "all":
                return await asyncio.gather(*(self.evaluate(one, local) for one in op["branches"]))
            case "taskGroup":
                async with asyncio.TaskGroup() as group:
                    tasks = [group.create_task(self.evaluate(one, local)) for one in op["branches"]]
                return [task.result() for task in tasks]
            case "race":
                return await self._race(op["branches"], local)
            case "start":
                self.variables[op["name"]] = asyncio.create_task(self.evaluate(op["body"], local))
                return None
            case "join":
                return await asyncio.shield(self.variables[op["name"]])
            case "timer":
                return await asyncio.sleep(op["ms"] / 1000)
            case "waitFor":
                try:
                    return await asyncio.wait_for(self.evaluate(op["body"], local), op["ms"] / 1000)
                except TimeoutError:
                    return None
        return self.evaluate_locally(op, local)

    async def _race(self, branches: list[Program], local: Locals) -> Any:
        tasks = [asyncio.create_task(self.evaluate(one, local)) for one in branches]
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for branch, task in zip(branches, tasks, strict=True):
            if isinstance(branch, dict) and branch["op"] in WAITS:
                task.cancel()
        return next(task for task in tasks if task in done).result()


async def handle(run: str, program: str, item: str) -> Any:
    interpreter = AsyncInterpreter(run)
    return await interpreter.evaluate(interpreter.load(program), {"item": item})


serve(handle)
