"""Importing this module lets Celery use `taskmesh://` URLs. See docs/guide/celery.md."""

from celery.app.backends import BACKEND_ALIASES
from kombu.transport import TRANSPORT_ALIASES

from ..django_debug import protect_error_reports
from . import hooks, migration, ownership, status_output

TRANSPORT_ALIASES["taskmesh"] = "taskmesh.celery.transport:Transport"
BACKEND_ALIASES["taskmesh"] = "taskmesh.celery.backend:Backend"
hooks.install()
migration.install()
ownership.install()
status_output.install()
protect_error_reports()
