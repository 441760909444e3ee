"""A replay does not move a workflow's progress back."""

import pytest
from conftest import eventually

from taskmesh import App, NonRetryableError, Step, current_task
from taskmesh.testing import FakeContext, TemporaryMesh


@pytest.mark.parametrize("is_in_step", [False, True])
def test_a_replay_sends_no_earlier_value(is_in_step: bool) -> None:
    sent = []

    def poll() -> None:
        if progress := current_task()._take_progress():
            sent.append(progress.percent)
            current_task()._unsent_progress.clear()

    def report(percent: int) -> None:
        current_task().progress(percent)
        poll()

    def load() -> None:
        report(1)
        current_task().step(Step("load", undo=print), report if is_in_step else int, 41)
        is_in_step or report(41)
        current_task().sleep("pause", 60)
        poll()
        report(42)
        raise NonRetryableError("lost")

    with pytest.raises(NonRetryableError, match="lost"):
        FakeContext().run(App().workflow(load))
    assert sent == sorted(sent) and set(sent) == {1, 41, 42}


def test_the_progress_outlasts_a_suspension(taskmesh_mesh: TemporaryMesh) -> None:
    @App().workflow
    def load() -> None:
        (ctx := current_task()).progress(1)
        ctx.step("load", ctx.progress, 41)
        ctx.sleep("pause", 0)
        ctx.wait_for_event("approval")

    with taskmesh_mesh.run(load.app):
        handle = load.submit()
        eventually("it has replayed", lambda: (one := handle.info().suspension) and one.events)
        eventually("it shows the progress", lambda: handle.info().progress == 41)
