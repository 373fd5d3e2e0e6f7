"""Decides whether a pod that Kubernetes calls ready is announced, and with which caveat. Pure.

Without a probe, a pod is ready as soon as its process exists, even if that is about to exit with a
syntax error. The first row that applies wins:

| the pod | is announced |
| --- | --- |
| has a container that the runtime reports as exited | not yet |
| publishes ports on the host, and listens on none | not yet; a problem after ``STARTUP_S`` |
| has a probe | now |
| follows a version that has failed | not before it has run for ``STABLE_S`` |
| listens on a port that it declares | now |
| declares ports, and listens on none | after ``STABLE_S``, with that caveat |
| any other | after ``FIRST_RUN_S``, with the caveat that nothing was checked |
"""

from collections.abc import Iterable
from typing import NamedTuple

from knarr.ctl.client.urls.listeners import Observation
from knarr.ctl.dev.targets.pods.pod_states import has_probe, tcp_ports
from knarr.ctl.dev.targets.status import STABLE_S
from knarr.protos.k8s.core_v1_pb2 import ContainerPort, Pod

FIRST_RUN_S = 0.5
"""An interpreter reports a syntax error within this time."""
UNCHECKED = " (nothing was checked: it has no readiness probe or port)"
UNKNOWN_PORTS = " (nothing was checked: it has no readiness probe, and its ports cannot be seen from this host)"


class Verdict(NamedTuple):
    """``closed_ports`` are the published ports that the pod should listen on."""

    is_ready: bool
    caveat: str = ""
    closed_ports: str = ""


def judge(pod: Pod, observed: Observation, running_s: float, follows_failure: bool, must_serve: bool) -> Verdict:
    """Apply the table to a pod that Kubernetes has called ready for ``running_s``.

    ``must_serve`` means that its host ports must be open.
    """
    if observed.has_exited:
        return Verdict(False)
    ports = tcp_ports(pod)
    published = [port for port in ports if port.hostPort]
    can_see_ports = observed.ports is not None
    if must_serve and published and can_see_ports and not _listens(observed, published):
        # Django keeps running after an error in the code.
        return Verdict(False, closed_ports=_format(published))
    if has_probe(pod):
        return Verdict(True)
    if follows_failure and running_s < STABLE_S:
        return Verdict(False)
    if _listens(observed, ports):
        return Verdict(True)
    if ports and can_see_ports:
        caveat = f", but does not listen on port {_format(ports)} yet"
        return Verdict(running_s >= STABLE_S, caveat)
    caveat = UNKNOWN_PORTS if ports else UNCHECKED
    return Verdict(running_s >= FIRST_RUN_S, caveat)


def _listens(observed: Observation, ports: Iterable[ContainerPort]) -> bool:
    listening = observed.ports or ()
    return any(port.containerPort in listening for port in ports)


def _format(ports: Iterable[ContainerPort]) -> str:
    numbers = [str(port.containerPort) for port in ports]
    return " or ".join(dict.fromkeys(numbers))
