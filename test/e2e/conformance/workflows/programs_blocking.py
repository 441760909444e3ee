"""The programs of the workflow table in blocking Python. See programs.mjs."""

import asyncio
import json
import socket
import sys
import time

from taskmesh import App, Step, Worker, current_task

NODES, PORT, SDK, RELEASE = sys.argv[1:]
app = App(NODES)


def call(run: str, action: str) -> str:
    """Calls the test's services. See deployment.ts."""
    with socket.create_connection(("127.0.0.1", int(PORT))) as connection:
        connection.sendall(json.dumps([run, current_task().id, action]).encode() + b"\n")
        response = json.load(connection.makefile())
    if "error" in response:
        raise ConnectionError(response["error"])
    return str(response["value"])


@app.task(name=f"{SDK}.mail")
def mail(run: str, row: str, at: float = 0) -> None:
    call(run, f"mail {row}")


@app.workflow(name=f"{SDK}.saga")
def saga(run: str) -> None:
    ctx = current_task()
    ctx.step("book", call, run, "book")
    try:
        ctx.step("charge", call, run, "charge")
    except Exception:
        ctx.step("cancel", call, run, "cancel")
        raise
    ctx.step("confirm", call, run, "confirm")


@app.workflow(name=f"{SDK}.purchase")
def purchase(run: str) -> None:
    ctx = current_task()
    ctx.step(Step("book", undo=lambda _: call(run, "cancel")), call, run, "book")
    charge = Step("charge", undo=lambda payment: call(run, f"refund {payment}"))
    ctx.step(charge, call, run, "charge")
    mail.invoke(run, "a")
    ctx.step("ship", call, run, "ship")


@app.workflow(name=f"{SDK}.subscription")
def subscription(run: str) -> None:
    ctx = current_task()
    for month in "12":
        ctx.step("charge", call, run, f"charge {month}")
        if RELEASE == "new" and ctx.patched("receipt"):
            ctx.step("receipt", call, run, f"receipt {month}")
        if month == "1":
            ctx.wait_for_event("approval")


@app.workflow(name=f"{SDK}.newsletter")
def newsletter(run: str) -> None:
    ctx = current_task()
    for row in "abc":
        mail.submit(run, row)
    children = ctx.wait_for_children()
    if children.completed < children.total:
        mail.submit(run, "alert")
        raise RuntimeError("some mails failed")
    ctx.step("report", call, run, f"report {children.completed}/{children.total}")


@app.workflow(name=f"{SDK}.cleanup")
def cleanup(run: str, wait_ms: int) -> None:
    ctx = current_task()
    ctx.step("create", call, run, "create")
    try:
        ctx.sleep("boot", wait_ms / 1000)
        ctx.step("build", call, run, "build")
    finally:
        ctx.step("destroy", call, run, "destroy")


@app.workflow(name=f"{SDK}.fallback")
def fallback(run: str) -> None:
    ctx = current_task()
    try:
        ctx.step("card", call, run, "card")
    except ConnectionError:
        ctx.step("invoice", call, run, "invoice")
    ctx.step("ship", call, run, "ship")


@app.workflow(name=f"{SDK}.dispatcher")
def dispatcher(run: str) -> None:
    ctx = current_task()
    for row in call(run, "unsent").split():
        mail.with_options(key=row).submit(run, row, time.time())
        ctx.step(f"mark {row}", call, run, f"mark {row}")


@app.workflow(name=f"{SDK}.keyless")
def keyless(run: str) -> None:
    for row in call(run, "unsent").split():
        mail.submit(run, row)
        call(run, f"mark {row}")


@app.workflow(name=f"{SDK}.timestamped")
def timestamped(run: str) -> None:
    mail.submit(run, "a", time.time())
    call(run, "mark a")


@app.workflow(name=f"{SDK}.fanout")
def fanout(run: str) -> None:
    ctx = current_task()
    rows = ctx.step("list", call, run, "list").split()
    app.submit_many(mail.with_options(key=row).submission(run, row) for row in rows)
    children = ctx.wait_for_children()
    ctx.step("report", call, run, f"report {children.completed}/{children.total}")


@app.workflow(name=f"{SDK}.lookup")
def lookup(run: str) -> None:
    ctx = current_task()
    row = ctx.step("lookup", call, run, "lookup")
    mail.with_options(key="customer").submit(run, row)
    mail.with_options(key="audit").submit(run, "audit")
    mail.submit(run, f"copy {row}")
    mail.submit(run, "copy audit")
    children = ctx.wait_for_children()
    if children.dead:
        raise RuntimeError("a mail failed")
    ctx.step("report", call, run, f"report {children.completed}/{children.total}")


@app.workflow(name=f"{SDK}.approval")
def approval(run: str, wait_ms: int) -> None:
    ctx = current_task()
    ctx.step("ask", call, run, "ask")
    if ctx.wait_for_event("approval", timeout=wait_ms / 1000) == "yes":
        ctx.step("ship", call, run, "ship")
    else:
        ctx.step("refund", call, run, "refund")


@app.workflow(name=f"{SDK}.drip")
def drip(run: str, wait_ms: int) -> None:
    ctx = current_task()
    for subject in ("welcome", "tips", "offer"):
        ctx.step("send", call, run, subject)
        ctx.sleep("pause", wait_ms / 1000)


@app.workflow(name=f"{SDK}.agent")
def agent(run: str) -> None:
    ctx = current_task()
    fact = "question"
    while (tool := ctx.step("think", call, run, f"think {fact}")) != "done":
        fact = ctx.step("tool", call, run, tool)


@app.workflow(name=f"{SDK}.chat")
def chat(run: str, wait_ms: int) -> None:
    ctx = current_task()
    while (text := ctx.wait_for_event("message", timeout=wait_ms / 1000)) != "bye":
        if text is None:
            ctx.step("nudge", call, run, "nudge")
        else:
            ctx.step("reply", call, run, f"reply {text}")


def order(run: str) -> None:
    ctx = current_task()
    ctx.step("ask", call, run, "ask")
    mail.submit(run, "a")
    ctx.wait_for_event("approval")
    fallback(run)


(app.task if RELEASE == "old" else app.workflow)(name=f"{SDK}.wrapped")(order)
(app.workflow if RELEASE == "old" else app.task)(name=f"{SDK}.unwrapped")(order)
asyncio.run(Worker(app, concurrency=200).run())
