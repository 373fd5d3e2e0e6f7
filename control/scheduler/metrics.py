"""The scheduler's metrics, under the names of Kubernetes' scheduler."""

from collections import Counter

from knarr.processes.metrics import Histogram, Text


class SchedulerMetrics:
    """Counts scheduling attempts by result, and records their duration."""

    def __init__(self) -> None:
        self._attempts: Counter[str] = Counter({"scheduled": 0, "unschedulable": 0})
        self._durations = Histogram()

    def record_decision(self, fits: bool, seconds: float) -> None:
        """Count one decision."""
        self._attempts["scheduled" if fits else "unschedulable"] += 1
        self._durations.observe(seconds)

    async def describe(self, text: Text) -> None:
        """Add the metrics to a /metrics response."""
        for result, count in self._attempts.items():
            text.counter("scheduler_schedule_attempts_total", "Attempts to schedule a pod.", count, result=result)
        text.histogram("scheduler_scheduling_algorithm_duration_seconds", "How long decisions took.", self._durations)
