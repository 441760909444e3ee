"""The entry in INSTALLED_APPS, and its system checks."""

import logging
import sys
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
    names = [name for name in dir(settings) if name.startswith(("CELERY_", "CELERYBEAT_"))]
    if names and not _has_celery_app():
        messages.append(
            checks.Error(
                f"taskmesh does not read {', '.join(names)}, and no Celery application is loaded",
                hint="Move what you need to TASKMESH or to the tasks' options, and remove them.",
                id="taskmesh.E004",
            )
        )
    return messages


def _has_celery_app() -> bool:
    state = sys.modules.get("celery._state")
    return bool(state and state._get_active_apps())
