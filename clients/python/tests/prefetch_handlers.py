"""The test tasks, with time limits that do not depend on the speed of the machine."""

import multiprocessing
import os

from handlers import app, wait_for_file

from taskmesh.worker import prefetch

__all__ = ["app"]

prefetch.START_SECONDS = float(os.environ["START_SECONDS"])

if multiprocessing.parent_process() and (gate := os.environ.get("IMPORT_GATE")):
    print("importing", flush=True)
    wait_for_file(gate)
