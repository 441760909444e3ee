"""Durable steps, waits and children."""

from .step_options import Step
from .step_runner import Steps, stored_value

__all__ = ["Step", "Steps", "stored_value"]
