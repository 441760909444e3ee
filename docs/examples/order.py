"""A worker for orders: reserve, charge, wait for approval, ship."""

from datetime import timedelta
from functools import partial

from taskmesh import App, NonRetryableError, Step, current_task

app = App()


def call(action: str, subject: str) -> str:
    """Replace this with calls to your services. The key lets them detect a repeated call."""
    print(action, subject, flush=True)
    return f"{action}-{current_task().idempotency_key}"


@app.workflow
def order(item: str) -> dict[str, str]:
    ctx = current_task()
    ctx.step(Step("reserve", undo=partial(call, "release")), call, "reserve", item)
    payment = ctx.step(Step("charge", undo=partial(call, "refund")), call, "charge", item)
    if ctx.wait_for_event("approval", timeout=timedelta(days=1)) is not True:
        raise NonRetryableError("the order was not approved")
    parcel = ctx.step(Step("ship", undo=partial(call, "recall")), call, "ship", item)
    return {"payment": payment, "parcel": parcel}
