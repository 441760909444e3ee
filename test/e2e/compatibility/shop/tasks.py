"""The shop's tasks in Python. They mirror those of worker.mjs."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial

from services import fail_in_outage, is_outage, outage_ended, record

from taskmesh import App, Backoff, NonRetryableError, Step, current_task

app = App()


@dataclass
class Trial:
    at: datetime


@app.task(name="py.email")
def email(id: str, text: str) -> None:
    record(id, text, current_task().id)


@app.task(name="py.remind")
def remind(id: str, at: datetime) -> None:
    record(id, f"remind on {at.date()}")


@app.task(name="py.webhook", max_attempts=5, backoff=Backoff(3600, "fixed"))
def webhook(id: str) -> None:
    record(id, f"attempt {current_task().attempt}")
    fail_in_outage()


@app.task(name="py.invoice", retry_on=(TimeoutError,))
def invoice(id: str) -> None:
    fail_in_outage()
    record(id, "invoice")


@app.task(name="py.export", queue="py-exports")
async def export(id: str) -> int:
    await outage_ended()
    record(id, "export")
    return 7


@app.task(name="py.summary")
def summary(id: str) -> None:
    record(id, f"{current_task().results()[0].result} rows")


@app.task(name="py.post", queue="py-ledger", max_attempts=1000, backoff=Backoff(3, "fixed"))
def post(id: str, amount: Decimal) -> None:
    if amount == 100:
        fail_in_outage()
    record(id, f"post {amount.to_integral()}")


@app.task(name="py.resize", queue="py-paused")
def resize(file: str) -> int:
    return len(file)


def call(id: str, effect: str, *_: object) -> str:
    return record(id, effect, current_task().idempotency_key)


@app.workflow(name="py.order")
def order(id: str) -> None:
    ctx = current_task()
    ctx.step(Step("reserve", undo=partial(call, id, "release")), call, id, "reserve")
    ctx.step(Step("charge", undo=partial(call, id, "refund")), call, id, "charge")
    ctx.step(Step("receipt", undo="none"), record, id, "receipt", id)
    if ctx.wait_for_event("approval", timeout=timedelta(days=1)) is not True:
        raise NonRetryableError("the order was not approved")
    ctx.step(Step("ship", undo=partial(call, id, "recall")), call, id, "ship")


@app.workflow(name="py.trip", max_attempts=1000, backoff=Backoff(3, "fixed"))
async def trip(id: str) -> None:
    def cancel_flight(_: str) -> None:
        fail_in_outage()
        record(id, "cancel flight")

    def decline() -> None:
        raise NonRetryableError("card declined")

    ctx = current_task()
    await ctx.astep(Step("flight", undo=cancel_flight), record, id, "book flight")
    await ctx.astep(Step("hotel", undo=partial(call, id, "cancel hotel")), record, id, "book hotel")
    await ctx.astep(Step("charge", undo=partial(call, id, "refund")), decline)


@app.workflow(name="py.subscription")
async def subscription(id: str) -> None:
    ctx = current_task()
    month = 1
    while await ctx.astep("active", is_outage):
        await ctx.astep("charge", call, id, f"month {month}")
        await ctx.asleep("month", 4)
        month += 1


@app.task(name="py.trial")
def trial(id: str) -> None:
    def start() -> Trial:
        record(id, "welcome")
        return Trial(datetime(2030, 1, 31, 9, tzinfo=UTC))

    ctx = current_task()
    started = ctx.step("start", start)
    ctx.wait_for_event("approval")
    ctx.step("convert", record, id, f"customer since {started.at.date()}")


@app.workflow(name="py.album")
def album(id: str, files: list[str]) -> None:
    app.submit_many(resize.with_options(key=file).submission(file) for file in files)
    children = current_task().wait_for_children()
    size = sum(child.result for child in children.results())
    current_task().step("publish", record, id, f"{children.completed} files, {size} bytes")


@app.workflow(name="py.avatar")
def avatar(id: str, file: str) -> None:
    current_task().step("publish", record, id, f"{resize.invoke(file)} bytes")
