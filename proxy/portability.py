"""Records an event on a Service when a client relies on knarr behavior that other Kubernetes clusters lack."""

import time

from knarr.containers.leniencies import Leniency
from knarr.control.client.events import EventRecorder
from knarr.protos.k8s.core_v1_pb2 import Service

INTERVAL_S = 30.0
"""The rate limit period, in seconds. Each Service gets at most one portability event of each type per period."""


class PortabilityEvents:
    """Records rate-limited events about Services that rely on knarr-specific behavior."""

    def __init__(self, recorder: EventRecorder) -> None:
        self._recorder = recorder
        self._recent: set[tuple[str, Leniency]] = set()
        self._reset_at = 0.0

    def report(self, service: Service, leniency: Leniency, subject: str) -> None:
        """Record a portability event on the Service, unless an event of the same type was recorded recently."""
        if (now := time.monotonic()) >= self._reset_at:
            self._recent.clear()
            self._reset_at = now + INTERVAL_S
        if (service.metadata.uid, leniency) not in self._recent:
            self._recent.add((service.metadata.uid, leniency))
            self._recorder.not_portable(service, leniency, subject)
