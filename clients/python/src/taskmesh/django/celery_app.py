"""Stands in for a project's Celery instance, so that `@app.task` keeps its meaning."""

from collections.abc import Iterable, Mapping
from typing import Any

from .celery_result import AsyncResult
from .celery_task import SharedTask, shared_task
from .registry import app, shortened
from .unsupported import unsupported, unsupported_attribute


class CeleryApp:
    task = staticmethod(shared_task)
    AsyncResult = AsyncResult

    def __getattr__(self, name: str) -> Any:
        raise unsupported_attribute("app", name)

    def send_task(
        self,
        name: str,
        args: Iterable[Any] | None = None,
        kwargs: Mapping[str, Any] | None = None,
        **options: Any,
    ) -> Any:
        if shortened(name) not in app.tasks:
            app.autodiscover()
        task = app.tasks.get(shortened(name))
        if not isinstance(task, SharedTask):
            raise unsupported(
                f"send_task() for {name!r}, which is not a shared_task of this project",
                "use taskmesh.django.app.submit",
            )
        return task.apply_async(args, kwargs, **options)


celery_app = CeleryApp()
