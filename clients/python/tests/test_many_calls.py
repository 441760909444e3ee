"""Each kind of call is made 20,000 times at once, on default settings. All must get their turn."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterable, Awaitable, Callable

from taskmesh import App, TaskmeshError
from taskmesh.testing import TemporaryMesh

CALLS = 20_000
app = App()


@app.task(queue="held")
def held(n: int = 0) -> None:
    pass


async def outcomes_of(call: Callable[[int], Awaitable[object]]) -> Counter[str]:
    """Counts the outcomes by their error code."""

    async def settle(n: int) -> str:
        try:
            await call(n)
        except TaskmeshError as error:
            return error.code
        return "ok"

    return Counter(await asyncio.gather(*map(settle, range(CALLS))))


async def read_all(items: AsyncIterable[object]) -> list[object]:
    return [item async for item in items]


def test_calls_for_tasks(taskmesh_mesh: TemporaryMesh) -> None:
    async def run() -> None:
        options = (held.with_options(delay=3_600, unique_key=n) for n in range(CALLS))
        handles = await asyncio.gather(*(one.asubmit() for one in options))
        calls = [
            lambda n: handles[n].ainfo(),
            lambda n: app.afind(unique_key=n),
            lambda n: handles[n].asend_event("go", n),
            lambda n: handles[n].aedit(priority=7),
            lambda n: asyncio.gather(handles[n].await_(), handles[n].acancel()),
            lambda n: read_all(handles[n].stream()),
            lambda n: app.acancel_many(unique_key=n),
            lambda n: handles[n].adelete(),
        ]
        for position, call in enumerate(calls):
            assert (position, await outcomes_of(call)) == (position, {"ok": CALLS})

    with taskmesh_mesh.run(app):
        asyncio.run(run())


def test_calls_for_settings(taskmesh_mesh: TemporaryMesh) -> None:
    async def run() -> None:
        assert await outcomes_of(lambda n: app.keys.apause(n)) == {"ok": CALLS}
        assert await outcomes_of(lambda n: app.keys.aresume(n)) == {"ok": CALLS}
        maximum = {"ok": 10_000, "too_many_items": 10_000}
        assert (
            await outcomes_of(lambda n: app.schedules.aput(f"s{n}", "@yearly", "held")) == maximum
        )
        assert await outcomes_of(lambda n: app.limits.aset(f"l{n}", concurrency=2)) == maximum

    with taskmesh_mesh.run(app):
        asyncio.run(run())
