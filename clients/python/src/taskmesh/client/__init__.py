"""Declares and submits tasks, and manages tasks, queues and schedules."""
