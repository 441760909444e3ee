"""Release 0.2 had every module at the top level. Imports and stored values still use those paths."""

import sys
from dataclasses import is_dataclass
from types import ModuleType

PACKAGES = ("taskmesh.client.", "taskmesh.steps.", "taskmesh.transport.", "taskmesh.worker.")
#: These never had a path at the top level.
LATER_MODULES = (
    "taskmesh.steps.inference",
    "taskmesh.steps.mode",
    "taskmesh.steps.plain",
    "taskmesh.steps.relatives",
    "taskmesh.steps.workflow",
    "taskmesh.worker.worker",
)


def register() -> None:
    """Call it once the packages are imported. Both paths name one module, so patches apply."""
    modules = {
        path.rpartition(".")[2]: module
        for path, module in sys.modules.copy().items()
        if path.startswith(PACKAGES) and not path.startswith(LATER_MODULES)
    }
    modules["replay"] = modules.pop("sequencer")
    for name, module in modules.items():
        sys.modules[f"taskmesh.{name}"] = module
        # The function `current_task` takes precedence over its module.
        vars(sys.modules["taskmesh"]).setdefault(name, module)
        _keep_class_names(module, f"taskmesh.{name}")


def _keep_class_names(module: ModuleType, path: str) -> None:
    """Steps and pickles store the module of a class, and an earlier release may read them."""
    for value in vars(module).values():
        is_own_class = isinstance(value, type) and value.__module__ == module.__name__
        if is_own_class and (issubclass(value, BaseException) or is_dataclass(value)):
            value.__module__ = path
