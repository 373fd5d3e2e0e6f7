"""Explains what changed in a cluster, why an object is in its current state, and how objects are related."""
