"""How the kubelet treats a container whose place a program of the host has taken."""

from collections.abc import Callable

import pytest

from knarr.control.kubelet.decisions.state import Container
from knarr.control.kubelet.probing.probes import _initial_state
from knarr.protos.k8s import core_v1_pb2 as core


@pytest.mark.parametrize(("reason", "is_kept"), [("", True), ("Intercepted", False)])
def test_the_containers_own_program_must_pass_its_probes_again(
    container: Callable[..., Container], reason: str, is_kept: bool
) -> None:
    """Otherwise it would get requests, and liveness probes, while it is still starting."""
    spec = core.Container(name="main", readinessProbe={}, startupProbe={})
    reported = {"containerID": "knarr://main-0", "ready": True, "started": True}
    pod = core.Pod(status={"reason": reason, "containerStatuses": [reported]})
    state = _initial_state(pod, spec, container("main", "running"))
    assert (state.ready, state.started) == (is_kept, is_kept)
