"""Records an event of a Service when the proxy lets a client succeed that would fail on another cluster."""

import time

from knarr.containers.leniencies import Leniency
from knarr.control.client.events import EventRecorder
from knarr.protos.k8s.core_v1_pb2 import Service

INTERVAL_S = 30.0
"""Clients cause these events, so each Service gets at most one of a kind in this time."""


class PortabilityEvents:
    """Limits the rate of the events."""

    def __init__(self, recorder: EventRecorder) -> None:
        self._recorder = recorder
        self._recent: set[tuple[str, Leniency]] = set()
        self._reset_at = 0.0

    def report(self, service: Service, leniency: Leniency, subject: str) -> None:
        """Record the event, unless the Service has a recent one."""
        if (now := time.monotonic()) >= self._reset_at:
            self._recent.clear()
            self._reset_at = now + INTERVAL_S
        if (service.metadata.uid, leniency) not in self._recent:
            self._recent.add((service.metadata.uid, leniency))
            self._recorder.not_portable(service, leniency, subject)
