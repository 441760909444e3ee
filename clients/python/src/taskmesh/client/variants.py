"""Derives the blocking and the asyncio variant of a method from one definition."""

import inspect
from collections.abc import Callable, Coroutine
from typing import Any, cast


def variants[**P, T](
    method: Callable[P, Coroutine[Any, Any, T]],
) -> tuple[Callable[P, T], Callable[P, Coroutine[Any, Any, T]]]:
    """Returns `name` and `aname` for the method `_name`. Both run it through `self._connection`.

    A method that warns or calls application code needs the caller's thread, and cannot use this.
    """
    call = cast(Callable[..., Any], method)

    def blocking(self: Any, *args: Any, **kwargs: Any) -> Any:
        return self._connection.run(call(self, *args, **kwargs))

    async def asynchronous(self: Any, *args: Any, **kwargs: Any) -> Any:
        return await self._connection.arun(call(self, *args, **kwargs))

    return _describe_as(blocking, method, ""), _describe_as(asynchronous, method, "a")


def _describe_as(variant: Any, method: Any, prefix: str) -> Any:
    """With `functools.wraps`, tools that unwrap it would take the blocking variant for async."""
    variant.__name__ = prefix + method.__name__.removeprefix("_")
    variant.__qualname__ = method.__qualname__.removesuffix(method.__name__) + variant.__name__
    variant.__module__, variant.__doc__ = method.__module__, method.__doc__
    variant.__signature__ = inspect.signature(method)
    variant.__annotate__ = method.__annotate__
    return variant
