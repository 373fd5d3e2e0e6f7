"""Divides a busy node's CPU time among its pods by their requests, with the weights of their cgroups.

==========================  =============================================
cgroup                      weight
==========================  =============================================
a pod                       its CPU request
``kubepods/burstable``      the sum of its pods' requests
``kubepods/besteffort``     the minimum
``kubepods`` and its root   the default, so that pods starve no component
==========================  =============================================

Guaranteed pods are directly in ``kubepods``. CRI has no call for these cgroups, so the kubelet writes them itself.
"""

import errno
from collections.abc import Sequence
from pathlib import Path

from knarr.control.kubelet.decisions import qos
from knarr.linux.cpu_weight import pod_weight_of
from knarr.protos.k8s import core_v1_pb2 as core


class CpuWeights:
    """Sets the CPU weights of the pod cgroups and QoS class cgroups below ``root``."""

    def __init__(self, root: str, hierarchies: Sequence[Path]) -> None:
        self._root = root
        self._v1 = [top for top in hierarchies if (top / "cpu.shares").exists()]
        self._v2 = [] if self._v1 else [top for top in hierarchies if (top / "cgroup.controllers").exists()]
        self._burstable: dict[str, int] = {}
        """The millicores of each active Burstable pod, by uid."""

    def assign(self, pod: core.Pod, milli_cpu: int) -> None:
        """Set the CPU weights of a pod's cgroup and of its QoS class. Raises OSError."""
        qos_class = qos.assigned_qos_class(pod)
        if qos_class == "Burstable":
            self._burstable[pod.metadata.uid] = milli_cpu
        # Always write both weights, because the runtime may have removed and recreated the cgroups.
        self._write(qos.cgroup_parent(pod, root=self._root), milli_cpu)
        if qos_class in qos.TIERS:
            self._write_class(qos_class)

    def release(self, uid: str) -> None:
        """Stop counting a pod that has terminated. Raises OSError."""
        if self._burstable.pop(uid, 0):
            self._write_class("Burstable")

    def _write_class(self, qos_class: str) -> None:
        milli_cpu = sum(self._burstable.values()) if qos_class == "Burstable" else 0
        self._write(f"{self._root}/{qos.PODS}/{qos.TIERS[qos_class]}", milli_cpu)

    def _write(self, cgroup: str, milli_cpu: int) -> None:
        shares = qos.shares(milli_cpu)
        for top in self._v1:
            _write_number(f"{top}/{cgroup}/cpu.shares", shares)
        for top in self._v2:
            _write_number(f"{top}/{cgroup}/cpu.weight", pod_weight_of(shares))


def _write_number(path: str, number: int) -> None:
    try:
        with Path(path).open("r+") as file:  # "w" would try to create a missing file
            file.write(str(number))
    except OSError as err:
        if err.errno not in (errno.ENOENT, errno.ENODEV):  # the cgroup is gone, or the controller is not delegated
            raise
