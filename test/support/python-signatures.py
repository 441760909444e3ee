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

MODULES = ["taskmesh", "taskmesh.testing", "taskmesh.outbox", "taskmesh.django"]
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
    "Children",
    "CurrentTask",
    "HeldTask",
    "LocalMesh",
    "Queue",
    "Schedule",
    "SharedTask",
    "StepInfo",
    "StreamItem",
    "SuspensionInfo",
    "Task",
    "TaskInfo",
    "TaskResult",
}
#: The pages that explain a class's members.
EXPLANATIONS = {
    "[submitting tasks](../guide/python.md#submitting-tasks)": ["App", "Handle", "SubmissionOutcome", "Task"],
    "[steps and waits](../guide/python.md#steps-and-waits)": ["CurrentTask", "Step"],
    "[reading a task](http-api.md#get-tasksid)": ["AttemptInfo", "EndedAttempt", "TaskInfo"],
    "[events](http-api.md#events)": ["TaskChange", "Watch"],
    "[queues](http-api.md#queues)": ["Queue", "Queues"],
    "[schedules](../guide/schedules.md)": ["Schedule", "Schedules"],
    "[connecting](../guide/python.md#connecting)": ["Client"],
    "[transactions](transactions.md#in-python)": ["Store"],
    "[retries](../guide/python.md#retries-and-time-limits)": ["ErrorTypes"],
    "[keys](../guide/task-keys.md)": ["Debounce", "Key"],
    "[priorities](../guide/priorities.md)": ["Priority"],
    "[task states](../concepts/task-states.md)": ["Status"],
    "[Django](../guide/django.md)": ["AsyncResult", "SoftTimeLimitExceeded", "app", "celery_app"],
}
#: A member whose signature names one of these types is only for the package's own use.
INTERNAL_TYPE = re.compile(
    r"(_pb2|\bpb)\.|\b(Caller|Connection|Mesh|Target|TaskLogLine|(Submit|Watch)Tasks?Re\w+)\b"
)
PUBLIC_DUNDERS = {"__init__", "__call__", "__iter__", "__aiter__", "__enter__", "__aenter__"}
WIDTH = 100
INDENT = "    "

Function = ast.FunctionDef | ast.AsyncFunctionDef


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

    def entry(self, name: str) -> tuple[str, list[str]]:
        """Returns the description of `name` and the lines that declare it, following imports."""
        nodes = [node for node in self.body if name_of(node) == name]
        if nodes:
            code = [line for node in without_implementations(nodes) for line in self.declaration(node)]
            return self.description(name, self.summary(nodes[-1])), code
        for node in self.body:
            for alias in node.names if isinstance(node, ast.ImportFrom) else ():
                if (alias.asname or alias.name) != name:
                    continue
                if alias.name != name:
                    return self.description(name, ""), [f"{name} = {alias.name}"]
                package = self.package[: len(self.package) - node.level + 1]
                return Module(".".join([*package, node.module])).entry(name)
        raise LookupError(f"{name} is exported, but has no declaration")

    def description(self, name: str, summary: str) -> str:
        guides = [f"See {link}." for link, names in EXPLANATIONS.items() if name in names]
        source = self.file.relative_to(sys.argv[1]).as_posix()
        return " ".join([summary, *guides, f"[Source](../../clients/python/src/{source})"])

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
            return [indent + ast.unparse(node)]
        decorators = [f"{indent}@{ast.unparse(one)}" for one in node.decorator_list]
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
        for member in without_implementations(list(with_variants(node.body))):
            name = name_of(member)
            if name is None or (name.startswith("_") and name not in PUBLIC_DUNDERS):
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
            (ast.unparse(one.args), one.returns and ast.unparse(one.returns))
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


def generic_name(node: Function | ast.ClassDef) -> str:
    parameters = ", ".join(map(ast.unparse, node.type_params))
    return f"{node.name}[{parameters}]" if parameters else node.name


def function_head(node: Function, indent: str) -> list[str]:
    keyword = "async def" if isinstance(node, ast.AsyncFunctionDef) else "def"
    start = f"{indent}{keyword} {generic_name(node)}("
    end = f") -> {ast.unparse(node.returns)}" if node.returns and node.name != "__init__" else ")"
    parameters = parameters_of(node.args)
    line = start + ", ".join(parameters) + end
    if len(line) <= WIDTH:
        return [line]
    return [start, *(f"{indent}{INDENT}{one}," for one in parameters), indent + end]


def parameters_of(args: ast.arguments) -> list[str]:
    """Returns the parameters that a caller passes. `self` stays only if its type selects an overload."""

    def text(arg: ast.arg, default: ast.expr | None) -> str:
        declared = ast.unparse(arg).replace(" | EllipsisType", "")
        return declared + (f" = {ast.unparse(default)}" if default else "")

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


def print_section(title: str, prefix: str, homes: dict[str, str]) -> None:
    print(f"## {title}\n")
    print(", ".join(f"[`{name}`](#{(prefix + name).replace('.', '').lower()})" for name in homes))
    for name, home in homes.items():
        description, lines = Module(home).entry(name)
        print(f"\n### {prefix}{name}\n\n{description}\n", "```python", *lines, "```\n", sep="\n")


for module in MODULES:
    prefix = "" if module == "taskmesh" else module.removeprefix("taskmesh.") + "."
    # The package loads its exports from `_api` on first use.
    home = "taskmesh._api" if module == "taskmesh" else module
    print_section(module, prefix, dict.fromkeys(Module(home).exports(), home))
    if module == "taskmesh":
        print_section("Supporting types", "", UNEXPORTED)
