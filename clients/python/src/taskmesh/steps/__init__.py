"""Durable steps, waits and children."""

from .step_options import Step

__all__ = ["Step"]
