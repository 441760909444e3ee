"""Converts TASKMESH["SCHEDULES"], which has the format of Celery's beat_schedule."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, cast
from zoneinfo import ZoneInfo

from django.conf import settings

from ..errors import TaskmeshError
from ..options import Options, submission_of
from ..schedules import ScheduleSpec
from .celery_options import translate
from .conf import MAPPING, STRING, Rule, is_duration, problems_of
from .registry import app, shortened
from .unsupported import UnsupportedFeatureError

MAX_NAME_LENGTH = 63


def _is_time_zone(name: Any) -> bool:
    try:
        ZoneInfo(name)
    except (KeyError, OSError, TypeError, ValueError):
        return False
    return True


def _is_schedule(value: Any) -> bool:
    if isinstance(value, str):
        return value.startswith("@") or len(value.split()) in (5, 6)
    return is_duration(value)


RULES: dict[str, Rule] = {
    "task": STRING,
    "schedule": (
        _is_schedule,
        "a cron expression, taskmesh.django.crontab(), seconds or a timedelta",
    ),
    "args": (lambda value: isinstance(value, list | tuple), "a list or tuple"),
    "kwargs": MAPPING,
    "options": MAPPING,
    "timezone": (_is_time_zone, 'a time zone such as "Europe/Berlin"'),
}


def owner() -> str:
    """Defaults to the project's package, so that projects can share a mesh."""
    module = getattr(settings, "ROOT_URLCONF", None) or settings.SETTINGS_MODULE or "django"
    return app.config.schedule_owner or _valid_name(str(module).partition(".")[0])


def declared_schedules() -> tuple[dict[str, ScheduleSpec], list[str]]:
    """The valid schedules, and the problems of the others. The tasks must have been imported."""
    specs: dict[str, ScheduleSpec] = {}
    problems: list[str] = []
    for key, entry in (app.config.schedules or {}).items():
        path, name = f"TASKMESH['SCHEDULES'][{key!r}]", _valid_name(str(key))
        if found := problems_of(path, entry, RULES, required=("task", "schedule")):
            problems += found
        elif not name or name in specs:
            problems.append(f"{path} needs a name with other letters or digits")
        elif shortened(entry["task"]) not in app.tasks:
            problems.append(
                f"{path}['task'] is {entry['task']!r}, which is not declared; "
                "correct the name, or add its module to TASKMESH['IMPORTS']"
            )
        else:
            try:
                specs[name] = _spec_of(entry)
            except (TaskmeshError, TypeError, UnsupportedFeatureError) as error:
                problems.append(f"{path} is not valid: {error}")
    return specs, problems


def _spec_of(entry: Mapping[str, Any]) -> ScheduleSpec:
    task = app.tasks[shortened(entry["task"])]
    data = task._data_of(tuple(entry.get("args") or ()), dict(entry.get("kwargs") or {}))
    options = translate("apply_async", entry.get("options") or {}, task.options)
    options.pop("on_commit", None)
    submission_of(task.name, data, cast(Options, options))
    return ScheduleSpec(
        entry["schedule"],
        task.name,
        data,
        timezone=entry.get("timezone") or settings.TIME_ZONE or "UTC",
        options=cast(Options, options),
    )


def _valid_name(name: str) -> str:
    """Celery's names may contain spaces and punctuation."""
    return shortened(re.sub(r"[^A-Za-z0-9._:-]+", "-", name).lstrip("._:-"), MAX_NAME_LENGTH)
