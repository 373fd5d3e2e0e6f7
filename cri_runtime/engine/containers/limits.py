"""Detect which resource limits this node can enforce, and warn when a container requests an unsupported limit."""

import resource
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self

from knarr.cri_runtime.cgroups.detect import TOP
from knarr.cri_runtime.pod.isolation import isolation
from knarr.linux import procfs
from knarr.linux.constants import RLIMITS
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.cri import runtime_pb2 as cri

CGROUP_LIMITS = {
    "NanoCpus": ("--cpus", "cpu"),
    "CpuShares": ("--cpu-shares", "cpu"),
    "CpuPeriod": ("--cpu-period", "cpu"),
    "CpuQuota": ("--cpu-quota", "cpu"),
    "CpusetCpus": ("--cpuset-cpus", "cpuset"),
    "CpusetMems": ("--cpuset-mems", "cpuset"),
    "PidsLimit": ("--pids-limit", "pids"),
    "MemorySwap": ("--memory-swap", "memory"),
}
"""For each field of HostConfig, its option and the cgroup controller that enforces it. ``Memory`` is not listed,
because the runtime enforces it even without cgroups."""


def available_controllers(cgroup_version: str) -> set[str]:
    """Return the cgroup controllers that containers can use. A user's systemd may delegate only some of them."""
    if cgroup_version == "v2":
        return set((TOP / "cgroup.controllers").read_text().split())
    if cgroup_version == "none":
        return set(isolation().emulated_controllers)
    return {controller for _, controller in CGROUP_LIMITS.values()}


@dataclass(frozen=True)
class NodeLimits:
    """The cgroup controllers and process limits that are available to containers on this node."""

    controllers: set[str]
    is_rootless: bool
    hard_ulimits: Mapping[str, int]
    """The hard resource limits, keyed by ``--ulimit`` name, where -1 means unlimited. Only root can raise them."""
    oom_score_adj: int

    @classmethod
    def read(cls, cgroup_version: str) -> Self:
        # The engine inherits its limits from the runtime, just as containers do.
        hard = {name.removeprefix("RLIMIT_").lower(): resource.getrlimit(number)[1] for name, number in RLIMITS.items()}
        score = int(procfs.read("self", "oom_score_adj"))
        controllers = available_controllers(cgroup_version)
        return cls(controllers, PRIVILEGES.is_confined, hard, score)

    def warnings(self, host: Mapping[str, Any]) -> list[str]:
        """Return a warning for each limit in a full or partial HostConfig that this node cannot enforce."""
        warnings = [
            f"{option} ({field}) has no effect, because the cgroup controller {controller} is not available. "
            "Run 'ctl doctor' for a fix."
            for field, (option, controller) in CGROUP_LIMITS.items()
            if controller not in self.controllers and _is_requested(host, field)
        ]
        has_cgroups = bool(self.controllers.difference(isolation().emulated_controllers))
        if host.get("CgroupParent") and not has_cgroups:
            warnings.append("--cgroup-parent (CgroupParent) has no effect, because no cgroups are available.")
        if host.get("DeviceCgroupRules") and not (has_cgroups or self.is_rootless):
            warnings.append("--device-cgroup-rule (DeviceCgroupRules) has no effect, because no cgroups are available.")
        added = cri.Capability(add_capabilities=host.get("CapAdd"))
        security = cri.LinuxContainerSecurityContext(privileged=bool(host.get("Privileged")), capabilities=added)
        warnings += isolation().warnings(host.get("Sysctls") or {}, security)
        if not self.is_rootless:
            return warnings
        for ulimit in host.get("Ulimits") or ():
            ceiling = self.hard_ulimits[ulimit["Name"]]
            if ceiling >= 0 and not 0 <= ulimit["Hard"] <= ceiling:
                warnings.append(
                    f"The ulimit {ulimit['Name']}={ulimit['Soft']}:{ulimit['Hard']} was lowered to {ceiling}, the "
                    "highest limit that you can set without root. An administrator can raise your hard limit."
                )
        if (score := host.get("OomScoreAdj")) and score < min(self.oom_score_adj, 0):
            warnings.append("--oom-score-adj (OomScoreAdj) has no effect, because only root can lower the score.")
        if host.get("DeviceCgroupRules"):
            warnings.append("--device-cgroup-rule (DeviceCgroupRules) has no effect without root.")
        return warnings


def _is_requested(host: Mapping[str, Any], field: str) -> bool:
    """Whether a field has a limit other than its default. For swap, the default is twice the memory limit."""
    default = 2 * host.get("Memory", 0) if field == "MemorySwap" else 0
    return host.get(field) not in (None, "", 0, -1, default)
