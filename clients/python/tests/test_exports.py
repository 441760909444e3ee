"""The package's exports, and the names under which its classes are stored."""

import inspect
import subprocess
import sys
from annotationlib import get_annotations
from typing import get_type_hints

import pytest

import taskmesh
from taskmesh import Handle, TaskInfo, TaskResult
from taskmesh.steps.step_values import (
    error_json,
    step_json,
    step_result,
    stored_error,
)
from taskmesh.worker.attempt import UnusableResult


@pytest.mark.parametrize(
    "program",
    [
        "import taskmesh; assert 'Worker' in dir(taskmesh) and not hasattr(taskmesh, 'Wroker')",
        "from taskmesh import *; Worker",
        "from taskmesh import outbox, current_task; current_task()",
    ],
)
def test_any_first_use_loads_the_package(program: str) -> None:
    subprocess.run([sys.executable, "-c", program], check=True)


def test_a_stored_class_name_may_lack_its_subpackage() -> None:
    text = step_json(result := TaskResult("id", "gone"), object)
    text = text.replace("taskmesh.steps.", "taskmesh.")
    assert "$taskmesh.family:TaskResult" in text
    assert step_result(text, object) == result

    text = error_json(UnusableResult("too large"), True)
    for module in ("taskmesh.attempt", "taskmesh.worker.attempt"):
        stored = text.replace("taskmesh.errors:UnusableResult", f"{module}:UnusableResult")
        assert stored != text and type(stored_error(stored)) is UnusableResult


def test_derived_methods_keep_their_signatures() -> None:
    for name in ("cancel", "acancel"):
        method = getattr(Handle, name)
        assert method.__qualname__ == f"Handle.{name}"
        assert method.__doc__.startswith("Cancels the task.")
        assert list(inspect.signature(method).parameters) == ["self", "descendants"]
        assert get_type_hints(method) == {"descendants": bool, "return": TaskInfo}
        assert inspect.iscoroutinefunction(inspect.unwrap(method)) == (name == "acancel")


def test_tools_can_evaluate_the_annotations_of_every_export() -> None:
    exports = [getattr(taskmesh, name) for name in taskmesh.__all__]
    classes = list(filter(inspect.isclass, exports))
    members = [member for kind in classes for member in vars(kind).values()]
    functions = filter(inspect.isfunction, exports + members)

    annotations = {one: get_annotations(one) for one in (*classes, *functions)}

    assert annotations[Handle.cancel]["return"] is TaskInfo
