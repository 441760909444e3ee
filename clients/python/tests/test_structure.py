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
