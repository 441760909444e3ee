"""Replays a handler. Calls are matched by name, and their outcomes keep the recorded order."""
