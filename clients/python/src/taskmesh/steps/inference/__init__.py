"""Guesses what a workflow has not declared. The engine imports only `interface`."""
