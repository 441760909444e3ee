"""Python client and worker for taskmesh. See docs/guide/python.md."""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._api import *
    from ._api import __all__ as __all__
else:
    # The exports load on first use, so that a Celery publisher does not import the worker.

    def __getattr__(name: str) -> object:
        # Tools probe every module for special attributes.
        if name == "__all__" or not name.startswith("_"):
            _load()
        if name not in globals():
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return globals()[name]

    def __dir__() -> list[str]:
        _load()
        return list(globals())

    def _load() -> None:
        api = import_module("._api", __name__)
        globals().update({name: getattr(api, name) for name in ["__all__", *api.__all__]})
