"""Translates the security contexts of a pod and its containers to CRI: users, namespaces and profiles.

This module is pure (it does no I/O).
"""

from pathlib import Path

from knarr.control.api.pods.apparmor import annotated_profile
from knarr.control.api.pods.references import containers_of
from knarr.control.kubelet.decisions.cri_inputs import Node
from knarr.control.kubelet.decisions.env import ConfigError
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core

DEFAULT_MASKED = (
    "/proc/asound", "/proc/acpi", "/proc/interrupts", "/proc/kcore", "/proc/keys", "/proc/latency_stats",
    "/proc/timer_list", "/proc/timer_stats", "/proc/sched_debug", "/proc/scsi", "/sys/firmware",
    "/sys/devices/virtual/powercap",
)  # fmt: skip
DEFAULT_READONLY = ("/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger")
USER_ID_MAX = 2**31 - 1


def sandbox_security(pod: core.Pod, node: Node) -> cri.LinuxSandboxSecurityContext:
    """Build the sandbox's CRI security context. The sandbox is privileged if any container is privileged."""
    context = pod.spec.securityContext
    security = cri.LinuxSandboxSecurityContext()
    security.namespace_options.CopyFrom(_namespaces(pod))
    security.privileged = any(spec.securityContext.privileged for spec in containers_of(pod.spec))
    security.seccomp.CopyFrom(_profile(context.seccompProfile, cri.SecurityProfile.RuntimeDefault, node.seccomp_root))
    _set_selinux_label(security, context.seLinuxOptions)
    if context.HasField("runAsUser"):
        security.run_as_user.value = context.runAsUser
        if context.HasField("runAsGroup"):
            security.run_as_group.value = context.runAsGroup
    security.supplemental_groups.extend(_groups(pod))
    return security


def container_security(
    pod: core.Pod, spec: core.Container, image_user: str | int | None, node: Node
) -> cri.LinuxContainerSecurityContext:
    """Build a container's CRI security context. Container settings override pod settings. Raises ConfigError."""
    own = spec.securityContext
    shared = pod.spec.securityContext
    security = cri.LinuxContainerSecurityContext(
        privileged=own.privileged,
        namespace_options=_namespaces(pod),
        readonly_rootfs=own.readOnlyRootFilesystem,
        no_new_privs=own.HasField("allowPrivilegeEscalation") and not own.allowPrivilegeEscalation,
        supplemental_groups=_groups(pod),
        capabilities=cri.Capability(add_capabilities=own.capabilities.add, drop_capabilities=own.capabilities.drop),
    )
    _run_as(security, own, shared, image_user)
    if shared.supplementalGroupsPolicy == "Strict":
        security.supplemental_groups_policy = cri.Strict
    profile = own.seccompProfile if own.HasField("seccompProfile") else shared.seccompProfile
    security.seccomp.CopyFrom(_profile(profile, cri.SecurityProfile.Unconfined, node.seccomp_root))
    _set_selinux_label(security, own.seLinuxOptions if own.HasField("seLinuxOptions") else shared.seLinuxOptions)
    if (apparmor := _apparmor_profile(pod, spec)).type:
        security.apparmor.CopyFrom(_profile(apparmor, cri.SecurityProfile.RuntimeDefault))
    if not own.privileged and own.procMount != "Unmasked":
        security.masked_paths.extend(DEFAULT_MASKED)
        security.readonly_paths.extend(DEFAULT_READONLY)
    return security


def _run_as(
    security: cri.LinuxContainerSecurityContext,
    own: core.SecurityContext,
    shared: core.PodSecurityContext,
    image_user: str | int | None,
) -> None:
    """Set the user and group to run as.

    The container's settings override the pod's, which override the image's user.
    """
    user = next((context.runAsUser for context in (own, shared) if context.HasField("runAsUser")), image_user)
    group = next((context.runAsGroup for context in (own, shared) if context.HasField("runAsGroup")), None)
    non_root = own.runAsNonRoot if own.HasField("runAsNonRoot") else shared.runAsNonRoot
    if non_root and user is not None and not isinstance(user, int):
        raise ConfigError(
            f"container has runAsNonRoot and image has non-numeric user ({user}), cannot verify user is non-root"
        )
    if non_root and user == 0 and (own.HasField("runAsUser") or shared.HasField("runAsUser")):
        raise ConfigError("container's runAsUser breaks non-root policy")
    if non_root and not user:
        raise ConfigError("container has runAsNonRoot and image will run as root")
    if non_root and isinstance(user, int) and not 0 < user <= USER_ID_MAX:  # a runtime might wrap it around to 0
        raise ConfigError(f"container has runAsNonRoot and image has an invalid user id ({user})")
    if isinstance(user, int):
        security.run_as_user.value = user
    elif user:
        security.run_as_username = user
    if group is not None:
        if user is None:
            security.run_as_user.value = 0
        security.run_as_group.value = group


def _namespaces(pod: core.Pod) -> cri.NamespaceOption:
    if pod.spec.hostPID:
        pid = cri.NODE
    elif pod.spec.shareProcessNamespace:
        pid = cri.POD
    else:
        pid = cri.CONTAINER
    return cri.NamespaceOption(
        network=cri.NODE if pod.spec.hostNetwork else cri.POD,
        pid=pid,
        ipc=cri.NODE if pod.spec.hostIPC else cri.POD,
    )


def _groups(pod: core.Pod) -> list[int]:
    context = pod.spec.securityContext
    return [*([context.fsGroup] if context.HasField("fsGroup") else []), *context.supplementalGroups]


def _profile(profile: core.SeccompProfile | core.AppArmorProfile, unset: int, root: str = "") -> cri.SecurityProfile:
    kinds = {
        "RuntimeDefault": cri.SecurityProfile.RuntimeDefault,
        "Unconfined": cri.SecurityProfile.Unconfined,
        "Localhost": cri.SecurityProfile.Localhost,
    }
    kind = kinds.get(profile.type, unset)
    reference = profile.localhostProfile and str(Path(root, profile.localhostProfile))
    return cri.SecurityProfile(profile_type=kind, localhost_ref=reference)  # type: ignore[arg-type]


def _apparmor_profile(pod: core.Pod, spec: core.Container) -> core.AppArmorProfile:
    """Return a container's AppArmor profile, falling back to the deprecated annotation and then the pod's profile."""
    if spec.securityContext.HasField("appArmorProfile"):
        return spec.securityContext.appArmorProfile
    return annotated_profile(pod.metadata.annotations, spec.name) or pod.spec.securityContext.appArmorProfile


def _set_selinux_label(
    security: cri.LinuxSandboxSecurityContext | cri.LinuxContainerSecurityContext, options: core.SELinuxOptions
) -> None:
    if options.user or options.role or options.type or options.level:
        label = cri.SELinuxOption(user=options.user, role=options.role, type=options.type, level=options.level)
        security.selinux_options.CopyFrom(label)
