"""The clock that postpones default timeouts while the mesh waits for Redis."""

import pytest

from taskmesh import App
from taskmesh.transport import outage_clock


@pytest.mark.parametrize(("timeout", "elapsed"), [(None, [0, 5, 10]), (10, [20, 25, 90])])
def test_only_a_default_timeout_stops(
    monkeypatch: pytest.MonkeyPatch, timeout: float | None, elapsed: list[float]
) -> None:
    now = 0.0
    monkeypatch.setattr(outage_clock, "monotonic", lambda: now)
    clock = App("127.0.0.1:1", timeout=timeout).connection.outage
    readings = []

    # The first outage ends early, and the second uses up the budget.
    for announced, seconds in [(60, 20), (0, 5), (60, 65)]:
        clock.announce(announced)
        now += seconds
        readings.append(clock.now())

    assert readings == elapsed
