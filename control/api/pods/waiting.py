"""Whether a waiting container has failed to start. This module is pure (it does no I/O)."""

from knarr.protos.k8s import core_v1_pb2 as core

FAILED_MOUNT = "FailedMount"
"""The event reason used when a volume cannot be set up."""
POST_START_ERROR = "PostStartHookError"
"""The waiting reason of a container that was just killed because its postStart hook failed."""
CRASHED = ("CrashLoopBackOff", POST_START_ERROR)
"""The waiting reasons of a container that has run, and will be restarted."""
STARTING = ("", "ContainerCreating", "PodInitializing")


def start_failure(waiting: core.ContainerStateWaiting) -> str:
    """Return the reason why a container cannot start, or "" if it is starting normally or is not waiting."""
    if waiting.reason not in STARTING:
        return waiting.reason
    # As in Kubernetes, a failed mount keeps a normal reason. knarr's kubelet also sets a message in that case.
    return FAILED_MOUNT if waiting.message else ""
