"""The settings of a Kubernetes pod that ptrace isolation refuses, and those that it accepts with a warning.

A pod's supervisor refuses shareProcessNamespace and sysctls itself. This module is pure (it does no I/O).
"""

from collections.abc import Mapping

from knarr.cri_runtime.pod import capabilities
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.ptrace_isolation.sysctls import ignored
from knarr.network.loopback.addresses import NEEDS_NAMESPACES
from knarr.protos.cri import runtime_pb2 as cri

_SECURITY = "config.linux.security_context"
_NO_EFFECT = "{} has no effect, because this node isolates containers with ptrace instead of namespaces."
_EMULATED = capabilities.DEFAULT - {"NET_RAW"} | {"DAC_READ_SEARCH", "SYS_PTRACE"}
"""The capabilities that let a container do more. SYS_PTRACE only opens the files of other users' processes in /proc."""


def check_container(config: cri.ContainerConfig) -> None:
    """Raise InvalidConfig if a container of a Kubernetes pod has a setting that needs namespaces."""
    security = config.linux.security_context
    propagations = {mount.propagation for mount in config.mounts}
    for is_requested, field, feature in (
        (security.privileged, f"{_SECURITY}.privileged", "a privileged container"),
        (security.namespace_options.pid == cri.NODE, f"{_SECURITY}.namespace_options.pid", "hostPID"),
        (security.apparmor.localhost_ref, f"{_SECURITY}.apparmor", "an AppArmor profile"),
        (config.devices, "config.devices", "a device"),
        (cri.PROPAGATION_BIDIRECTIONAL in propagations, "config.mounts", "bidirectional mount propagation"),
    ):
        if is_requested:
            raise InvalidConfig(field, NEEDS_NAMESPACES.format(feature))


def warnings(sysctls: Mapping[str, str], security: cri.LinuxContainerSecurityContext) -> list[str]:
    """Return a warning for each sysctl and each security setting that has no effect."""
    settings = [f"The sysctl {name}" for name in ignored(sysctls)]
    added = {name.upper().removeprefix("CAP_") for name in security.capabilities.add_capabilities}
    settings += [f"The capability {name}" for name in sorted(added - _EMULATED - {"ALL"})]
    if security.privileged:  # only Docker's clients get this far
        settings.append("The access to devices and to the kernel that --privileged grants")
    if "ALL" in added:
        settings.append("Adding capabilities such as SYS_ADMIN and NET_ADMIN")
    # Kubernetes lets a runtime start an ephemeral container without the processes of its target.
    if security.namespace_options.pid == cri.TARGET:
        settings.append("Targeting the processes of another container")
    return [*map(_NO_EFFECT.format, settings)]
