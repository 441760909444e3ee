"""The import graph of the package."""

from graphlib import TopologicalSorter

import grimp
import pytest


@pytest.fixture(scope="module")
def graph() -> grimp.ImportGraph:
    """Includes imports in functions and those for type checking."""
    return grimp.build_graph("taskmesh", cache_dir=None)


def test_the_package_has_no_import_cycle(graph: grimp.ImportGraph) -> None:
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}

    assert "taskmesh.steps.run" in list(TopologicalSorter(imports).static_order())


def test_a_workflow_does_not_reach_the_rules_of_plain_handlers(graph: grimp.ImportGraph) -> None:
    reached = graph.find_upstream_modules("taskmesh.steps.workflow", as_package=True)

    assert "taskmesh.steps.replay.turns" in reached
    assert [one for one in reached if ".plain" in one or "step_failures" in one] == []


def test_the_engine_knows_only_the_interface_of_the_inference(graph: grimp.ImportGraph) -> None:
    inference = "taskmesh.steps.inference"
    users = {
        user
        for module in graph.find_descendants(inference) - {f"{inference}.interface"}
        for user in graph.find_modules_that_directly_import(module)
    }

    assert [one for one in users if not one.startswith(inference)] == ["taskmesh.steps.link"]
