"""The CNI configuration for pods on an external runtime.

A runtime such as containerd sets up a pod's network with CNI plugins, and needs a configuration for that. An existing
one is kept. If there is none, the kubelet writes one that gives pods the addresses of this node, as Kubernetes' network
add-ons do. Packets between pods are routed, so that they pass the packet filter that enforces network policies.

Source: the CNI specification, "Network configuration format"; the reference of the plugins ptp, host-local, portmap and
firewall; containerd's documentation of its CRI plugin for the location of the file.
"""

import asyncio
import json
import logging
import shutil
from pathlib import Path
from typing import Any

from knarr.containers import containerd
from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError
from knarr.linux.firewall.kernel import TUNNEL_BYTES, uplink_mtu
from knarr.protos.cri import runtime_pb2 as cri
from knarr.storage.files import replace_file

log = logging.getLogger(__name__)

NAME = "knarr"
LOAD_S, POLL_S = 5.0, 0.05
"""The seconds to wait for the runtime to load the CNI configuration, and the polling interval."""


def configuration(pod_cidr: str, records: str, has_iptables: bool, mtu: int = 0) -> dict[str, Any]:
    """Return the CNI configuration for a pod CIDR.

    ``records`` is the directory in which IP allocations are stored. An ``mtu`` of 0 selects the kernel's default.
    """
    ranges = [[{"subnet": pod_cidr}]]
    ipam = {"type": "host-local", "dataDir": records, "ranges": ranges, "routes": [{"dst": "0.0.0.0/0"}]}
    # The proxy does the masquerading.
    plugins: list[dict[str, Any]] = [{"type": "ptp", "ipMasq": False, "mtu": mtu, "ipam": ipam}]
    if has_iptables:
        plugins += [{"type": "portmap", "capabilities": {"portMappings": True}, "snat": True}, {"type": "firewall"}]
    return {"cniVersion": "0.4.0", "name": NAME, "plugins": plugins}


def is_ready(status: cri.StatusResponse) -> bool:
    """Return whether the runtime reports the condition NetworkReady."""
    return any(condition.type == "NetworkReady" and condition.status for condition in status.status.conditions)


class PodNetwork:
    """Writes a CNI configuration for a runtime that lacks one.

    IP allocations are stored in the directory ``records``.
    """

    def __init__(self, runtime: Runtime, records: Path) -> None:
        self._runtime = runtime
        self._records = records

    async def provide(self, pod_cidr: str) -> None:
        """Write the CNI configuration if needed, and wait for the runtime to load it.

        Raises RuntimeCallError or OSError.
        """
        status = await self._status()
        directory = containerd.cni_conf_dir(status.info)
        if directory is None or (is_ready(status) and not (directory / containerd.NETWORK).exists()):
            return
        has_iptables = shutil.which("iptables") is not None
        mtu = uplink_mtu() - TUNNEL_BYTES
        desired = json.dumps(configuration(pod_cidr, str(self._records), has_iptables, mtu), indent=2)
        file = directory / containerd.NETWORK
        if file.exists() and file.read_text() == desired:
            return
        directory.mkdir(parents=True, exist_ok=True)
        replace_file(file, desired)
        log.info("wrote the CNI configuration for pods", extra={"file": str(file), "range": pod_cidr})
        try:
            async with asyncio.timeout(LOAD_S):
                while not is_ready(await self._status()):  # noqa: ASYNC110 - another process's readiness has no Event
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            log.warning("the runtime has not loaded the CNI configuration yet", extra={"file": str(file)})

    async def _status(self) -> cri.StatusResponse:
        response: cri.StatusResponse = await self._runtime.call("Status", cri.StatusRequest(verbose=True), 10.0)
        return response


async def uses_systemd(runtime: Runtime) -> bool:
    """Return whether containerd's settings select the systemd cgroup driver.

    Versions before 2.0 report the driver nowhere else. Raises RuntimeCallError if the runtime is down.
    """
    try:
        response = await runtime.call("Status", cri.StatusRequest(verbose=True), 10.0)
    except RuntimeCallError as err:
        if err.unavailable:
            raise
        return False
    return containerd.uses_systemd_cgroups(response.info)
