"""The Python counterpart of outbox-rows.mjs. Its argument is the SDK's format."""

import json
import sys
from datetime import UTC, datetime, timedelta
from decimal import Decimal

from taskmesh import App, Backoff, Debounce, Retention, Submission, outbox

DAY = timedelta(days=1)
FORMAT_VERSION = int(sys.argv[1])

app = App()


class Cursor:
    def execute(self, text, values):
        numbered = text % tuple(f"${number + 1}" for number in range(len(values)))
        print(json.dumps({"text": numbered, "values": values}))


@app.task(name="receipt", queue="paused", max_attempts=6)
def receipt(amount: Decimal, at: datetime) -> None:
    pass


def submit(**options):
    task = Submission("process", {"text": "Zoë 注文 🧾"}, {"queue": "paused", **options})
    return outbox.submit(Cursor(), task)


outbox.submit(Cursor(), receipt, Decimal("19.90"), datetime(2030, 1, 31, 9, tzinfo=UTC))
first = submit(
    priority="high",
    max_attempts=4,
    backoff=Backoff(2.5, "fixed", jitter=0.5),
    timeout=9,
    deadline=5 * DAY,
    requires=["gpu"],
    idempotency_key="python-request",
    concurrency_key="acme",
    retention=Retention(completed=DAY, dead=2 * DAY),
    metadata={"region": "eu"},
    traceparent="00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
    tracestate="vendor=1",
)
submit(after=[first], on_dependency_failure="run")
submit(delay=2 * DAY, unique_key="python-user", key_scope="queue")
submit(run_at=datetime.now(UTC) + 3 * DAY)
submit(debounce=Debounce("python-page", delay=DAY, max_delay=4 * DAY))
if FORMAT_VERSION >= 9:
    submit(uses={"llm": 900}, on_dead="process")
