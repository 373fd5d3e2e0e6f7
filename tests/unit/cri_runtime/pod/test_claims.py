"""Which containers ``Pods.Intercept`` claims, and what clients of the API may reach in them."""

import os
import subprocess
from types import SimpleNamespace

import pytest

from knarr.cri_runtime.pod.claims import Claims
from knarr.cri_runtime.pod.records import Status
from knarr.cri_runtime.shim.failures import Failure
from knarr.cri_runtime.shim.lease import Lease
from knarr.linux import procfs
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr.pods_pb2 import InterceptRequest

SELF = os.getpid(), procfs.Stat("self").started_ticks


def record(holder_pid: int = 0, **labels: str) -> SimpleNamespace:
    return SimpleNamespace(message=cri.ContainerConfig(labels=labels), status=Status(holder_pid=holder_pid))


def claimed(*selectors: dict[str, str], ticks: int = SELF[1]) -> Claims:
    claims = Claims()
    holder = {"pid": SELF[0], "started_ticks": ticks}
    claims.add(InterceptRequest(holder=holder, selectors=[{"labels": labels} for labels in selectors], ports=[80]))
    return claims


def test_a_claim_needs_all_labels_of_a_selector_and_a_living_holder() -> None:
    assert claimed({"pod": "a", "name": "b"}).find(record(pod="a", name="b"))
    assert not claimed({"pod": "a", "name": "b"}, {}).find(record(pod="a", name="sidecar"))
    assert not claimed({"pod": "a"}, ticks=SELF[1] + 1).find(record(pod="a"))


def test_port_forwarding_reaches_only_the_workloads_ports_of_an_intercepted_pod() -> None:
    claims = claimed({"pod": "a"})
    intercepted = [record(SELF[0], pod="a")]
    assert not claims.hides_port(intercepted, 80)
    assert claims.hides_port(intercepted, 5678)
    assert Claims().hides_port(intercepted, 80)  # after a restart of the runtime, the ports are not known
    assert not claims.hides_port([record(pod="b")], 5678)


def test_a_lease_is_refused_for_a_mount_namespace_that_others_use() -> None:
    """Its end would kill all of them."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        program = child.pid, procfs.Stat(child.pid).started_ticks
        with pytest.raises(Failure, match="new mount namespace"):
            Lease({"holder": SELF, "program": program, "description": "", "host_network": True})
