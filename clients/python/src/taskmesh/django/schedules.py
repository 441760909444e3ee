"""Stores TASKMESH["SCHEDULES"], which has the format of Celery's beat_schedule."""

import asyncio
import logging
import os
import re
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, cast
from zoneinfo import ZoneInfo

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.crypto import salted_hmac

from ..client.options import Options, submission_of
from ..client.schedules import Schedule, ScheduleSpec
from ..errors import RefusedError, TaskmeshError
from ..validation import validate
from .celery_options import translate
from .conf import MAPPING, STRING, Rule, is_duration, problems_of
from .registry import app, shortened
from .unsupported import UnsupportedFeatureError

logger = logging.getLogger("taskmesh")

MAX_NAME_LENGTH = 63
#: Metadata of a schedule's task that identifies the project that stored it.
PROJECT = "django.project"
#: The mesh rejects abbreviations. In TIME_ZONE they have one reading: these links of the database.
LOCATIONS = {
    "CET": "Europe/Brussels",
    "EET": "Europe/Athens",
    "EST": "America/Panama",
    "HST": "Pacific/Honolulu",
    "MET": "Europe/Brussels",
    "MST": "America/Phoenix",
    "WET": "Europe/Lisbon",
}


def _is_time_zone(name: Any) -> bool:
    try:
        ZoneInfo(name)
    except KeyError, OSError, TypeError, ValueError:
        return False
    return name not in LOCATIONS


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


@dataclass(frozen=True)
class Project:
    """The evidence that a stored schedule belongs to this project."""

    #: SCHEDULE_OWNER, which is proof by itself.
    owner: str | None
    #: A stored schedule may have this owner. It proves nothing: many projects are called `config`.
    package: str
    #: Digests of the secret key with the database's name, and with the path of the settings.
    identity: str
    location: str

    @classmethod
    def current(cls) -> Project:
        module = getattr(settings, "ROOT_URLCONF", None) or settings.SETTINGS_MODULE or "django"
        package = _valid_name(str(module).partition(".")[0])
        database = settings.DATABASES.get("default", {}).get("NAME")
        source = sys.modules.get(os.environ.get("DJANGO_SETTINGS_MODULE", "__main__"))
        file = getattr(source, "__file__", None) or ""
        identity, location = _digest(f"{package} {database}"), _digest(str(Path(file).absolute()))
        return cls(app.config.schedule_owner or None, package, identity, location)

    def mark(self, spec: ScheduleSpec) -> ScheduleSpec:
        metadata = {
            **(spec.options.get("metadata") or {}),
            PROJECT: f"{self.identity}.{self.location}",
        }
        return replace(spec, options={**spec.options, "metadata": metadata})

    def owns(self, stored: Schedule) -> bool:
        if stored.owner is not None and stored.owner == self.owner:
            return True
        identity, _, location = stored.metadata.get(PROJECT, "").partition(".")
        # Projects that were copied from one template may have the same identity.
        is_same_code = stored.type in app.tasks or location == self.location
        return self.may_own(stored) and identity == self.identity and is_same_code

    def may_own(self, stored: Schedule) -> bool:
        return stored.owner == self.package or (stored.owner is None and PROJECT in stored.metadata)

    def may_replace(self, stored: Schedule, spec: ScheduleSpec) -> bool:
        """A schedule survives an upgrade or a new secret key, because it submits the same task."""
        queue = spec.options.get("queue") or "default"
        is_same_task = (stored.type, stored.queue) == (spec.type, queue)
        return self.owns(stored) or (self.may_own(stored) and is_same_task)


def _digest(text: str) -> str:
    secret = ""
    with suppress(ImproperlyConfigured):
        secret = settings.SECRET_KEY
    return str(salted_hmac(PROJECT, text, secret, algorithm="sha256").hexdigest()[:16])


async def sync_schedules() -> None:
    """Logs and skips an invalid entry, whose stored version keeps running.

    :raises ImproperlyConfigured: before any change, if another application has an entry's name
    :raises TaskmeshError: if the mesh is unavailable, or rejects the listing
    """
    project = Project.current()
    declared, problems = declared_schedules()
    stored = {one.name: one async for one in app.schedules.list()}
    specs: dict[str, ScheduleSpec] = {}
    for name, spec in declared.items():
        if name in stored and not project.may_replace(stored[name], spec):
            raise ImproperlyConfigured(
                f"the schedule {name} may belong to another application; rename its entry in "
                "TASKMESH['SCHEDULES'], or delete the stored schedule"
            )
        specs[name] = project.mark(spec)
    count = 0
    for name, spec in specs.items():
        put = partial(
            app.schedules.aput,
            name,
            spec.cron,
            spec.type,
            spec.data,
            timezone=spec.timezone,
            take_over=True,
            **spec.options,
        )
        count += await _apply(name, put, problems)
    listed = {_valid_name(str(key)) for key in app.config.schedules or {}}
    kept = []
    for name in sorted(stored.keys() - listed):
        if project.owns(stored[name]):
            await _apply(name, partial(app.schedules.adelete, name), problems)
        elif project.may_own(stored[name]):
            kept.append(name)
    if kept:
        logger.warning("kept schedules that may belong to another project: %s", ", ".join(kept))
    if project.owner is not None and not problems:
        # Only a sync records the owner. It would also delete the schedule of a skipped entry.
        sync = partial(app.schedules.async_, project.owner, specs, take_over=True)
        await _apply("SCHEDULE_OWNER", sync, problems)
    for problem in problems:
        logger.error("skipped a schedule: %s", problem)
    logger.info("synced %d schedules", count)


async def _apply(
    subject: str, change: Callable[[], Awaitable[object]], problems: list[str]
) -> bool:
    """Returns whether the mesh accepted the change."""
    while True:
        try:
            await change()
        except RefusedError as error:
            if error.code == "rate_limited":
                await asyncio.sleep(error.retry_after or 1)
                continue
            # Another worker may have deleted the schedule first.
            if error.code != "not_found":
                problems.append(f"{subject}: {error}")
            return False
        return True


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
            except (TaskmeshError, TypeError, ValueError, UnsupportedFeatureError) as error:
                problems.append(f"{path} is not valid: {error}")
    return specs, problems


def _spec_of(entry: Mapping[str, Any]) -> ScheduleSpec:
    task = app.tasks[shortened(entry["task"])]
    args = tuple(entry.get("args") or ())
    data = task._data_of(args, dict(entry.get("kwargs") or {}))
    options = translate("apply_async", entry.get("options") or {}, task._options_for(args))
    options.pop("on_commit", None)
    validate(
        submission_of(task.name, data, cast(Options, options), partial(app._encode, task.name))
    )
    project_zone = settings.TIME_ZONE or "UTC"
    return ScheduleSpec(
        entry["schedule"],
        task.name,
        data,
        timezone=entry.get("timezone") or LOCATIONS.get(project_zone, project_zone),
        options=cast(Options, options),
    )


def _valid_name(name: str) -> str:
    """Celery's names may contain spaces and punctuation."""
    return shortened(re.sub(r"[^A-Za-z0-9._:-]+", "-", name).lstrip("._:-"), MAX_NAME_LENGTH)
