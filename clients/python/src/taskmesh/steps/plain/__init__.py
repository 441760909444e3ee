"""The rules of handlers that are not declared as workflows."""
