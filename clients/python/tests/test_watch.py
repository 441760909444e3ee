"""A watch on a node that is behind the retained events, as it is just after its start."""

from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from taskmesh import App, RefusedError
from taskmesh.gen.task_service_pb2 import Problem, WatchTasksResponse
from taskmesh.gen.task_service_pb2_grpc import (
    TaskServiceServicer,
    add_TaskServiceServicer_to_server,
)


class StartingNode(TaskServiceServicer):
    is_behind = True

    def WatchTasks(self, request, context):
        if self.is_behind:
            self.is_behind = False
            problem = Problem(code="events_gone", message="no longer retained", http_status=410)
            context.set_trailing_metadata([("mesh-problem-bin", problem.SerializeToString())])
            context.abort(grpc.StatusCode.OUT_OF_RANGE, problem.message)
        yield WatchTasksResponse(index=9)


@pytest.fixture
def app():
    server = grpc.server(ThreadPoolExecutor(2))
    add_TaskServiceServicer_to_server(StartingNode(), server)
    app = App(f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}")
    server.start()
    yield app
    app.close()
    server.stop(None)


def test_a_watch_from_now_on_has_missed_nothing(app):
    app.watch().ready()


def test_a_watch_from_a_position_has_missed_changes(app):
    with pytest.raises(RefusedError) as raised:
        next(iter(app.watch(last_event_id="1")))
    assert raised.value.code == "events_gone"
