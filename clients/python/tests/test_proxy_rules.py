"""The worker's rules for proxies, from docs/reference/worker-protocol.md."""

from taskmesh.gen.worker_service_pb2 import TaskReport
from taskmesh.worker.cover import LONG_GRACE, SHORT_GRACE, Cover
from taskmesh.worker.report_window import MAX_RESETS, ReportWindow
from taskmesh.worker.rotation import Rotation


def test_a_proxied_stream_has_a_longer_grace_period_and_exposure() -> None:
    cover = Cover()
    cover.extend(0, sent_at=0)
    cover.on_stream_closed(0, now=1)
    cover.expose(LONG_GRACE, now=1)

    assert [cover.must_abort(now) for now in (5.4, 5.5, 10.9, 11)] == [False, True, True, False]


def test_a_proxied_stream_does_not_extend_the_grace_period_of_a_direct_one() -> None:
    cover = Cover()
    cover.expose(SHORT_GRACE, now=0)
    cover.expose(LONG_GRACE, now=0.5)

    assert [cover.must_abort(now) for now in (0.5, 0.6)] == [False, True]


def test_each_round_has_one_address_that_has_never_worked() -> None:
    rotation = Rotation()
    rotation.reached("proxy")

    tried = [rotation.next(["proxy", "a", "b"]) for _ in range(6)]

    assert tried == ["a", "proxy", "b", "proxy", "a", "proxy"]


def large_reports(ids: str) -> list[TaskReport]:
    return [TaskReport(task_id=id, result="r" * 100_000) for id in ids]


def test_after_a_reset_the_window_widens_with_each_confirmed_report() -> None:
    window, reports = ReportWindow(), large_reports("abcde")
    assert window.admit(reports) == reports

    assert window.on_stream_reset() is None
    window.clear()

    assert window.admit(reports) == reports[:1]
    window.forget("a")
    assert window.admit() == reports[1:2]
    window.forget("b")
    assert window.admit() == reports[2:4]


def test_only_a_report_that_was_alone_in_every_reset_is_undeliverable() -> None:
    window, undeliverable = ReportWindow(), []
    for _ in range(1 + MAX_RESETS):
        window.clear()
        window.admit(large_reports("ab"))
        undeliverable.append(window.on_stream_reset())

    assert undeliverable == [None] * MAX_RESETS + ["a"]
