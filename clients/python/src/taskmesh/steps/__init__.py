"""Durable steps, waits and children."""
