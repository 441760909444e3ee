"""The entry in INSTALLED_APPS, and its system checks."""

from __future__ import annotations

import logging
from typing import Any

from django.apps import AppConfig
from django.conf import settings
from django.core import checks
from django.core.signals import setting_changed

from ..errors import RefusedError
from .conf import setting_problems
from .registry import app
from .schedules import declared_schedules


class TaskmeshConfig(AppConfig):
    name = "taskmesh.django"
    label = "taskmesh"
    verbose_name = "taskmesh"

    def ready(self) -> None:
        # If settings.py imports this package, `disable_existing_loggers` would hide lost tasks.
        logging.getLogger("taskmesh").disabled = False
        checks.register(check_settings, "taskmesh")
        setting_changed.connect(_reload_settings)


def _reload_settings(setting: str, **_: Any) -> None:
    if setting == "TASKMESH":
        app._reload_settings()


def check_settings(**_: Any) -> list[Any]:
    messages = [checks.Error(problem, id="taskmesh.E001") for problem in setting_problems()]
    if not messages:
        try:
            app.config.target()
        except RefusedError as error:
            messages.append(checks.Error(str(error), id="taskmesh.E001"))
    if not messages and app.config.schedules:
        app.autodiscover()
        messages += [checks.Error(one, id="taskmesh.E002") for one in declared_schedules()[1]]
    if names := [name for name in dir(settings) if name.startswith(("CELERY_", "CELERYBEAT_"))]:
        messages.append(
            checks.Warning(
                f"taskmesh does not read {', '.join(names)}",
                hint="Move what you need to the TASKMESH setting or to the tasks' options.",
                id="taskmesh.W001",
            )
        )
    return messages
