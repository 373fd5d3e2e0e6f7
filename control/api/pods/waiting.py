"""Whether a waiting container has failed to start. Pure."""

from knarr.protos.k8s import core_v1_pb2 as core

FAILED_MOUNT = "FailedMount"
"""The reason of the event for a volume that cannot be set up."""
STARTING = ("", "ContainerCreating", "PodInitializing")


def start_failure(waiting: core.ContainerStateWaiting) -> str:
    """The reason why a container does not start; "" if it is starting normally, or is not waiting.

    As in Kubernetes, a container whose volumes cannot be set up has a normal reason. knarr's kubelet adds a message.
    """
    if waiting.reason not in STARTING:
        return waiting.reason
    return FAILED_MOUNT if waiting.message else ""
