"""A reset keeps the rollbacks of one test from the next."""

from conftest import eventually

from taskmesh import App, Step, current_task
from taskmesh.testing import TemporaryMesh


def test_no_undo_runs_after_a_reset(taskmesh_mesh: TemporaryMesh) -> None:
    app, refunds = App(), []

    @app.workflow
    def order() -> None:
        current_task().step(Step("charge", undo=refunds.append), lambda: "paid")
        current_task().wait_for_event("approval")

    @app.task
    def probe() -> None:
        pass

    with taskmesh_mesh.run(app):
        ids = [order.submit().id for _ in range(2)]
        eventually("both wait", lambda: len(list(app.list(status=["scheduled"]))) == 2)
    client = App(taskmesh_mesh.nodes)
    client.handle(ids[0]).cancel()
    client.close()

    taskmesh_mesh.reset()

    with taskmesh_mesh.run(app, concurrency=1):
        probe.submit().result()
        assert set(ids) <= {task.id for task in app.list(status=["cancelled"])}
    assert refunds == []
