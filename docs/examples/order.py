"""A worker for orders: reserve, charge, wait for approval, ship."""

from datetime import timedelta

from taskmesh import App, current_task

app = App()


def call(action: str, item: str, idempotency_key: str) -> str:
    """Replace this with calls to your services. The key lets them detect a repeated call."""
    print(action, item, flush=True)
    return f"{action}-{idempotency_key}"


@app.workflow
def order(item: str) -> dict[str, str]:
    ctx = current_task()
    ctx.step("reserve", call, "reserve", item, ctx.id)
    payment = ctx.step("charge", call, "charge", item, ctx.id)
    approved = ctx.wait_for_event("approval", timeout=timedelta(days=1))
    if approved is not True:
        return {"payment": payment, "refund": ctx.step("refund", call, "refund", item, ctx.id)}
    return {"payment": payment, "parcel": ctx.step("ship", call, "ship", item, ctx.id)}
