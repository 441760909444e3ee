"""Only a process that consumes needs an App, which imports the steps."""

import functools

from ..client.app import App
from ..client.base import Client


@functools.cache
def consumer_app_of(client: Client) -> App:
    """It shares the client's settings and connection."""
    app = App(client.nodes)
    vars(app).update(vars(client))
    return app
