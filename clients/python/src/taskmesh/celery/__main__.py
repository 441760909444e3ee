"""`python -m taskmesh.celery`: the `celery` command, for an app that does not import this package."""

from celery.__main__ import main

from .migration import install_command

install_command()
main()
