"""A project for the tests. The variables PGHOST, PGPORT and PGUSER select the PostgreSQL server."""

import json
import os
import sys
from pathlib import Path

from taskmesh.django import crontab

SECRET_KEY = "test"
DEBUG = "TEST_DEBUG" in os.environ
TIME_ZONE = "Europe/Berlin"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["taskmesh.django", "shop", "billing"]
# This disables the loggers that the import above has created. A test reads the reloader's.
LOGGING = {
    "version": 1,
    "disable_existing_loggers": True,
    "loggers": {"django.utils.autoreload": {"level": "INFO"}},
}
FIRST_MONDAY = crontab(0, 3, day_of_week="monday", day_of_month="1-7")

_database = {"ENGINE": "django.db.backends.postgresql", "NAME": os.getenv("TEST_DATABASE", "shop")}
DATABASES = {
    "default": {**_database, "CONN_MAX_AGE": None},
    "pooled": {**_database, "OPTIONS": {"pool": {"min_size": 8}}, "TEST": {"MIRROR": "default"}},
}

# Nothing listens on this address, so a test that tries to connect to a mesh fails.
TASKMESH = {"NODES": "127.0.0.1:1", **json.loads(os.getenv("TEST_TASKMESH", "{}"))}

if "TEST_TELEMETRY" in os.environ:
    sys.path.append(str(Path(__file__).parents[1] / "tests"))
    from telemetry import set_up

    set_up()

TASKS = {"default": {"BACKEND": "taskmesh.django.backend.TaskmeshBackend", "QUEUES": []}}
