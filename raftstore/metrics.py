"""The metrics of the store. ``knarr/processes/metrics.py`` has the classes; their released names stay here."""

from knarr.processes.metrics import DISK_BUCKETS_S, Histogram, Text

__all__ = ["DISK_BUCKETS_S", "Histogram", "Text"]
