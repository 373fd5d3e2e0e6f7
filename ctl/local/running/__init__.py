"""Compatibility entry points, which supervisors from earlier releases still run."""
