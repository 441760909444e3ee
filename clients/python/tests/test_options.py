"""Defaults, trace context and validation of task and schedule options."""

from datetime import UTC, datetime
from typing import Any
from uuid import uuid4

import pytest
from handlers import add, app, trace_state

from taskmesh import RefusedError
from taskmesh.client.options import Options, submission_of
from taskmesh.steps.current_task import CurrentTask, running

pytestmark = [pytest.mark.usefixtures("worker"), pytest.mark.filterwarnings("error::UserWarning")]

PARENT = f"00-{'a' * 32}-{'b' * 16}-01"
OTHER = f"00-{'c' * 32}-{'d' * 16}-01"


def test_none_means_the_default() -> None:
    options: Any = dict.fromkeys(Options.__annotations__)
    assert submission_of("add", {}, options) == submission_of("add", {}, {})
    options["dellay"] = None
    with pytest.raises(RefusedError, match="dellay"):
        submission_of("add", {}, options)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, (PARENT, "a=1")),
        ({"traceparent": None, "tracestate": None}, (PARENT, "a=1")),
        ({"tracestate": "b=2"}, (PARENT, "b=2")),
        ({"traceparent": OTHER}, (OTHER, "")),
    ],
)
def test_tracestate_is_inherited_within_a_trace(
    options: Options, expected: tuple[str, str]
) -> None:
    with running(CurrentTask(traceparent=PARENT, tracestate="a=1")):
        task = submission_of("add", {}, options)
    assert (task.traceparent, task.tracestate) == expected


def test_tracestate_reaches_the_handler() -> None:
    handle = trace_state.with_options(traceparent=PARENT, tracestate="a=1").submit()
    assert handle.result(timeout=60) == "a=1"


def test_an_ambiguous_time_is_rejected() -> None:
    aware = datetime(2020, 1, 1, tzinfo=UTC)
    naive = aware.replace(tzinfo=None)
    handle = add.with_options(run_at=aware).submit(1)
    for call, message in [
        (lambda: add.with_options(run_at=naive).submit(1), "run_at.*time zone"),
        (lambda: handle.edit(run_at=naive), "run_at.*time zone"),
        (lambda: list(app.list(until=naive)), "until.*time zone"),
        (lambda: app.schedules.put(uuid4().hex, "@daily", "add", timezone="BST"), "ambiguous"),
    ]:
        with pytest.raises(RefusedError, match=message):
            call()
