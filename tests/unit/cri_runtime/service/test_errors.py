"""How errors are reported to CRI clients."""

import grpc

from knarr.cri_runtime.pod.errors import SupervisorExited
from knarr.cri_runtime.pod.records import SandboxRecord
from knarr.cri_runtime.pod.state import Sandbox
from knarr.cri_runtime.service.errors import code_of


def test_a_call_to_a_pod_that_has_just_died_may_be_retried() -> None:
    """The pod's exit is not recorded yet. A kubelet would treat INTERNAL as a failure of the runtime."""
    dead = Sandbox(SandboxRecord("0", b"", "", 0, ready=True, host_network=False))
    try:
        dead.require_supervisor()
    except SupervisorExited as err:
        assert code_of(err) is grpc.StatusCode.UNAVAILABLE
    else:
        raise AssertionError("it has none")
