"""`taskmesh worker -A tasks`: runs an application's tasks."""

import argparse
import asyncio
import importlib
import logging
import os
import shutil
import signal
import sys
import time

from .argument_secrets import mask_in_stderr
from .client.app import App
from .errors import TaskmeshError
from .steps.loop import run_in_new_loop
from .transport.writer import Writer
from .worker.attempt_scope import flush_before_exit
from .worker.pool_child import LOG_FORMAT
from .worker.worker import Worker

NODE_COMMAND = "taskmesh-js"
# Signals closer together count as one: a wrapper relays the Ctrl+C that the terminal also sent here.
SAME_SIGNAL_SECONDS = 0.5


def main() -> None:
    mask_in_stderr()
    forward_node_command(sys.argv[1:])
    options = parser().parse_args()
    logging.basicConfig(level=options.loglevel.upper(), format=LOG_FORMAT)
    try:
        worker = worker_of(find_app(options.app), options)
        run_in_new_loop(run_until_signal(worker))
    except TaskmeshError as error:
        sys.exit(f"taskmesh: {error}")
    exit_if_stuck(worker)


def worker_of(app: App, options: argparse.Namespace) -> Worker:
    return Worker(
        app,
        concurrency=options.concurrency,
        queues=None
        if options.queues is None
        else [one.strip() for one in options.queues.split(",")],
        name=options.name,
        stop_grace=options.stop_grace,
        lease=options.lease,
        fast_takeover=options.fast_takeover,
        prefetch=options.prefetch,
        pool=options.pool,
        max_tasks_per_child=options.max_tasks_per_child,
        max_memory_per_child_mb=options.max_memory_per_child_mb,
    )


def exit_if_stuck(worker: Worker, code: int = 1) -> None:
    if worker.has_stuck_threads:
        logging.getLogger("taskmesh").warning(
            "exiting while cancelled tasks are still running in threads"
        )
        flush_before_exit()
        logging.shutdown()
        os._exit(code)


def forward_node_command(args: list[str]) -> None:
    """The Node.js package also installs `taskmesh`. Every subcommand but `worker` belongs to it."""
    if not args or args[0] in ("worker", "-h", "--help"):
        return
    program = shutil.which(NODE_COMMAND)
    if program is None:
        parser().error(
            f'"{args[0]}" is not a command of the Python package, and {NODE_COMMAND} is not on PATH; '
            f'in a project with the Node.js package, run "node_modules/.bin/taskmesh {args[0]}"'
        )
    os.execv(program, [program, *args])


def parser() -> argparse.ArgumentParser:
    root = argparse.ArgumentParser(
        prog="taskmesh", epilog=f"Other commands are forwarded: see {NODE_COMMAND} --help."
    )
    worker = root.add_subparsers(required=True).add_parser("worker", help="run tasks")
    worker.add_argument("-A", "--app", required=True, help="module with the App, or module:name")
    add_worker_arguments(worker)
    return root


def add_worker_arguments(worker: argparse.ArgumentParser) -> None:
    add = worker.add_argument
    add("-c", "--concurrency", type=int, default=10, help="maximum concurrent tasks (10)")
    add("-Q", "--queues", help="comma-separated queues to serve (all)")
    add("-n", "--name", default="worker", help="name in worker lists and task history (worker)")
    add(
        "--stop-grace",
        type=float,
        default=10,
        help="seconds that tasks get to finish after SIGTERM (10)",
    )
    add(
        "-P",
        "--pool",
        choices=("thread", "process"),
        default="thread",
        help="where synchronous tasks run (thread)",
    )
    add("--max-tasks-per-child", type=int, help="replace a pool process after this many tasks")
    add("--max-memory-per-child-mb", type=float, help="replace a pool process above this many MiB")
    add(
        "--lease", type=float, help="seconds that a silent worker keeps its tasks (set by the mesh)"
    )
    add(
        "--fast-takeover",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="let the mesh treat closed connections as a crash (on)",
    )
    add(
        "--prefetch",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="receive short tasks ahead of a free slot (on)",
    )
    add("-l", "--loglevel", default="info", help="debug, info, warning or error (info)")


def find_app(spec: str) -> App:
    """As in other task queues, the module may be in the current directory."""
    sys.path.insert(0, os.getcwd())
    module_name, _, name = spec.partition(":")
    module = importlib.import_module(module_name)
    candidates = [getattr(module, name, None)] if name else list(vars(module).values())
    for value in candidates:
        if isinstance(value, App):
            return value
    sys.exit(f"taskmesh: {spec} has no App; name it as in {module_name}:app")


async def run_until_signal(worker: Worker) -> None:
    """The first signal lets handlers finish. The second terminates the process."""
    Writer.is_process_dedicated = True
    running = asyncio.ensure_future(worker.run())
    loop = asyncio.get_running_loop()
    first_signal_at: float | None = None

    def on_signal(number: int, _frame: object) -> None:
        nonlocal first_signal_at
        if first_signal_at is None:
            first_signal_at = time.monotonic()
        elif time.monotonic() - first_signal_at > SAME_SIGNAL_SECONDS:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    for number in (signal.SIGTERM, signal.SIGINT):
        # The loop is notified through its wakeup descriptor, whichever handler is installed. The
        # handler below also runs while a task blocks the loop.
        loop.add_signal_handler(number, worker.stop)
        signal.signal(number, on_signal)
    await running
