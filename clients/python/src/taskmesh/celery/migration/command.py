"""Replaces Celery's `migrate_tasks`, and gives the command its summary and exit code.

Every publisher imports this module, so it imports the migration only when one starts.
"""

import functools
import importlib
import signal
import sys
from collections.abc import Callable
from typing import Any

from celery.contrib import migrate as library
from kombu.exceptions import OperationalError

from ...errors import RefusedError, TaskmeshError
from ..transport import is_mesh

INCOMPLETE = "messages remain in the source:"
#: Other arguments of `migrate_tasks` customize Celery's implementation, so they select it.
ARGUMENTS = {"app", "queues", "tasks", "limit", "timeout", "forever", "ack_messages", "callback"}


_original = library.migrate_tasks


def install() -> None:
    library.migrate_tasks = _replacement(_run_in_program)
    # The `celery` command imports the application, and other programs need no command line.
    if "celery.bin.migrate" in sys.modules:
        install_command()


def install_command() -> None:
    command = importlib.import_module("celery.bin.migrate")
    vars(command)["migrate_tasks"] = _replacement(_run_as_command)


def _replacement(run: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(_original)
    def migrate_tasks(source: Any, dest: Any, *args: Any, **options: Any) -> Any:
        if args or options.keys() - ARGUMENTS or not (is_mesh(source) or is_mesh(dest)):
            return _original(source, dest, *args, **options)
        return run(source, dest, **options)

    return migrate_tasks


def _run_in_program(source: Any, dest: Any, **options: Any) -> Any:
    from .migration import Migration

    migration = Migration(source, dest, **options)
    if leftovers := migration.run():
        raise RefusedError("incomplete", "\n  ".join([INCOMPLETE, *leftovers]))
    return migration.state


def _run_as_command(source: Any, dest: Any, **options: Any) -> None:
    import click

    from .migration import Migration

    migration = Migration(source, dest, app=click.get_current_context().obj.app, **options)

    def stop(number: int, _frame: object) -> None:
        """An interruption between a copy and its removal would duplicate the message."""
        migration.stop()
        signal.signal(number, signal.SIG_DFL)

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, stop)
    try:
        leftovers = migration.run()
    except (TaskmeshError, OperationalError) as error:
        raise click.ClickException(f"{error} (after {migration.state.count} messages)") from None
    count, queues = migration.state.count, ", ".join(migration.queue_names)
    if migration.removes:
        click.echo(f"Moved {count} messages from {queues}.", err=True)
    else:
        kept = "The source keeps them; --ack-messages moves them instead."
        click.echo(f"Copied {count} messages from {queues}. {kept}", err=True)
    if leftovers:
        raise click.ClickException("\n  ".join([INCOMPLETE, *leftovers]))
