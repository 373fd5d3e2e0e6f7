"""The Pod Security Standards: check a pod against the ``baseline`` and ``restricted`` levels.

Source: Kubernetes' page "Pod Security Standards".

This module is pure (it does no I/O).
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple

from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.pods.apparmor import APPARMOR_CONTAINER
from knarr.control.api.pods.references import containers_of
from knarr.protos.k8s import core_v1_pb2 as core

LABEL = "pod-security.kubernetes.io/"
MODES = ("enforce", "audit", "warn")
LEVELS = ("privileged", "baseline", "restricted")
VERSION = re.compile(r"latest|v1\.(0|[1-9][0-9]{0,8})")
Containers = list[Any]

DEFAULT_CAPABILITIES = frozenset(
    [
        *("AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE"),
        *("SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"),
    ]
)
SYSCTLS_SINCE_37 = ("net.ipv4.tcp_slow_start_after_idle", "net.ipv4.tcp_notsent_lowat")
SAFE_SYSCTLS = frozenset(
    [
        *("kernel.shm_rmid_forced", "net.ipv4.ip_local_port_range", "net.ipv4.ip_unprivileged_port_start"),
        *("net.ipv4.tcp_syncookies", "net.ipv4.ping_group_range", "net.ipv4.ip_local_reserved_ports"),
        *("net.ipv4.tcp_keepalive_time", "net.ipv4.tcp_fin_timeout", "net.ipv4.tcp_keepalive_intvl"),
        *("net.ipv4.tcp_keepalive_probes", "net.ipv4.tcp_rmem", "net.ipv4.tcp_wmem"),
        *SYSCTLS_SINCE_37,
    ]
)
SAFE_SELINUX = ("", "container_t", "container_init_t", "container_kvm_t", "container_engine_t")
RESTRICTED_VOLUMES = (
    *("configMap", "csi", "downwardAPI", "emptyDir", "ephemeral", "persistentVolumeClaim", "projected", "secret"),
    "image",
)


class Standard(NamedTuple):
    """A Pod Security level and its Kubernetes version, such as ``baseline:latest``."""

    level: str
    version: str = "latest"

    def __str__(self) -> str:
        return f"{self.level}:{self.version}"

    def is_since(self, minor: int) -> bool:
        """Whether the version is 1.``minor`` or later."""
        return self.version == "latest" or int(self.version.removeprefix("v1.")) >= minor


def standard_of(labels: Mapping[str, str], mode: str) -> Standard:
    """The standard that a namespace's labels set for a mode. ``warn`` defaults to the level of ``enforce``.

    An invalid stored label is treated as the strictest level, or the latest version.
    """
    level = labels.get(LABEL + mode)
    version = labels.get(f"{LABEL}{mode}-version", "latest")
    if level is None:
        return standard_of(labels, "enforce") if mode == "warn" else Standard("privileged")
    return Standard(level if level in LEVELS else "restricted", version if VERSION.fullmatch(version) else "latest")


def validate_labels(new: Mapping[str, str], old: Mapping[str, str], errors: FieldErrors) -> None:
    """Report Pod Security labels with an invalid level or version, unless the label is unchanged from ``old``."""
    for mode in MODES:
        level = LABEL + mode
        version = f"{LABEL}{mode}-version"
        if level in new and new[level] != old.get(level) and new[level] not in LEVELS:
            errors.invalid(f"metadata.labels[{level}]", new[level], f"must be one of {', '.join(LEVELS)}")
        if version in new and new[version] != old.get(version) and not VERSION.fullmatch(new[version]):
            errors.invalid(f"metadata.labels[{version}]", new[version], 'must be "latest" or "v1.x"')


def violations(spec: core.PodSpec, standard: Standard, annotations: Mapping[str, str]) -> list[str]:
    """Return a message, in Kubernetes' wording, for each way in which a pod violates a Pod Security standard."""
    if standard.level == "privileged":
        return []
    checks = [*BASELINE, *(RESTRICTED if standard.level == "restricted" else ())]
    waived = [_capabilities] if standard.level == "restricted" else []  # the restricted check supersedes it
    if not standard.is_since(34):
        waived.append(_probe_hosts)
    if not standard.is_since(37):
        checks[checks.index(_sysctls)] = partial(_sysctls, safe=SAFE_SYSCTLS.difference(SYSCTLS_SINCE_37))
    if spec.HasField("hostUsers") and not spec.hostUsers and standard.is_since(35):  # its root is not the node's
        waived += [_non_root, _root_user] if standard.level == "restricted" else [_proc_mount]
    containers = containers_of(spec)
    violated = [text for check in checks if check not in waived for text in check(spec, containers)]
    return [*_apparmor_annotations(annotations), *violated]


def _format_names(containers: Iterable[Any]) -> str:
    """Format container names for a message, as ``container "a"`` or ``containers "a", "b"``."""
    names = [f'"{container.name}"' for container in containers]
    return f"container{'s' if len(names) > 1 else ''} {', '.join(names)}"


# -- baseline ----------------------------------------------------------------------------------------------------


def _host_namespaces(spec: core.PodSpec, containers: Containers) -> Iterator[str]:
    if used := [f"{name}=true" for name in ("hostNetwork", "hostPID", "hostIPC") if getattr(spec, name)]:
        yield f"host namespaces ({', '.join(used)})"


def _privileged(spec: core.PodSpec, containers: Containers) -> Iterator[str]:
    if bad := [container for container in containers if container.securityContext.privileged]:
        yield f"privileged ({_format_names(bad)} must not set securityContext.privileged=true)"


def _capabilities(spec: core.PodSpec, containers: Containers) -> Iterator[str]:
    bad = [
        container for container in containers if set(container.securityContext.capabilities.add) - DEFAULT_CAPABILITIES
    ]
    if bad:
        added = {
            name for container in bad for name in container.securityContext.capabilities.add
        } - DEFAULT_CAPABILITIES
        quoted = ", ".join(f'"{name}"' for name in sorted(added))
        names = _format_names(bad)
        yield f"non-default capabilities ({names} must not include {quoted} in securityContext.capabilities.add)"


def _host_paths(spec: core.PodSpec, containers: Containers) -> Iterator[str]:
    if bad := [f'"{volume.name}"' for volume in spec.volumes if volume.volumeSource.HasField("hostPath")]:
        yield f"hostPath volumes (volume{'s' if len(bad) > 1 else ''} {', '.join(bad)})"


def _host_ports(spec: core.PodSpec, containers: Containers) -> Iterator[str]:
    bad = [container for container in containers if any(port.hostPort for port in container.ports)]
    if bad:
        ports = sorted({port.hostPort for container in bad for port in container.ports if port.hostPort})
        word = f"hostPort{'s' if len(ports) > 1 else ''} {', '.join(map(str, ports))}"
        yield f"hostPort ({_format_names(bad)} {'use' if len(bad) > 1 else 'uses'} {word})"


def _probe_hosts(spec: core.PodSpec, containers: Containers) -> Iterator[str]:
    """Forbid ``host`` in probes and lifecycle hooks, because the kubelet would connect from the node's network."""

    def hosts(container: core.Container | core.EphemeralContainerCommon) -> set[str]:
        handlers: list[core.ProbeHandler | core.LifecycleHandler] = [
            probe.handler for probe in (container.livenessProbe, container.readinessProbe, container.startupProbe)
        ]
        handlers += [container.lifecycle.postStart, container.lifecycle.preStop]
        return {
            f'"{action.host}"' for handler in handlers for action in (handler.httpGet, handler.tcpSocket) if action.host
        }

    if bad := [container for container in containers if hosts(container)]:
        used = sorted({host for container in bad for host in hosts(container)})
        word = f"probe or lifecycle host{'s' if len(used) > 1 else ''} {', '.join(used)}"
        yield f"probe or lifecycle host ({_format_names(bad)} {'use' if len(bad) > 1 else 'uses'} {word})"


def _host_process(spec: core.PodSpec, containers: Containers) -> Iterator[str]:
    bad = [container for container in containers if container.securityContext.windowsOptions.hostProcess]
    subjects = [
        *(["pod"] if spec.securityContext.windowsOptions.hostProcess else []),
        *([_format_names(bad)] if bad else []),
    ]
    if subjects:
        yield f"hostProcess ({' and '.join(subjects)} must not set securityContext.windowsOptions.hostProcess=true)"


def _apparmor_annotations(annotations: Mapping[str, str]) -> Iterator[str]:
    profiles = sorted((key, value) for key, value in annotations.items() if key.startswith(APPARMOR_CONTAINER))
    safe = ("", "runtime/default")
    if bad := [
        f'{key}="{value}"' for key, value in profiles if value not in safe and not value.startswith("localhost/")
    ]:
        yield f"forbidden AppArmor profile (annotation must not set {', '.join(bad)})"


def _profiles(field: str, title: str) -> Callable[[core.PodSpec, Containers], Iterator[str]]:
    """Return a check that forbids setting the seccomp or AppArmor profile in ``field`` to Unconfined."""

    def check(spec: core.PodSpec, containers: Containers) -> Iterator[str]:
        subjects = ["pod"] if getattr(spec.securityContext, field).type == "Unconfined" else []
        bad = [container for container in containers if getattr(container.securityContext, field).type == "Unconfined"]
        subjects += [_format_names(bad)] if bad else []
        if subjects:
            yield f'{title} ({" and ".join(subjects)} must not set securityContext.{field}.type to "Unconfined")'

    return check


def _proc_mount(spec: core.PodSpec, containers: Containers) -> Iterator[str]:
    if bad := [container for container in containers if container.securityContext.procMount not in ("", "Default")]:
        yield f'procMount ({_format_names(bad)} must not set securityContext.procMount to "Unmasked")'


def _selinux(spec: core.PodSpec, containers: Containers) -> Iterator[str]:
    options = [
        spec.securityContext.seLinuxOptions,
        *(container.securityContext.seLinuxOptions for container in containers),
    ]
    types = [f'type "{option.type}"' for option in options if option.type not in SAFE_SELINUX]
    types += [f"{name} may not be set" for name in ("user", "role") if any(getattr(option, name) for option in options)]
    if types:
        yield f"seLinuxOptions ({'; '.join(dict.fromkeys(types))})"


def _sysctls(spec: core.PodSpec, containers: Containers, safe: frozenset[str] = SAFE_SYSCTLS) -> Iterator[str]:
    if bad := [sysctl.name for sysctl in spec.securityContext.sysctls if sysctl.name not in safe]:
        yield f"forbidden sysctls ({', '.join(bad)})"


# -- restricted --------------------------------------------------------------------------------------------------


def _escalation(spec: core.PodSpec, containers: Containers) -> Iterator[str]:
    def can_escalate(container: core.Container | core.EphemeralContainerCommon) -> bool:
        context = container.securityContext
        return not context.HasField("allowPrivilegeEscalation") or bool(context.allowPrivilegeEscalation)

    if bad := [container for container in containers if can_escalate(container)]:
        yield (
            f"allowPrivilegeEscalation != false ({_format_names(bad)} "
            "must set securityContext.allowPrivilegeEscalation=false)"
        )


def _restricted_capabilities(spec: core.PodSpec, containers: Containers) -> Iterator[str]:
    missing_drop = [container for container in containers if "ALL" not in container.securityContext.capabilities.drop]
    adds = [
        container for container in containers if set(container.securityContext.capabilities.add) - {"NET_BIND_SERVICE"}
    ]
    problems = (
        [f'{_format_names(missing_drop)} must set securityContext.capabilities.drop=["ALL"]'] if missing_drop else []
    )
    if adds:
        added = {name for container in adds for name in container.securityContext.capabilities.add} - {
            "NET_BIND_SERVICE"
        }
        quoted = ", ".join(f'"{name}"' for name in sorted(added))
        problems.append(f"{_format_names(adds)} must not include {quoted} in securityContext.capabilities.add")
    if problems:
        yield f"unrestricted capabilities ({'; '.join(problems)})"


def _volume_types(spec: core.PodSpec, containers: Containers) -> Iterator[str]:
    for volume in spec.volumes:
        used = [field.name for field, _ in volume.volumeSource.ListFields()]
        if bad := [name for name in used if name not in RESTRICTED_VOLUMES]:
            yield f'restricted volume types (volume "{volume.name}" uses restricted volume type "{bad[0]}")'


def _non_root(spec: core.PodSpec, containers: Containers) -> Iterator[str]:
    def allows_root(context: core.SecurityContext | core.PodSecurityContext) -> bool:
        return context.HasField("runAsNonRoot") and not context.runAsNonRoot

    bad = [container for container in containers if allows_root(container.securityContext)]
    unset = [container for container in containers if not container.securityContext.HasField("runAsNonRoot")]
    subjects = [*(["pod"] if allows_root(spec.securityContext) else []), *([_format_names(bad)] if bad else [])]
    if subjects:
        yield f"runAsNonRoot != true ({' and '.join(subjects)} must not set securityContext.runAsNonRoot=false)"
    elif unset and not spec.securityContext.runAsNonRoot:
        yield f"runAsNonRoot != true (pod or {_format_names(unset)} must set securityContext.runAsNonRoot=true)"


def _root_user(spec: core.PodSpec, containers: Containers) -> Iterator[str]:
    def is_root(context: core.SecurityContext | core.PodSecurityContext) -> bool:
        return bool(context.HasField("runAsUser") and context.runAsUser == 0)

    bad = [container for container in containers if is_root(container.securityContext)]
    subjects = [*(["pod"] if is_root(spec.securityContext) else []), *([_format_names(bad)] if bad else [])]
    if subjects:
        yield f"runAsUser=0 ({' and '.join(subjects)} must not set runAsUser=0)"


def _seccomp(spec: core.PodSpec, containers: Containers) -> Iterator[str]:
    allowed = ("RuntimeDefault", "Localhost")
    pod_default = spec.securityContext.seccompProfile.type in allowed
    bad = [
        container
        for container in containers
        if not (
            container.securityContext.seccompProfile.type in allowed
            if container.securityContext.HasField("seccompProfile")
            else pod_default
        )
    ]
    if bad:
        subjects = f"pod or {_format_names(bad)}" if not pod_default else _format_names(bad)
        requirement = 'must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost"'
        yield f"seccompProfile ({subjects} {requirement})"


Check = Callable[[core.PodSpec, Containers], Iterator[str]]
BASELINE: tuple[Check, ...] = (
    _host_namespaces,
    _privileged,
    _capabilities,
    _host_paths,
    _host_ports,
    _probe_hosts,
    _profiles("appArmorProfile", "forbidden AppArmor profile"),
    _selinux,
    _proc_mount,
    _sysctls,
    _profiles("seccompProfile", "seccompProfile"),
    _host_process,
)
RESTRICTED: tuple[Check, ...] = (_volume_types, _escalation, _restricted_capabilities, _non_root, _root_user, _seccomp)
