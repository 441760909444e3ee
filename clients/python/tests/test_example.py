"""The example in docs/guide/python.md matches its source file and behaves as documented."""

import subprocess
import sys
from pathlib import Path

from conftest import WorkerProcess

DOCS = Path(__file__).parents[3] / "docs"


def test_the_page_shows_the_program() -> None:
    program = (DOCS / "examples/tasks.py").read_text()

    assert f"```python\n{program}```" in (DOCS / "guide/python.md").read_text()


def test_the_program_submits_and_the_worker_runs(tmp_path: Path) -> None:
    with WorkerProcess(tmp_path / "example.log", app="tasks", folder=DOCS / "examples"):
        command = [sys.executable, "tasks.py"]
        result = subprocess.run(
            command, cwd=DOCS / "examples", capture_output=True, text=True, check=False
        )

    assert (result.stdout, result.stderr) == ("sent to ada@example.org\n", "")
