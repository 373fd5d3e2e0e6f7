"""Static pods, which a kubelet reads from files, and the mirror pods that represent them in the API.

Source: Kubernetes' task "Create static Pods"; the annotations are in its reference "Well-Known Labels, Annotations and
Taints".

This module is pure (it does no I/O).
"""

from knarr.protos.k8s.core_v1_pb2 import Pod

SOURCE, HASH = "kubernetes.io/config.source", "kubernetes.io/config.hash"
"""Annotations of a static pod: its source (``file``), and the hash of its manifest."""
MIRROR = "kubernetes.io/config.mirror"
"""The annotation on a mirror pod that holds the hash of the corresponding static pod."""


def is_mirror(pod: Pod) -> bool:
    """Whether the pod is a mirror pod, which only represents a static pod in the API."""
    return MIRROR in pod.metadata.annotations


def is_static(pod: Pod) -> bool:
    """Whether a kubelet has read the pod from a file."""
    return pod.metadata.annotations.get(SOURCE, "api") != "api" and not is_mirror(pod)
