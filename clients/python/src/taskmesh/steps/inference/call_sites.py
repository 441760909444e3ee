"""Finds where the handler makes a call. A line is identified by its text, which outlasts deploys."""

from __future__ import annotations

import ast
import linecache
import sys
import traceback
from collections import Counter
from collections.abc import Iterator
from functools import lru_cache
from types import CodeType, FrameType
from typing import NamedTuple

from ..idleness import frames_of
from ..introspection import is_sdk_frame, module_of
from ..replay.branches import digest
from ..run import Run, current_branch
from .worker_loops import MAX_CACHED_FUNCTIONS, has_loop

LOOPS = ast.For | ast.AsyncFor | ast.While | ast.ListComp | ast.SetComp | ast.DictComp
ENTRY_MODULES = ("asyncio.events", "concurrent.futures.thread", "taskmesh.steps.workflow.scopes")
#: Stands for the loops of a function whose source is not available.
UNKNOWN_LOOP = "?"
MAX_CACHED_FILES = 64


class CallSite(NamedTuple):
    """Each list starts at the handler."""

    codes: list[CodeType]
    lines: list[str]
    loops: list[str]

    def differs_from(self, lines: list[str]) -> bool:
        """Whether those lines still exist, and are another place."""
        for code, own, other in zip(self.codes, self.lines, lines, strict=False):
            if own != other:
                return other in _lines_of(code).values()
        return False


def call_site(run: Run) -> CallSite:
    frames = list(_stack_of(sys._getframe()))
    if run.owner and current_branch() is not run.owner:
        frames += reversed(list(frames_of(run.owner)))
    elif not run.owner and run.thread and current_branch() is not run.thread:
        frames += _stack_of(sys._current_frames().get(run.thread.ident or 0))
    site = CallSite([], [], [])
    for frame in reversed(frames):
        if is_sdk_frame(frame) or module_of(frame).partition(".")[0] in sys.stdlib_module_names:
            continue
        code, line = frame.f_code, frame.f_lineno or 0
        lines = _lines_of(code)
        if not lines and has_loop(code):
            site.loops.append(UNKNOWN_LOOP)
        for first, last in _loops_in(code.co_filename):
            if code.co_firstlineno <= first <= line <= last:
                site.loops.append(digest(f"{site.lines} {lines.get(first)}"))
        site.codes.append(code)
        site.lines.append(lines.get(line, ""))
    return site


def _stack_of(top: FrameType | None) -> Iterator[FrameType]:
    for frame, _ in traceback.walk_stack(top) if top else ():
        if module_of(frame) in ENTRY_MODULES:
            return
        yield frame


@lru_cache(MAX_CACHED_FUNCTIONS)
def _lines_of(code: CodeType) -> dict[int, str]:
    lines, counts = {}, Counter[str]()
    for number in sorted({number for *_, number in code.co_lines() if number}):
        if text := linecache.getline(code.co_filename, number).strip():
            counts[text] += 1
            lines[number] = digest(f"{text} {counts[text]}")[:6]
    return lines


@lru_cache(MAX_CACHED_FILES)
def _loops_in(file: str) -> list[tuple[int, int]]:
    """The first and last line of each, outer ones first."""
    try:
        nodes = ast.walk(ast.parse("".join(linecache.getlines(file))))
    except (SyntaxError, ValueError):
        return []
    loops = (one for one in nodes if isinstance(one, LOOPS | ast.GeneratorExp))
    return [(one.lineno, one.end_lineno or one.lineno) for one in loops]
