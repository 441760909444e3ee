"""Reads the application's signatures and annotations. No other module evaluates them.

An annotation may name a class that is defined later, imported lazily or known only to type
checkers. So none is evaluated when a task is declared, and an unknown name affects only the values
that it describes.
"""

import ast
import functools
import inspect
import logging
import sys
import typing
from annotationlib import Format, ForwardRef, call_evaluate_function, get_annotations
from collections import abc
from contextlib import suppress
from types import FunctionType, MethodType, SimpleNamespace
from typing import Any, get_args, get_origin

logger = logging.getLogger("taskmesh")

#: Importing from these runs no code of the application, so it is safe where only a type checker would.
HARMLESS_PACKAGES = sys.stdlib_module_names | {"taskmesh"}


def signature_of(function: Any, follow_wrapped: bool = True) -> inspect.Signature:
    """The parameters of a function. Use `annotation_of` for their types."""
    return inspect.signature(
        _unannotated(function), follow_wrapped=follow_wrapped, annotation_format=Format.STRING
    )


def _unannotated(function: Any) -> Any:
    """A copy without annotations. Reading them in any format would run their lazy imports."""
    if isinstance(function, MethodType):
        return MethodType(_unannotated(function.__func__), function.__self__)
    if not isinstance(function, FunctionType):
        return function
    copy: Any = FunctionType(function.__code__, function.__globals__, closure=function.__closure__)
    copy.__defaults__, copy.__kwdefaults__ = function.__defaults__, function.__kwdefaults__
    vars(copy).update(vars(function))
    if hasattr(copy, "__wrapped__"):
        copy.__wrapped__ = _unannotated(copy.__wrapped__)
    return copy


def annotation_of(function: Any, name: str) -> Any:
    """The type of a parameter, or of the result for "return". Any if there is none."""
    function = inspect.unwrap(function)
    if isinstance(function, functools.partial):
        return annotation_of(function.func, name)
    if isinstance(function, type):
        return function if name == "return" else Any
    annotation = get_annotations(function, format=Format.FORWARDREF).get(name, Any)
    return _resolve(annotation, function, getattr(function, "__globals__", {}))


@functools.lru_cache(maxsize=1024)
def field_types(kind: Any) -> dict[str, Any]:
    """The types of the fields of a dataclass, TypedDict or NamedTuple, including inherited ones."""
    types = {}
    for base in reversed(kind.__mro__):
        fields = get_annotations(base, format=Format.FORWARDREF)
        # A default must not hide the type of the same name, as in `date: date | None = None`.
        nested = {name: value for name, value in vars(base).items() if name not in fields}
        for name, annotation in fields.items():
            # A TypedDict also lists the fields that it inherits from other modules.
            module = getattr(annotation, "__forward_module__", None) or base.__module__
            types[name] = _resolve(annotation, base, _names_in(module), nested)
    return types


@functools.lru_cache(maxsize=1024)
def required_keys(kind: Any) -> frozenset[str]:
    """Those of a TypedDict. `__required_keys__` overlooks `NotRequired` in a string."""
    texts = get_annotations(kind, format=Format.STRING)
    return frozenset(name for name in kind.__required_keys__ if "NotRequired[" not in texts[name])


def underlying(annotation: Any) -> Any:
    """The type that a NewType, alias or forward reference stands for, or else the annotation."""
    if isinstance(annotation, typing.NewType):
        return annotation.__supertype__
    if isinstance(annotation, ForwardRef):
        # The name may have been defined since the annotation was read.
        with suppress(Exception):
            return annotation.evaluate()
    if isinstance(alias := get_origin(annotation) or annotation, typing.TypeAliasType):
        variables = dict(zip(alias.__type_params__, get_args(annotation), strict=False))
        return substitute(_value_of(alias), variables)
    return annotation


def substitute(annotation: Any, variables: dict[Any, Any]) -> Any:
    """Replaces type variables with their values, or with Any."""
    if isinstance(annotation, typing.TypeVar):
        return variables.get(annotation, Any)
    if get_origin(annotation) and (free := getattr(annotation, "__parameters__", ())):
        return annotation[tuple(variables.get(one, Any) for one in free)]
    return annotation


@functools.lru_cache(maxsize=1024)
def _value_of(alias: Any) -> Any:
    value = call_evaluate_function(alias.evaluate_value, Format.FORWARDREF, owner=alias)
    return _resolve(value, alias, _names_in(alias.__module__))


def _names_in(module: str) -> dict[str, Any]:
    return getattr(sys.modules.get(module), "__dict__", {})


@functools.lru_cache(maxsize=1024)
def _guarded_imports(module: Any) -> dict[str, Any]:
    """The harmless imports that a linter has moved under the module's `if TYPE_CHECKING`."""
    try:
        statements = ast.parse(inspect.getsource(module)).body
    except OSError, SyntaxError, TypeError:
        return {}
    names: dict[str, Any] = {}
    for guard in statements:
        if isinstance(guard, ast.If) and ast.unparse(guard.test).endswith("TYPE_CHECKING"):
            for statement in filter(_is_harmless_import, guard.body):
                with suppress(ImportError):
                    exec(ast.unparse(statement), {}, names)  # noqa: S102
    return names


def _is_harmless_import(statement: ast.stmt) -> bool:
    match statement:
        case ast.Import(names=aliases):
            modules = [alias.name for alias in aliases]
        case ast.ImportFrom(module=str(module), level=0):
            modules = [module]
        case _:
            return False
    return all(module.partition(".")[0] in HARMLESS_PACKAGES for module in modules)


def _resolve(
    annotation: Any, owner: Any, names: dict[str, Any], nested: abc.Mapping[str, Any] = frozendict()
) -> Any:
    """Evaluates the strings and forward references in one annotation. Unknown ones remain.

    :param names: those of the owner's module
    :param nested: those of the owner's class
    """
    if isinstance(annotation, type):
        return annotation
    if isinstance(annotation, str):
        annotation = ForwardRef(annotation, owner=owner)
    carrier = SimpleNamespace(
        __annotations__={"value": annotation}, __type_params__=getattr(owner, "__type_params__", ())
    )
    guarded = _guarded_imports(sys.modules.get(names.get("__name__", "")))
    others = {name: one for name, one in {**guarded, **nested}.items() if name not in names}
    try:
        return typing.get_type_hints(carrier, names, others)["value"]
    except Exception as error:
        _warn_unresolved(getattr(owner, "__qualname__", None) or str(owner), str(error))
    with suppress(Exception):
        return typing.get_type_hints(carrier, names, others, format=Format.FORWARDREF)["value"]
    return Any


@functools.lru_cache(maxsize=1024)
def _warn_unresolved(owner: str, reason: str) -> None:
    logger.warning(
        "some values of %s stay plain JSON (%s); import the type at module level to restore them",
        owner,
        reason,
    )
