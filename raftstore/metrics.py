"""Re-exports the metrics classes from ``knarr.processes.metrics`` for backward compatibility."""

from knarr.processes.metrics import DISK_BUCKETS_S, Histogram, Text

__all__ = ["DISK_BUCKETS_S", "Histogram", "Text"]
