"""Runs the tasks of an App."""
