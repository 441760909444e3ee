"""The import graph of the package."""

import ast
from graphlib import TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

import taskmesh

ROOT = Path(taskmesh.__file__).parent


def import_graph(directory: str) -> dict[str, set[str]]:
    """Includes imports in functions and those for type checking."""
    graph: dict[str, set[str]] = {}
    for file in (ROOT / directory).rglob("*.py"):
        package = ".".join(file.parent.relative_to(ROOT.parent).parts)
        imports = graph[f"{package}.{file.stem}".removesuffix(".__init__")] = set()
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.ImportFrom):
                module = resolve_name("." * node.level + (node.module or ""), package)
                imports.update([module], (f"{module}.{one.name}" for one in node.names))
            elif isinstance(node, ast.Import):
                imports.update(one.name for one in node.names)
    return graph


def test_the_modules_of_steps_have_no_import_cycle() -> None:
    assert "taskmesh.steps.run" in list(TopologicalSorter(import_graph("steps")).static_order())


def test_a_workflow_does_not_reach_the_rules_of_plain_handlers() -> None:
    graph, reached = import_graph("steps"), list(import_graph("steps/workflow"))
    for module in reached:
        reached += graph.get(module, set()).difference(reached)

    assert "taskmesh.steps.replay.turns" in reached
    assert [one for one in reached if ".plain" in one or "step_failures" in one] == []


def test_the_engine_knows_only_the_interface_of_the_inference() -> None:
    inference = "taskmesh.steps.inference"
    users = {
        module
        for module, imports in import_graph("").items()
        for one in imports
        if one.startswith(inference) and not one.startswith(f"{inference}.interface")
    }

    assert [one for one in users if not one.startswith(inference)] == ["taskmesh.steps.link"]
