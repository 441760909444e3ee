"""Middleware is a generator, so that one function can wrap both blocking and asyncio code."""

import inspect
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import Any


class Chain[T]:
    """The first middleware is the outermost."""

    def __init__(self) -> None:
        self._layers: list[Callable[[T], AbstractContextManager[Any]]] = []
        #: Where the middleware is defined. Pool processes import these modules.
        self.modules: list[str] = []

    def add(self, middleware: Callable[[T], Any]) -> None:
        if not inspect.isgeneratorfunction(middleware):
            raise TypeError("middleware must be a generator: a plain `def` that yields once")
        self._layers.append(contextmanager(middleware))
        self.modules.append(getattr(middleware, "__module__", __name__))

    def extended(self, middleware: Callable[[T], Any]) -> Chain[T]:
        chain: Chain[T] = Chain()
        chain._layers, chain.modules = self._layers.copy(), self.modules.copy()
        chain.add(middleware)
        return chain

    def around(self, subject: T) -> AbstractContextManager[None]:
        return self._nested(subject) if self._layers else nullcontext()

    @contextmanager
    def _nested(self, subject: T) -> Iterator[None]:
        with ExitStack() as stack:
            for layer in self._layers:
                stack.enter_context(_without_suppressing(layer(subject)))
            yield


@contextmanager
def _without_suppressing(layer: AbstractContextManager[Any]) -> Iterator[None]:
    """An error reporter that omits `raise` must not turn a failure into a success."""
    with layer:
        try:
            yield
        except BaseException as error:
            caught = error
            raise
        return
    raise caught
