"""Applies extra checks before telling the user that a pod is ready.

Without a probe, Kubernetes reports a pod as ready as soon as its process starts, even if the process is about to exit
with a syntax error. The first applicable rule decides:

1. If the runtime reports that a container has exited, the pod is not ready.
2. If the pod listens on none of its published ports, it is not ready. This is reported after ``STARTUP_S``.
3. If the pod has a probe, it is ready.
4. If the previous version failed, the pod is not ready until it has run for ``STABLE_S``.
5. If the pod listens on a declared port, it is ready. A pod that declares no ports uses its images' EXPOSE ports.
6. If the pod listens on none of these ports, it is ready after ``STABLE_S``, with a caveat. If the ports come from
   EXPOSE, the wait is ``EXPOSED_S`` instead.
7. If the pod has no ports, or they cannot be seen from this host, it is ready after ``FIRST_RUN_S``, with the caveat
   that nothing was checked.

This module is pure (it does no I/O).
"""

from collections.abc import Collection
from typing import NamedTuple

from knarr.control.insight.health.pods import has_probe
from knarr.ctl.client.urls.listeners import Observation
from knarr.ctl.dev.targets.pods.pod_states import tcp_ports
from knarr.ctl.dev.targets.status import EXPOSED_S, STABLE_S, format_ports
from knarr.protos.k8s.core_v1_pb2 import Pod

FIRST_RUN_S = 0.5
"""How long a pod without probes or ports must run to count as ready. A syntax error shows up within this time."""
UNCHECKED = " (nothing was checked: it has no readiness probe or port)"
UNKNOWN_PORTS = " (nothing was checked: it has no readiness probe, and its ports cannot be seen from this host)"


class Verdict(NamedTuple):
    """The result of a readiness check. ``closed_ports`` lists published ports that the pod is not listening on."""

    is_ready: bool
    caveat: str = ""
    closed_ports: Collection[int] = ()


def judge(
    pod: Pod,
    observed: Observation,
    running_s: float,
    follows_failure: bool,
    must_serve: bool,
    exposed: Collection[int] = (),
) -> Verdict:
    """Decide whether to report a pod as ready, given that it has been Ready for ``running_s`` seconds.

    If ``must_serve`` is set, the pod must listen on at least one of its host ports.
    """
    if observed.has_exited:
        return Verdict(False)
    ports = {port.containerPort for port in tcp_ports(pod)} or set(exposed)
    published = {port.containerPort for port in tcp_ports(pod) if port.hostPort}
    listening = observed.ports or ()
    can_see_ports = observed.ports is not None
    if must_serve and published and can_see_ports and published.isdisjoint(listening):
        # Django keeps running after an error in the code.
        return Verdict(False, closed_ports=published)
    if any(map(has_probe, pod.spec.containers)):
        return Verdict(True)
    if follows_failure and running_s < STABLE_S:
        return Verdict(False)
    if ports.intersection(listening):
        return Verdict(True)
    if ports and can_see_ports:
        caveat = f", but does not listen on port {format_ports(ports)} yet"
        return Verdict(running_s >= (STABLE_S if tcp_ports(pod) else EXPOSED_S), caveat)
    caveat = UNKNOWN_PORTS if ports else UNCHECKED
    return Verdict(running_s >= FIRST_RUN_S, caveat)
