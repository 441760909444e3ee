"""`submit_many` returns rejections as values. A workflow must not complete without reading them."""

from collections.abc import Callable
from typing import Any

from ..errors import NonRetryableError, TaskmeshError
from .scope import Scope


def _reading(method: Callable[..., Any]) -> Any:
    def read(self: Outcomes, *args: Any) -> Any:
        for one in (self, *args):
            if isinstance(one, Outcomes):
                one.unread.clear()
        return method(self, *args)

    return read


class Outcomes(list[Any]):
    """A list that tracks which of its errors the program has read."""

    def __init__(self, outcomes: list[Any]) -> None:
        super().__init__(outcomes)
        self.unread = {id(one): one for one in outcomes if isinstance(one, TaskmeshError)}

    def __getitem__(self, index: Any) -> Any:
        found = super().__getitem__(index)
        for one in found if isinstance(index, slice) else [found]:
            self.unread.pop(id(one), None)
        return found

    __iter__ = _reading(list.__iter__)
    __reversed__ = _reading(list.__reversed__)
    __add__ = _reading(list.__add__)
    __radd__ = _reading(lambda self, other: other + list(self))
    copy = _reading(list.copy)
    pop = _reading(list.pop)


def tracked(scope: Scope, outcomes: list[Any]) -> list[Any]:
    if not (result := Outcomes(outcomes)).unread:
        return outcomes
    scope.rejections.append(result.unread)
    return result


def require_read(scope: Scope) -> None:
    """Call it when the scope's function returns."""
    for unread in scope.rejections:
        for error in unread.values():
            raise NonRetryableError(
                f"submit_many returned a rejection that the workflow did not read: {error}. "
                "Fix the submission, or check the returned list for TaskmeshError values"
            ) from error
