"""A replay takes the same path as the first run. FakeContext replays after every wait."""

import asyncio
import json
import subprocess
from contextlib import asynccontextmanager, suppress
from decimal import Decimal
from typing import Any
from unittest.mock import Mock

import pytest
from simulation import Simulation

from taskmesh import App, InvalidEventError, NonRetryableError, RetryAfterError, current_task
from taskmesh.errors import warn_once
from taskmesh.fake_context import MemoryMesh
from taskmesh.gen.steps_pb2 import STEP_KIND_EVENT, STEP_KIND_RUN
from taskmesh.steps.replay.step_failures import sources_of
from taskmesh.steps.step_values import error_json, stored_error
from taskmesh.testing import FakeContext, Snoozed
from taskmesh.worker.attempt import failure_of


class Declined(Exception):
    def __init__(self, *, amount: Decimal = Decimal(5)) -> None:
        super().__init__(f"declined {amount}")
        self.amount = amount


@pytest.fixture(autouse=True)
def fresh_warnings() -> None:
    warn_once.cache_clear()


@pytest.fixture
def no_grace(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("taskmesh.steps.suspender.GRACE_SECONDS", 0)


@pytest.fixture
def long_grace(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("taskmesh.steps.suspender.GRACE_SECONDS", 60)


def run(handler: Any, context: FakeContext | None = None) -> Any:
    return (context or FakeContext()).run(App().task(handler))


async def io() -> None:
    await asyncio.sleep(0.03)


async def sleep_step(name: str, seconds: float = 1) -> str:
    await current_task().asleep(name, seconds)
    return name


async def first(*calls: Any) -> Any:
    tasks = map(asyncio.ensure_future, calls)
    (winner,), _ = await asyncio.wait(list(tasks), return_when=asyncio.FIRST_COMPLETED)
    return winner.result()


async def first_completed(*calls: Any) -> Any:
    return await next(iter(asyncio.as_completed(calls)))


async def nested(*calls: Any) -> Any:
    return await asyncio.shield(first(*calls))


@asynccontextmanager
async def task_group() -> Any:
    async with asyncio.TaskGroup() as group:
        yield group


async def grouped(*calls: Any) -> None:
    async with task_group() as group:
        for call in calls:
            group.create_task(call)


def test_a_saga_stays_in_its_branch_even_if_the_compensation_fails() -> None:
    charge, release = Mock(side_effect=[Declined(), "paid"]), Mock(side_effect=[OSError(), None])

    def saga() -> Decimal:
        ctx = current_task()
        try:
            return ctx.step("charge", charge)
        except Declined as error:
            ctx.step("release", release)
            ctx.sleep("pause", 1)
            return error.amount * 2

    with pytest.raises(OSError):
        run(saga, context := FakeContext())
    assert run(saga, context) == 10


@pytest.mark.parametrize("how", ["itself", "cause", "group"])
def test_a_reraised_error_is_retried(how: str) -> None:
    charge = Mock(side_effect=[Declined(), "paid"])

    def handler() -> str:
        try:
            return current_task().step("charge", charge)
        except Declined as error:
            current_task().sleep("pause", 1)
            raise {
                "itself": error,
                "cause": OSError(),
                "group": ExceptionGroup("all", [error]),
            }[how] from (error if how == "cause" else None)

    with pytest.raises((Declined, OSError, ExceptionGroup)):
        run(handler, context := FakeContext())
    assert run(handler, context) == "paid"


def test_a_fallback_is_kept_when_an_earlier_error_is_reraised() -> None:
    mail, card = (Mock(side_effect=[Declined(), "done"]) for _ in range(2))

    def handler() -> None:
        ctx = current_task()
        try:
            ctx.step("mail", mail)
        finally:
            try:
                ctx.step("card", card)
            except Declined:
                ctx.step("invoice", int)

    with pytest.raises(Declined):
        run(handler, context := FakeContext())
    run(handler, context)
    assert (mail.call_count, card.call_count) == (2, 1)


@pytest.mark.parametrize(
    "error",
    [
        Declined(),
        KeyError(("a", 1)),
        FileNotFoundError(2, "missing", "a.txt"),
        UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid"),
        json.JSONDecodeError("bad", "{", 1),
        subprocess.CalledProcessError(1, ["ls"], b"out"),
        ExceptionGroup("all", [Declined()]),
    ],
)
def test_a_stored_error_is_an_equal_copy(error: Exception) -> None:
    copy = stored_error(error_json(error))
    assert (repr(copy), str(copy), vars(copy)) == (repr(error), str(error), vars(error))


class Response:
    def __init__(self) -> None:
        self.headers = {"authorization": "secret"}

    def __bool__(self) -> bool:
        return False

    @property
    def status_code(self) -> int:
        return 402

    @property
    def status(self) -> int:
        raise RuntimeError("unavailable")


@pytest.mark.parametrize("seed", range(3))
def test_a_replayed_error_has_its_cause_and_the_codes_of_its_response(seed: int) -> None:
    seen = set()

    def charge() -> None:
        error: Any = RuntimeError("failed")
        error.response = Response()
        raise error from ConnectionRefusedError(111, "refused")

    async def handler() -> None:
        try:
            await current_task().astep("charge", charge)
        except RuntimeError as error:
            response = vars(error)["response"]
            seen.add((repr(error.__cause__), response.status_code, bool(response)))
        await sleep_step("pause", 60)

    Simulation(seed).run(handler)
    assert seen == {("ConnectionRefusedError(111, 'refused')", 402, False)}


@pytest.mark.parametrize("attribute", ["data", "response", "connection"])
def test_a_branch_on_an_attribute_of_an_error_is_kept_or_fails(attribute: str) -> None:
    error: Any = RuntimeError("failed")
    values = {"data": {"card": {"reason": "funds"}}, "response": Response(), "connection": object()}
    setattr(error, attribute, values[attribute])
    invoice, cancel = Mock(return_value=None), Mock(return_value=None)

    def handler() -> None:
        ctx = current_task()
        try:
            ctx.step("charge", Mock(side_effect=error))
        except RuntimeError as caught:
            found = getattr(caught, attribute, None)
            if attribute == "response":
                found = getattr(found, "headers", None)
            ctx.step(*(("invoice", invoice) if found else ("cancel", cancel)))
        ctx.sleep("pause", 1)

    if attribute == "data":
        run(handler)
    else:
        with pytest.raises(Exception, match="all its attributes"):
            run(handler)
    assert (invoice.call_count, cancel.call_count) == (1, 0)


def test_a_stored_error_omits_other_attributes_of_its_response() -> None:
    error: Any = RuntimeError()
    error.response = Response()
    assert "secret" not in error_json(error)


def test_a_stored_error_has_three_causes() -> None:
    error = ValueError()
    error.__cause__ = error
    assert len(sources_of(stored_error(error_json(error)))) == 4


def test_only_exception_classes_are_rebuilt() -> None:
    stored = {"classes": ["builtins:SystemExit"], "message": "", "args": [], "attributes": {}}
    assert type(stored_error(json.dumps(stored))) is Exception


def test_an_error_that_cannot_be_rebuilt_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    class Local(KeyError):
        pass

    def handler() -> None:
        with suppress(Local):
            current_task().step("charge", Mock(side_effect=Local))
        current_task().sleep("pause", 1)

    with pytest.raises(NonRetryableError, match="but not on replay"):
        run(handler)
    assert "will raise KeyError" in caplog.text


def test_an_error_keeps_its_win_over_a_step_that_is_stored_first() -> None:
    async def handler() -> bool:
        ctx, has_failed = current_task(), asyncio.Event()
        slow = asyncio.create_task(ctx.astep("slow", has_failed.wait))
        with suppress(Declined):
            await ctx.astep("charge", Mock(side_effect=Declined))
        was_done = slow.done()
        has_failed.set()
        await slow
        await sleep_step("pause")
        return was_done

    assert run(handler) is False


def test_a_step_that_its_group_cancelled_does_not_start_again() -> None:
    slow = Mock(side_effect=asyncio.Future)

    async def handler() -> None:
        ctx = current_task()
        try:
            await grouped(ctx.astep("slow", slow), ctx.astep("charge", Mock(side_effect=Declined)))
        except* Declined:
            await sleep_step("pause")

    run(handler)
    slow.assert_called_once()


@pytest.mark.parametrize("race", [first, first_completed, nested])
@pytest.mark.parametrize("has_own_loop", [False, True])
@pytest.mark.usefixtures("no_grace")
def test_a_race_keeps_its_winner(
    race: Any, has_own_loop: bool, caplog: pytest.LogCaptureFixture
) -> None:
    async def handler() -> str:
        winner = await race(
            sleep_step("slow", 2), sleep_step("fast"), current_task().await_for_event("never")
        )
        await io()
        await sleep_step("pause", 5)
        return winner

    assert run((lambda: asyncio.run(handler())) if has_own_loop else handler) == "fast"
    assert caplog.text == ""


def test_a_slow_read_does_not_change_a_race_in_the_handlers_own_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    read, timeouts = MemoryMesh.read, iter([60, 1])

    async def slow_read(*args: Any) -> Any:
        await asyncio.sleep(1.2)
        return await read(*args)

    async def quote() -> str:
        async with asyncio.timeout(next(timeouts)):
            return await current_task().astep("quote", str, "quoted")

    def handler() -> str:
        result = asyncio.run(quote())
        monkeypatch.setattr(MemoryMesh, "read", slow_read)
        current_task().sleep("pause", 5)
        return result

    assert run(handler) == "quoted"


@pytest.mark.usefixtures("long_grace")
def test_a_step_after_io_keeps_its_win_over_a_sleep() -> None:
    async def branch() -> str:
        await io()
        return await current_task().astep("work", str, "work")

    async def handler() -> str:
        winner = await first(sleep_step("limit", 3600), branch())
        await sleep_step("pause", 5)
        return winner

    assert run(handler) == "work"


@pytest.mark.parametrize("join", [asyncio.gather, grouped, None])
def test_a_branch_reaches_its_step_after_io(join: Any, request: pytest.FixtureRequest) -> None:
    request.getfixturevalue("no_grace" if join else "long_grace")

    async def ask() -> None:
        await io()
        await current_task().astep("ask", int)

    async def handler() -> None:
        reply = current_task().await_for_event("reply")
        if join:
            await join(reply, ask())
        else:
            asking = asyncio.create_task(ask())
            await reply
            await asking

    with pytest.raises(AssertionError, match="forever for event 'reply'"):
        run(handler, context := FakeContext())
    assert context.steps == {"ask": 0}


@pytest.mark.usefixtures("no_grace")
def test_branches_that_depend_on_a_wait_do_not_prevent_suspension() -> None:
    async def handler() -> list[str]:
        lock, queue = asyncio.Lock(), asyncio.Queue()

        async def branch(name: str) -> None:
            async with lock:
                queue.put_nowait(await sleep_step(name))

        await asyncio.gather(branch("a"), branch("b"))
        last = asyncio.create_task(branch("c"))
        names = [await queue.get() for _ in range(3)]
        await last
        return names

    assert run(handler) == ["a", "b", "c"]


def test_a_task_that_an_earlier_sdk_suspended_keeps_its_path() -> None:
    context = FakeContext()
    for kind, name, value in [
        (STEP_KIND_EVENT, "a", '"a"'),
        (STEP_KIND_EVENT, "b", '"b"'),
        (STEP_KIND_RUN, "taskmesh:order:1", ""),
        (STEP_KIND_RUN, "slow", '"slow"'),
        (STEP_KIND_RUN, "taskmesh:failed:1:card", error_json(Declined(), after="taskmesh:order:1")),
        (STEP_KIND_RUN, "invoice", '"sent"'),
    ]:
        context._mesh.add(kind, name, value).fence = 1

    async def handler() -> list[str]:
        ctx = current_task()
        winner = await first(ctx.await_for_event("a"), ctx.await_for_event("b"))
        try:
            return [await first(ctx.astep("slow", pytest.fail), ctx.astep("card", pytest.fail))]
        except Declined:
            return [winner, await ctx.astep("invoice", pytest.fail)]

    assert run(handler, context) == ["b", "sent"]


def test_tasks_that_finish_together_are_reported_together() -> None:
    async def handler() -> int:
        tasks = [asyncio.create_task(asyncio.sleep(0)) for _ in range(3)]
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        sizes.append(len(done))
        await sleep_step("pause")
        return len(done)

    sizes: list[int] = []
    run(handler)
    assert sizes == [3, 3]


@pytest.mark.parametrize("restarts", [False, True])
def test_a_reminder_loop_runs_until_the_approval(restarts: bool) -> None:
    async def handler() -> int:
        day, approval = 0, asyncio.create_task(sleep_step("approval", 2.5))
        while await first(approval, sleep_step(f"day {day}")) != "approval":
            day += 1
            if restarts:
                approval.cancel()
                approval = asyncio.create_task(sleep_step("approval", 2.5))
        await sleep_step("pause", 5)
        return day

    assert run(handler) == 2


def test_waiting_twice_for_an_event_names_the_remedy() -> None:
    with pytest.raises(NonRetryableError, match="race that task against asleep"):
        run(lambda: [current_task().wait_for_event("go", 1) for _ in range(2)])


def test_a_malformed_event_can_be_caught() -> None:
    def handler() -> Any:
        try:
            return current_task().wait_for_event("ok", type=bool)
        except InvalidEventError as error:
            return [error.value, current_task().wait_for_event("corrected", type=bool)]

    assert run(handler, FakeContext(events={"ok": "false", "corrected": False})) == ["false", False]


def test_a_group_reports_its_members() -> None:
    failed = failure_of(ExceptionGroup("all", [Declined(), RetryAfterError(2, "busy")]))
    assert failed.error.message == "all: Declined: declined 5; RetryAfterError: busy"
    assert (failed.retryable, failed.retry_after_ms) == (True, 2000)


def test_the_fake_context_supplies_descendants() -> None:
    app = App()

    @app.task
    async def parent() -> list[Any]:
        await app.asubmit("page")
        pages = await current_task().await_for_children(descendants=True)
        return [pages.dead, *[one.result async for one in pages.results()]]

    assert FakeContext(children=[1], descendants=[2, OSError()]).run(parent) == [1, 1, 2, None]


def test_the_fake_context_supplies_and_records() -> None:
    app, is_busy = App(), Mock(side_effect=[True, False])

    @app.task
    def parent(count: int) -> list[Any]:
        ctx = current_task()
        app.submit("resize", int(ctx.step("price", pytest.fail)) * count, queue="images")
        app.submit("mail")
        ctx.sleep("day", 86_400)
        children = ctx.wait_for_children()
        if is_busy():
            ctx.snooze(3)
        return [children.dead, *(one.result for one in [*children.results(), *ctx.results()])]

    context = FakeContext(steps={"price": Decimal(2)}, children=[7, OSError()], results=[8])
    with pytest.raises(Snoozed, match=r"3\.0 s"):
        context.run(parent, 2)
    assert context.run(parent, 2) == [1, 7, None, 8]
    assert [(one.type, one.data) for one in context.submitted] == [("resize", 4), ("mail", None)]
    assert context.sleeps == {"day": 86_400}
