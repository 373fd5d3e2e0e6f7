"""A clock that slows down when the control planes do.

Nothing shows that a controller has decided to do nothing, so the comparison has to wait for a quiet period. Measured in
real time, that period could pass on a busy host before the controllers have run at all. This clock ticks only after the
controllers of both sides have answered a change, and the watches have delivered the answers.
"""

import itertools
import threading
import time
from bisect import bisect
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager

from support.controller_histories.api import Api
from support.controller_histories.mirror import Mirror
from support.controller_scenarios.manifests import template
from support.waiting import until

NAMESPACE = "h9999"
TICK_S = 0.6
TICK_MAX_S = 1.0
"""A tick that takes longer than this still advances the clock only by this much."""


class Pulse:
    def __init__(self, mirrors: Sequence[Mirror]) -> None:
        self._mirrors = mirrors
        self._ticks: list[float] = []
        """The monotonic time at which each completed tick began."""
        self._elapsed = [0.0]
        """The reading of this clock before the first tick, and after each one."""
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def seconds_since(self, moment: float) -> float:
        """Return how far this clock has advanced since a monotonic time."""
        assert self._thread.is_alive(), "the pulse has stopped"
        return self._elapsed[-1] - self._elapsed[bisect(self._ticks, moment)]

    @contextmanager
    def beating(self) -> Iterator[None]:
        self._thread.start()
        try:
            yield
        finally:
            self._stopped.set()
            self._thread.join()

    def _run(self) -> None:
        with ExitStack() as stack:
            apis = [stack.enter_context(closing(Api(mirror.plane))) for mirror in self._mirrors]
            probe = {"metadata": {"name": "pulse"}, "spec": {"replicas": 0, **template()}}
            for api in apis:
                api.send("POST", "namespaces", {"metadata": {"name": NAMESPACE}})
                api.send("POST", "replicationcontrollers", probe, NAMESPACE)
            for generation in itertools.count(2):
                began = time.monotonic()
                for api in apis:
                    change = {"spec": {"minReadySeconds": generation}}
                    api.send("PATCH", "replicationcontrollers/pulse", change, NAMESPACE)
                self._wait_until_observed(generation)
                if self._stopped.wait(began + TICK_S - time.monotonic()):
                    return
                self._elapsed.append(self._elapsed[-1] + min(time.monotonic() - began, TICK_MAX_S))
                self._ticks.append(began)

    def _wait_until_observed(self, generation: int) -> None:
        def has_observed(mirror: Mirror) -> bool:
            probes = mirror.objects(NAMESPACE)["replicationcontrollers"]
            return any(probe["status"].get("observedGeneration") == generation for probe in probes)

        until(lambda: all(map(has_observed, self._mirrors)), "the controllers to respond", 180)
