"""The rules of declared workflows."""
