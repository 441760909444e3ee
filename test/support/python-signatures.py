"""Prints the Python package's public signatures as Markdown.

It parses the source instead of importing it, so it needs neither the package's dependencies nor Django.
"""

import ast
import re
import sys
from collections.abc import Iterator
from itertools import dropwhile
from pathlib import Path
from textwrap import wrap
from typing import NamedTuple

#: The sections of the package's exports. Each has a guide, and the files whose names it lists.
SUBJECTS = {
    "App": ("guide/python", ["app", "base", "handle", "batch"]),
    "Task options": ("guide/python", ["options", "option_values", "submitting", "times"]),
    "Reading and changing tasks": ("guide/managing-tasks", ["task_info", "search", "preview", "watch", "listing"]),
    "Live output": ("guide/streams", ["stream"]),
    "Queues": ("guide/priorities", ["queues"]),
    "Keys and limits": ("guide/limits", ["limits"]),
    "Schedules": ("guide/schedules", ["schedules"]),
    "Worker": ("guide/workers", ["worker", "loop"]),
    "Handlers": ("guide/steps", ["current_task", "step_options", "family"]),
    "Errors": ("guide/retries", ["errors"]),
    "TLS": ("reference/connecting", ["tls"]),
    "Frameworks": ("reference/transactions", ["store", "consumer"]),
}
#: The other modules, each with its guide.
MODULES = {
    "taskmesh.testing": "guide/python",
    "taskmesh.outbox": "guide/outbox",
    "taskmesh.django": "guide/django",
}
#: Types that appear in signatures but are not exported, with the module that defines each.
UNEXPORTED = {
    "Client": "taskmesh.client.base",
    "Options": "taskmesh.client.options",
    "Selection": "taskmesh.client.search",
    "Queues": "taskmesh.client.queues",
    "Keys": "taskmesh.client.limits",
    "Limits": "taskmesh.client.limits",
    "Schedules": "taskmesh.client.schedules",
    "Duration": "taskmesh.times",
    "ErrorTypes": "taskmesh.client.app",
    "Key": "taskmesh.task_info",
    "Priority": "taskmesh.client.option_values",
    "Status": "taskmesh.task_info",
    "SubmissionOutcome": "taskmesh.client.submitting",
}
#: The guide sends its readers here for the options of these classes, so they keep their comments.
DESCRIBED = {"Options", "Worker"}
#: Only the package creates these, so their constructors and defaults would mislead a reader.
RETURNED = {
    "BulkPreview",
    "ChildFailedError",
    "Children",
    "CurrentTask",
    "HeldTask",
    "InvalidEventError",
    "LocalMesh",
    "Queue",
    "Schedule",
    "SharedTask",
    "Snoozed",
    "SoftTimeoutError",
    "StepInfo",
    "StreamItem",
    "SuspensionInfo",
    "Task",
    "TaskFailedError",
    "TaskInfo",
    "TaskResult",
    "TaskmeshError",
    "TimedOutError",
}
#: These classes repeat the parameters of a method, and their summaries say so.
REPEATED_PARAMETERS = {"Selection": ("taskmesh.client.app", "App", "list")}
#: A member whose signature names one of these types is only for the package's own use.
INTERNAL_TYPE = re.compile(
    r"(_pb2|\bpb)\.|\b(Caller|Connection|Mesh|StreamPosition|Target|TaskLogLine|(Submit|Watch)Tasks?Re\w+)\b"
)
PUBLIC_DUNDERS = {"__init__", "__call__", "__iter__", "__aiter__", "__enter__", "__aenter__"}
WIDTH = 100
INDENT = "    "

Function = ast.FunctionDef | ast.AsyncFunctionDef


class Entry(NamedTuple):
    file: Path
    code: str


class Module:
    def __init__(self, name: str) -> None:
        base = Path(sys.argv[1], *name.split("."))
        is_package = base.is_dir()
        self.file = base / "__init__.py" if is_package else base.with_suffix(".py")
        text = self.file.read_text("utf-8")
        self.package = name.split(".") if is_package else name.split(".")[:-1]
        self.lines = text.splitlines()
        self.body = ast.parse(text).body

    def exports(self) -> list[str]:
        [names] = (node.value for node in self.body if name_of(node) == "__all__")
        return ast.literal_eval(names)

    def entry(self, name: str) -> Entry:
        """Returns the summary and the declaration of `name`, following imports."""
        nodes = [node for node in self.body if name_of(node) == name]
        if nodes:
            summary = [f"# {text}" for text in [self.summary(nodes[-1])] if text]
            code = [line for node in without_implementations(nodes) for line in self.declaration(node)]
            return Entry(self.file, "\n".join(summary + code))
        for node in self.body:
            for alias in node.names if isinstance(node, ast.ImportFrom) else ():
                if (alias.asname or alias.name) != name:
                    continue
                if alias.name != name:
                    return Entry(self.file, f"{name} = {alias.name}")
                package = self.package[: len(self.package) - node.level + 1]
                return Module(".".join([*package, node.module])).entry(name)
        raise LookupError(f"{name} is exported, but has no declaration")

    def summary(self, node: ast.stmt) -> str:
        """Returns the first sentence of a docstring or a `#:` comment."""
        if isinstance(node, Function | ast.ClassDef):
            text = ast.get_docstring(node) or ""
        else:
            text = " ".join(line.strip().removeprefix("#:") for line in self.comment_above(node))
        sentence = re.split(r"(?<=\.) (?=[A-Z`:])", " ".join(text.split()))[0]
        return "" if sentence.startswith((":", "Each blocking method")) else sentence

    def declaration(self, node: ast.stmt, indent: str = "") -> list[str]:
        if not isinstance(node, Function | ast.ClassDef):
            return [indent + without_none_type(ast.unparse(node))]
        names = [ast.unparse(one).partition("(")[0] for one in node.decorator_list]
        decorators = [f"{indent}@{name}" for name in names if name != "overload"]
        if isinstance(node, Function):
            return decorators + function_head(node, indent)
        bases = ", ".join(ast.unparse(one) for one in [*node.bases, *node.keywords])
        head = f"{indent}class {generic_name(node)}({bases})".replace("()", "")
        body = self.members(node, indent + INDENT)
        return [*decorators, f"{head}:" if body else head, *body]

    def members(self, node: ast.ClassDef, indent: str) -> list[str]:
        is_described = node.name in DESCRIBED
        is_returned = node.name in RETURNED
        fields: dict[str, list[str]] = {}
        methods: list[Function] = []
        repeated = repeated_parameters(node.name)
        # The last overload of a method is its most general one.
        by_name = {name_of(one): one for one in without_implementations(list(with_variants(node.body)))}
        for name, member in by_name.items():
            if name is None or name in repeated or (name.startswith("_") and name not in PUBLIC_DUNDERS):
                continue
            if isinstance(member, Function) and name == "__init__":
                fields = self.attributes(member, indent) | fields
                if is_returned:
                    continue
            head = function_head(member, "") if isinstance(member, Function) else [ast.unparse(member)]
            if INTERNAL_TYPE.search("".join(head)):
                continue
            if has_decorator(member, "property"):
                fields[name] = [f"{indent}{name}: {ast.unparse(member.returns)}"]
            elif isinstance(member, Function):
                methods.append(member)
            elif is_returned and isinstance(member, ast.AnnAssign):
                fields[name] = [f"{indent}{name}: {ast.unparse(member.annotation)}"]
            else:
                comment = self.comment_above(member) if is_described else []
                fields[name] = comment + self.declaration(member, indent)
        docstring = (ast.get_docstring(node) or "").splitlines() if is_described else []
        parameters = [line.removeprefix(":param ") for line in docstring if line.startswith(":param ")]
        lines = [f"{indent}# {line}" for line in parameters]
        lines += [line for field in fields.values() for line in field]
        variants = asyncio_variants(methods)
        for method in methods:
            if method.name not in variants:
                lines += ["", *self.declaration(method, indent)]
        if variants:
            lines += ["", *(f"{indent}# {line}" for line in wrap("asyncio: " + ", ".join(variants)))]
        return lines[1:] if lines[:1] == [""] else lines

    def attributes(self, init: Function, indent: str) -> dict[str, list[str]]:
        """Returns the public attributes that a constructor sets from a parameter or documents."""
        types = {
            one.arg: one.annotation for one in init.args.args + init.args.kwonlyargs if one.annotation
        }
        found = {}
        for node in init.body:
            target = target_of(node)
            if not isinstance(target, ast.Attribute) or target.attr.startswith("_"):
                continue
            type = getattr(node, "annotation", None) or types.get(ast.unparse(node.value))
            if type or self.comment_above(node):
                declared = f": {ast.unparse(type)}" if type else " = ..."
                found[target.attr] = [indent + target.attr + declared]
        return found

    def comment_above(self, node: ast.stmt) -> list[str]:
        start = node.lineno - 1
        while self.lines[start - 1].lstrip().startswith("#:"):
            start -= 1
        return self.lines[start : node.lineno - 1]


def repeated_parameters(class_name: str) -> set[str]:
    if class_name not in REPEATED_PARAMETERS:
        return set()
    module, *path = REPEATED_PARAMETERS[class_name]
    node = Module(module)
    for name in path:
        [node] = (one for one in node.body if name_of(one) == name)
    return {one.arg for one in node.args.kwonlyargs}


def with_variants(members: list[ast.stmt]) -> Iterator[ast.stmt]:
    """Replaces each `get, aget = variants(_get)` with the two methods that it defines."""
    by_name = {name_of(member): member for member in members}
    for member in members:
        match member:
            case ast.Assign([ast.Tuple([blocking, asynchronous])], ast.Call(ast.Name("variants"), [source])):
                fields = vars(by_name[source.id])
                yield ast.FunctionDef(**fields | {"name": blocking.id})
                yield ast.AsyncFunctionDef(**fields | {"name": asynchronous.id, "body": [ast.Pass()]})
            case _:
                yield member


def without_implementations(nodes: list[ast.stmt]) -> list[ast.stmt]:
    """Drops the implementation of each overloaded function, because callers see only its overloads."""
    overloaded = {name_of(node) for node in nodes if has_decorator(node, "overload")}
    return [node for node in nodes if has_decorator(node, "overload") or name_of(node) not in overloaded]


def has_decorator(node: ast.stmt, name: str) -> bool:
    return isinstance(node, Function) and name in map(ast.unparse, node.decorator_list)


def asyncio_variants(methods: list[Function]) -> list[str]:
    """Returns the coroutine methods whose signatures equal those of their blocking methods."""

    def signatures(name: str) -> list[tuple[str, str | None]]:
        return [
            (ast.unparse(one.args).replace("Awaitable[T]", "T"), one.returns and ast.unparse(one.returns))
            for one in methods
            if one.name == name
        ]

    names = dict.fromkeys(one.name for one in methods if isinstance(one, ast.AsyncFunctionDef))
    # `await_` and `async_` end in an underscore because `await` and `async` are reserved words.
    return [name for name in names if signatures(name) == signatures(name[1:].removesuffix("_"))]


def target_of(node: ast.stmt) -> ast.expr | None:
    if isinstance(node, ast.Assign):
        return node.targets[0]
    return node.target if isinstance(node, ast.AnnAssign) else None


def name_of(node: ast.stmt) -> str | None:
    if isinstance(node, Function | ast.ClassDef):
        return node.name
    return getattr(target_of(node), "id", None)


def without_none_type(declaration: str) -> str:
    return declaration.replace(" | None = None", " = None")


def generic_name(node: Function | ast.ClassDef) -> str:
    parameters = ", ".join(map(ast.unparse, node.type_params))
    return f"{node.name}[{parameters}]" if parameters else node.name


def function_head(node: Function, indent: str) -> list[str]:
    keyword = "async def" if isinstance(node, ast.AsyncFunctionDef) else "def"
    start = f"{indent}{keyword} {generic_name(node)}("
    end = f") -> {ast.unparse(node.returns)}".removesuffix(" -> None") if node.returns else ")"
    parameters = parameters_of(node.args)
    line = start + ", ".join(parameters) + end
    if len(line) <= WIDTH:
        return [line]
    return [start, *(f"{indent}{INDENT}{one}," for one in parameters), indent + end]


def parameters_of(args: ast.arguments) -> list[str]:
    """Returns the parameters that a caller passes. `self` stays only if its type selects an overload."""

    def text(arg: ast.arg, default: ast.expr | None) -> str:
        declared = ast.unparse(arg).replace(" | EllipsisType", "")
        return without_none_type(declared + (f" = {ast.unparse(default)}" if default else ""))

    positional = args.posonlyargs + args.args
    defaults = [None] * (len(positional) - len(args.defaults)) + args.defaults
    parameters = list(map(text, positional, defaults, strict=True))
    if args.posonlyargs:
        parameters.insert(len(args.posonlyargs), "/")
    if args.vararg or args.kwonlyargs:
        parameters.append("*" + (ast.unparse(args.vararg) if args.vararg else ""))
    parameters += map(text, args.kwonlyargs, args.kw_defaults, strict=True)
    if args.kwarg:
        parameters.append("**" + ast.unparse(args.kwarg))
    return list(dropwhile(lambda one: one in {"self", "cls", "/"}, parameters))


def print_section(heading: str, guide: str, entries: list[Entry]) -> None:
    files = dict.fromkeys(entry.file.relative_to(sys.argv[1]) for entry in entries)
    sources = ", ".join(f"[{file.name}](../../clients/python/src/{file.as_posix()})" for file in files)
    print(f"{heading}\n\n[Guide](../{guide}.md). Sources: {sources}.\n")
    print("```python", "\n\n\n".join(entry.code for entry in entries), "```\n", sep="\n")


def exports_of(module: str) -> list[Entry]:
    return [Module(module).entry(name) for name in Module(module).exports()]


# The package loads its exports from `_api` on first use.
package = exports_of("taskmesh._api") + [Module(home).entry(name) for name, home in UNEXPORTED.items()]
if unplaced := {one.file.stem for one in package}.difference(*(files for _, files in SUBJECTS.values())):
    sys.exit(f"add {', '.join(unplaced)} to SUBJECTS")
print(f"## taskmesh\n\nThese types are not exported: {', '.join(f'`{name}`' for name in UNEXPORTED)}.\n")
for title, (guide, files) in SUBJECTS.items():
    print_section(f"### {title}", guide, [one for file in files for one in package if one.file.stem == file])
for module, guide in MODULES.items():
    print_section(f"## {module}", guide, exports_of(module))
