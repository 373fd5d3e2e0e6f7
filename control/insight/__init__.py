"""Explains a cluster from its objects: what changed, why an object is in its state, and how objects relate. Pure."""
