"""Implements `celery migrate` if its source or destination is a mesh.

Celery's own implementation consumes like a worker, so it never sees a message that the mesh holds
for an ETA or a paused queue. It also ignores the application's transport options, and routes each
message again, which duplicates one that matches several bindings.
"""

from .command import install, install_command

__all__ = ["install", "install_command"]
