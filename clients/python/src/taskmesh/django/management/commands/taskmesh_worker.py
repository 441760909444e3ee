"""`manage.py taskmesh_worker`: runs the project's tasks."""

import argparse
import asyncio
import logging
import threading
from collections.abc import Coroutine
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError
from django.db import connections
from django.utils import autoreload

from taskmesh import TaskmeshError, Worker
from taskmesh.argument_secrets import mask_in_stderr
from taskmesh.cli import add_worker_arguments, exit_if_stuck, run_until_signal, worker_of
from taskmesh.django.registry import app
from taskmesh.django.schedules import sync_schedules
from taskmesh.errors import is_temporary
from taskmesh.steps.loop import run_in_new_loop
from taskmesh.worker.pool_child import LOG_FORMAT

logger = logging.getLogger("taskmesh")

SYNC_RETRY_SECONDS = 1.0


class Command(BaseCommand):
    help = "Runs the tasks of the installed apps, and syncs the schedules in the settings."
    # The checks run later, so that the reloader survives an error in the code that they import.
    requires_system_checks = ()

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        # The base class keeps a reference to the stream.
        mask_in_stderr()
        super().__init__(*args, **kwargs)

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        add_worker_arguments(parser)
        parser.add_argument(
            "--reload",
            action=argparse.BooleanOptionalAction,
            help="restart when the code changes (on if DEBUG is set)",
        )

    def handle(self, *_: Any, **given: Any) -> None:
        options = argparse.Namespace(**given)
        logging.basicConfig(level=options.loglevel.upper(), format=LOG_FORMAT)
        try:
            if settings.DEBUG if options.reload is None else options.reload:
                self._run_with_reloader(options)
            else:
                worker = self._prepare(options)
                run_in_new_loop(_serve(worker, run_until_signal(worker)))
                exit_if_stuck(worker)
        except TaskmeshError as error:
            raise CommandError(str(error)) from error

    def _prepare(self, options: argparse.Namespace) -> Worker:
        # An invalid schedule must not stop the worker. The sync logs it.
        settings.SILENCED_SYSTEM_CHECKS = [*settings.SILENCED_SYSTEM_CHECKS, "taskmesh.E002"]
        self.check()
        app.autodiscover()
        worker = worker_of(app, options)
        # Outside the event loop, hooks can use the ORM.
        app._start_process()
        connections.close_all()
        return worker

    def _run_with_reloader(self, options: argparse.Namespace) -> None:
        """The reloader takes the main thread, and raises SystemExit in it to restart."""
        workers: list[Worker] = []
        stopped = threading.Event()

        def run() -> None:
            worker = self._prepare(options)
            workers.append(worker)
            try:
                run_in_new_loop(_serve(worker, worker.run()))
            finally:
                stopped.set()

        code = 0
        try:
            autoreload.run_with_reloader(run)
        except SystemExit as exiting:
            code = exiting.code if isinstance(exiting.code, int) else 1
        for worker in workers:
            worker.stop()
            stopped.wait()
            exit_if_stuck(worker, code)
        raise SystemExit(code)


async def _serve(worker: Worker, work: Coroutine[Any, Any, None]) -> None:
    syncing = asyncio.create_task(_sync_schedules(worker))
    try:
        await work
    finally:
        syncing.cancel()
    if syncing.done():
        syncing.result()


async def _sync_schedules(worker: Worker) -> None:
    if app.config.schedules is None:
        return
    # A worker that the mesh rejects must not change the schedules.
    await asyncio.shield(asyncio.wrap_future(worker._registered))
    while True:
        try:
            return await sync_schedules()
        except ImproperlyConfigured as error:
            # Otherwise the deploy would succeed, and the schedule would never run.
            worker.stop()
            raise CommandError(str(error)) from error
        except Exception as error:
            if not is_temporary(error):
                logger.exception("the schedules were not synced")
                return
            logger.warning("the schedules are not synced yet: %s", error)
            await asyncio.sleep(SYNC_RETRY_SECONDS)
