"""Connections to nodes, and the routing, batching and resending of calls."""
