"""`python -m taskmesh.celery`: the `celery` command, for an app that does not import this package."""

from celery.__main__ import main

from ..argument_secrets import mask_in_stderr
from .migration import install_command

mask_in_stderr()
install_command()
main()
