"""The cluster's processes: startup, health checks, supervision and cleanup."""
