"""The package's task fields match the HTTP API, and its imports form no cycle."""

import ast
import re
from dataclasses import asdict, fields
from datetime import datetime
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Any
from uuid import uuid4

from conftest import eventually, http
from handlers import app

import taskmesh
from taskmesh import Backoff, TaskInfo
from taskmesh.client.options import WIRE_FIELDS, Options
from taskmesh.gen import task_pb2
from taskmesh.gen.task_service_pb2 import SubmitTaskRequest


def pythonic(value: Any, name: str = "") -> Any:
    """Converts an HTTP response to this package's names and types."""
    if isinstance(value, dict):
        return {
            re.sub("([A-Z])", r"_\1", key.removesuffix("Ms")).lower(): pythonic(item, key)
            for key, item in value.items()
        }
    if isinstance(value, list):
        return tuple(map(pythonic, value))
    if value is not None and name.endswith("At"):
        return datetime.fromisoformat(value)
    if value is not None and name.endswith("Ms"):
        return value / 1000
    return value


def test_task_info_equals_the_http_response() -> None:
    first = app.submit("process", "first")
    first.result(timeout=60)
    second = app.submit(
        "process",
        "second",
        priority=7,
        max_attempts=4,
        backoff=Backoff(1.5, "fixed", 2, 0.25),
        timeout=30,
        deadline=600,
        idempotency_key=uuid4().hex,
        unique_key=uuid4().hex,
        concurrency_key="tenant",
        after=[first.id],
        on_dependency_failure="run",
        metadata={"order": "1042"},
    )
    second.result(timeout=60)

    def matches(id: str) -> bool:
        expected = {
            "payload_hidden": False,
            "values_omitted": False,
            "suspension": None,
            "progress_data": None,
            "error_code": None,
            "error_causes": (),
            "key_scope": None,
            "debounce": None,
            "retention": None,
            "external_id": None,
            "job": None,
            "rollback": None,
            "stopped": False,
            "waiting_for": None,
            "on_dead": None,
            "uses": {},
            "on_parent_failure": None,
            **pythonic(http("GET", f"/tasks/{id}")),
        }
        return expected["status"] == "completed" and asdict(app.handle(id).info()) == expected

    # The two reads may reach different nodes, and one of them may lag.
    eventually("TaskInfo equals the HTTP task", lambda: matches(first.id) and matches(second.id))


def test_task_info_reads_every_field() -> None:
    wire_fields = {field.name.removesuffix("_ms") for field in task_pb2.Task.DESCRIPTOR.fields}
    expected = wire_fields - {"unopened", "has_undos", "revision", "alert_for"}
    expected |= {"error_code", "error_causes"}
    assert {field.name for field in fields(TaskInfo)} == expected
    # Defaults would hide a field that `of` does not pass to the constructor.
    arguments = vars(TaskInfo)["of"].__func__(dict, task_pb2.Task())
    assert set(arguments) == expected


def test_every_submission_field_has_an_option() -> None:
    assert set(WIRE_FIELDS) == set(Options.__annotations__) - {"key", "child", "undo", "final"}
    sent = {field for field, _, _ in WIRE_FIELDS.values()}
    wire_fields = set(SubmitTaskRequest.DESCRIPTOR.fields_by_name)
    without_option = {
        "id",
        "type",
        "data",
        "parent",
        "parent_fence",
        "requires_parent_attempt",
        "writer",
        "detached",
        "within",
        "origin",
    }
    without_option |= {"accepts_unknown_type", "declares_queue", "matches_finished", "large_data"}
    assert sent == wire_fields - without_option


def imports_by_module() -> dict[str, set[str]]:
    """Imports inside functions and under TYPE_CHECKING count too."""
    root, imports = Path(taskmesh.__file__).parent, {}
    for file in root.rglob("*.py"):
        path = file.relative_to(root).with_suffix("").parts
        imports[".".join(path).removesuffix(".__init__")] = {
            ".".join([*path[: -node.level], node.module or alias.name])
            for node in ast.walk(ast.parse(file.read_text()))
            if isinstance(node, ast.ImportFrom) and node.level > 0
            for alias in node.names
        }
    return imports


def test_imports_form_no_cycle() -> None:
    # Some modules of these packages name each other in annotations.
    exempt = ("celery.", "django.")
    imports = {
        name: used for name, used in imports_by_module().items() if not name.startswith(exempt)
    }
    order = list(TopologicalSorter(imports).static_order())
    assert order.index("errors") < order.index("client.handle")


def test_a_package_imports_only_those_below_it() -> None:
    layers = ["transport", "steps", "client", "worker"]
    for name, used in imports_by_module().items():
        if (layer := name.partition(".")[0]) in layers:
            above = layers[layers.index(layer) + 1 :]
            assert [one for one in used if one.partition(".")[0] in above] == [], name
