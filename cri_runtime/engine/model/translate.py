"""Translates a container's settings to CRI's messages. This module is pure (it does no I/O)."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from knarr.containers import stop_plan
from knarr.cri_runtime.engine.errors import BadRequest
from knarr.cri_runtime.engine.model import keep_id
from knarr.cri_runtime.engine.model.docker_types import (
    DeviceRequest,
    HostConfig,
)
from knarr.cri_runtime.engine.model.record import LOG_NAME, Container, Mount, Port
from knarr.cri_runtime.engine.model.settings import TRUE, clean_path, log_limits, parse_signal, security_options
from knarr.cri_runtime.pod import extensions, signals
from knarr.protos.cri import runtime_pb2 as cri

STOP_TIMEOUT_S = 10
ID_LABEL = "dev.knarr/container"
NAME_LABEL = "dev.knarr/container-name"
NAMESPACE = "ctl-container"
CPU_PERIOD_US = 100_000
PROTOCOLS = ("tcp", "udp", "sctp")
"""The protocol names, indexed by the values of CRI's Protocol enum."""
SECCOMP_FILE = "seccomp.json"
TUN_RULE = "c 10:200 rwm"
"""The device cgroup rule for /dev/net/tun. runc allows it in every container, and VPN images rely on that."""
PROPAGATION = {"slave": cri.PROPAGATION_HOST_TO_CONTAINER, "shared": cri.PROPAGATION_BIDIRECTIONAL}
GPU_KINDS = {"": "nvidia.com/gpu", "nvidia": "nvidia.com/gpu", "amd": "amd.com/gpu"}
"""Maps each ``--gpus`` driver name to a CDI device kind."""


@dataclass(frozen=True)
class SandboxConnections:
    """The network settings and shared namespaces for a container's pod sandbox."""

    network: str = ""
    """The network to use: "host", "none", the ID of a sandbox to join, or an empty string for the pod network."""
    ports: Sequence[Port] = ()
    """The ports that the runtime publishes."""
    files: Mapping[str, str] = field(default_factory=dict)
    """Host files to mount in the container, keyed by container path, such as /etc/hosts."""
    env: Sequence[str] = ()
    """Additional environment variables. The container's own variables take precedence."""
    ipc: str = ""
    """The IPC namespace to join, as "host" or a sandbox ID. If empty, the container's IpcMode applies."""
    pid_target: str = ""
    """The ID of the CRI container whose PID namespace to join, if any."""


def sandbox_config(container: Container, attempt: int, wiring: SandboxConnections) -> cri.PodSandboxConfig:
    """Build the CRI pod sandbox config for one start of a Docker container."""
    config = cri.PodSandboxConfig(
        # Using the container's ID as the UID makes the runtime reject a duplicate sandbox for the same attempt.
        metadata=cri.PodSandboxMetadata(name=container.name, namespace=NAMESPACE, uid=container.id, attempt=attempt),
        hostname=container.config["Hostname"] if wiring.network in ("", "none", "host") else "",
        log_directory=str(container.directory),
        labels=_labels(container),
        annotations={extensions.CONTAINER: container.encode()},
        port_mappings=map(port_mapping, wiring.ports),
    )
    if wiring.network not in ("", "host"):
        config.annotations[extensions.NETWORK] = wiring.network
    if container.host["UTSMode"] == "host":
        config.annotations[extensions.UTS] = "host"
    elif wiring.network == "host":
        config.annotations[extensions.UTS] = "private"
    if container.config["Domainname"] and container.host["UTSMode"] != "host":
        config.linux.sysctls["kernel.domainname"] = container.config["Domainname"]
    if wiring.ipc not in ("", "host"):
        config.annotations[extensions.IPC] = wiring.ipc
    if container.host["IpcMode"] == "shareable":
        config.annotations[extensions.SHM_SIZE] = str(container.host["ShmSize"])
    config.linux.cgroup_parent = container.host["CgroupParent"]
    config.linux.sysctls.update(container.host["Sysctls"] or {})
    config.linux.security_context.privileged = container.host["Privileged"]
    config.linux.security_context.namespace_options.CopyFrom(_namespaces(container.host, wiring))
    return config


def port_mapping(port: Port) -> cri.PortMapping:
    protocol: Any = PROTOCOLS.index(port.protocol)
    numbers = {"container_port": port.container_port, "host_port": port.host_port}
    return cri.PortMapping(protocol=protocol, host_ip=port.host_ip, **numbers)


def container_config(
    container: Container, attempt: int, wiring: SandboxConnections, mounts: Sequence[Mount], groups: Sequence[int]
) -> cri.ContainerConfig:
    """Build the CRI container config for one start of a Docker container. Raises BadRequest.

    The sources of ``mounts`` must already be resolved to host paths.
    """
    settings = container.config
    host = container.host
    pairs = (entry.partition("=") for entry in (*wiring.env, *(settings["Env"] or ())))
    env = {name: value if equals else None for name, equals, value in pairs}
    stop_signal: Any = signals.to_cri(parse_signal(settings["StopSignal"])) if settings["StopSignal"] else 0
    config = cri.ContainerConfig(
        metadata=cri.ContainerMetadata(name=container.name, attempt=attempt),
        image=cri.ImageSpec(image=container.image_id, user_specified_image=settings["Image"]),
        command=container.command,
        working_dir=settings["WorkingDir"],
        envs=[cri.KeyValue(key=name, value=value.encode()) for name, value in env.items() if value is not None],
        CDI_devices=[
            cri.CDIDevice(name=name) for request in host["DeviceRequests"] or () for name in cdi_names(request)
        ],
        labels=_labels(container),
        annotations=_annotations(host, mounts, [name for name, value in env.items() if value is None]),
        log_path="" if host["LogConfig"]["Type"] == "none" else LOG_NAME,
        stdin=settings["OpenStdin"],
        stdin_once=settings["StdinOnce"],
        tty=settings["Tty"],
        stop_signal=stop_signal,
    )
    config.annotations.update(keep_id.annotations(container))
    timeout_s = stop_timeout_s(container)
    config.annotations[stop_plan.ANNOTATION] = json.dumps(
        {"grace_s": stop_plan.TIMEOUT_S if timeout_s < 0 else timeout_s}
    )
    for target in wiring.files.keys() - {mount.target for mount in mounts}:
        config.mounts.add(container_path=target, host_path=wiring.files[target], readonly=host["ReadonlyRootfs"])
    for mount in sorted(mounts, key=lambda mount: mount.target.count("/")):
        propagation = PROPAGATION.get(mount.propagation.removeprefix("r"), cri.PROPAGATION_PRIVATE)
        config.mounts.add(
            container_path=mount.target, host_path=mount.source, readonly=mount.readonly, propagation=propagation
        )
    for device in host["Devices"] or ():
        paths = {"host_path": device["PathOnHost"], "container_path": device["PathInContainer"]}
        config.devices.add(**paths, permissions=device["CgroupPermissions"] or "rwm")
    config.linux.resources.CopyFrom(resources(host))
    config.linux.resources.oom_score_adj = host["OomScoreAdj"]
    config.linux.security_context.CopyFrom(_security(container, wiring, groups))
    if wiring.pid_target:
        options = config.linux.security_context.namespace_options
        options.pid = cri.TARGET
        options.target_id = wiring.pid_target
    return config


def _labels(container: Container) -> dict[str, str]:
    labels = {name: value for name, value in container.labels.items() if name != extensions.KUBELET_LABEL}
    return {**labels, ID_LABEL: container.id, NAME_LABEL: container.name}


def _namespaces(host: HostConfig, wiring: SandboxConnections) -> cri.NamespaceOption:
    return cri.NamespaceOption(
        network=cri.NODE if wiring.network == "host" else cri.POD,
        pid=cri.NODE if host["PidMode"] == "host" else cri.CONTAINER,
        ipc=cri.NODE if "host" in (host["IpcMode"], wiring.ipc) else cri.POD,
    )


def stop_timeout_s(container: Container) -> int:
    """Return the seconds to wait between the stop signal and SIGKILL. A negative value means no limit."""
    return STOP_TIMEOUT_S if container.config["StopTimeout"] is None else container.config["StopTimeout"]


def _annotations(host: HostConfig, mounts: Sequence[Mount], unset: Sequence[str]) -> dict[str, str]:
    size, files = log_limits(host)
    writable_cgroups = security_options(host).get("writable-cgroups", "").lower()
    annotations = {
        **(host["Annotations"] or {}),
        extensions.ULIMITS: ",".join(
            f"{limit['Name']}={limit['Soft']}:{limit['Hard']}" for limit in host["Ulimits"] or ()
        ),
        extensions.INIT: "true" if host["Init"] else "",
        extensions.DEFERRED_ROOTFS: "true",  # the previous layer, a tmpfs and copied files arrive before the start
        extensions.EXACT_LOG: "true",
        extensions.MTAB: "true",
        extensions.UNSET_ENV: "=".join(unset),
        extensions.CGROUPNS: host["CgroupnsMode"],
        extensions.WRITABLE_CGROUPS: writable_cgroups and str(writable_cgroups in TRUE).lower(),
        extensions.DEVICE_RULES: ",".join([TUN_RULE, *(host["DeviceCgroupRules"] or ())]),
        extensions.GPU_REQUEST: _gpu_request(host["DeviceRequests"] or ()),
        extensions.SUBMOUNTS: json.dumps(_submounts(host, mounts)),
        extensions.LOG_LIMITS: f"{size}:{files}" if size else "",
    }
    return {key: value for key, value in annotations.items() if value}


def _submounts(host: HostConfig, mounts: Sequence[Mount]) -> dict[str, str]:
    """Return how to treat the submounts of each mount target, as "readonly" or "disabled".

    Read-only mounts are recursively read-only unless their BindOptions say otherwise.
    """
    modes = {mount.target: "readonly" for mount in mounts if mount.readonly}
    for mount in host["Mounts"] or ():
        options = mount["BindOptions"]
        target = clean_path(mount["Target"])
        if options and options["NonRecursive"]:
            modes[target] = "disabled"
        elif options and options["ReadOnlyNonRecursive"]:
            modes.pop(target, None)
    return modes


def _gpu_request(requests: Sequence[DeviceRequest]) -> str:
    """Return the value of the annotation ``GPU_REQUEST``."""
    words = {
        "any-vendor": not all(map(_driver_of, requests)),
        "count": any(request["Count"] > 0 for request in requests),
    }
    return ",".join(word for word, applies in words.items() if applies)


def _driver_of(request: DeviceRequest) -> str:
    """Return the driver that a request selects by its name or by a capability, or "" if any driver will do."""
    capabilities = (name for names in request["Capabilities"] or () for name in names or ())
    return request["Driver"] or next((name for name in capabilities if name in GPU_KINDS), "")


def cdi_names(request: DeviceRequest) -> list[str]:
    """The CDI devices of a DeviceRequest. Raises BadRequest."""
    driver = _driver_of(request)
    ids = request["DeviceIDs"] or []
    count = request["Count"]
    if driver == "cdi":
        return ids
    if driver not in GPU_KINDS or count > 1024:
        raise BadRequest(f'could not select device driver "{driver}" with capabilities: {request["Capabilities"]}')
    if ids and count:
        raise BadRequest("cannot set both Count and DeviceIDs on device request")
    return [f"{GPU_KINDS[driver]}={name}" for name in ids or (["all"] if count < 0 else range(count))]


def resources(host: HostConfig) -> cri.LinuxContainerResources:
    """Convert the resource limits in a Docker HostConfig to CRI format."""
    pids = host["PidsLimit"]
    return cri.LinuxContainerResources(
        memory_limit_in_bytes=host["Memory"],
        memory_swap_limit_in_bytes=host["MemorySwap"],
        cpu_period=CPU_PERIOD_US if host["NanoCpus"] else host["CpuPeriod"],
        cpu_quota=host["NanoCpus"] * CPU_PERIOD_US // 10**9 or host["CpuQuota"] or (-1 if host["CpuPeriod"] else 0),
        cpu_shares=host["CpuShares"],
        cpuset_cpus=host["CpusetCpus"],
        cpuset_mems=host["CpusetMems"],
        unified={"pids.max": str(pids)} if pids and pids > 0 else {},
    )


def is_id(text: str) -> bool:
    """Whether a user or group is a number that CRI can express."""
    return text.isascii() and text.isdecimal() and len(text) < 19


def _security(
    container: Container, wiring: SandboxConnections, groups: Sequence[int]
) -> cri.LinuxContainerSecurityContext:
    host = container.host
    options = security_options(container.host)
    user, _, group = container.config["User"].partition(":")
    user = user or ("0" if group else "")
    is_unconfined = options.get("systempaths") == "unconfined"
    security = cri.LinuxContainerSecurityContext(
        capabilities=_capabilities(host),
        privileged=host["Privileged"],
        readonly_rootfs=host["ReadonlyRootfs"],
        no_new_privs=options.get("no-new-privileges", "").lower() in TRUE,
        supplemental_groups=groups,
        supplemental_groups_policy=cri.Strict if group else cri.Merge,  # an explicit group is the only group
        namespace_options=_namespaces(host, wiring),
        masked_paths=_paths([] if is_unconfined else host["MaskedPaths"]),
        readonly_paths=_paths([] if is_unconfined else host["ReadonlyPaths"]),
    )
    seccomp = options.get("seccomp", "builtin")
    _set_profile(security.seccomp, seccomp, seccomp if seccomp[0] == "/" else str(container.directory / SECCOMP_FILE))
    if apparmor := options.get("apparmor"):
        _set_profile(security.apparmor, apparmor, apparmor)
    if group and not is_id(group):
        security.run_as_username = f"{user}:{group}"
        return security
    if is_id(user):
        security.run_as_user.value = int(user)
    elif user:
        security.run_as_username = user
    if group:
        security.run_as_group.value = int(group)
    return security


def _capabilities(host: HostConfig) -> cri.Capability:
    """Convert ``--cap-add`` and ``--cap-drop`` to CRI. As in Docker, a capability in both lists is added."""
    added = {name.upper().removeprefix("CAP_") for name in host["CapAdd"] or ()}
    dropped = [name for name in host["CapDrop"] or () if name.upper().removeprefix("CAP_") not in added]
    return cri.Capability(add_capabilities=host["CapAdd"], drop_capabilities=dropped)


def _paths(paths: list[str] | None) -> list[str] | None:
    """Convert masked or read-only paths for CRI, replacing an empty list with a nonexistent path.

    An empty list means "no paths" in Docker, but "the default paths" in CRI.
    """
    return ["/proc/none"] if paths == [] else paths


def _set_profile(profile: cri.SecurityProfile, name: str, reference: str) -> None:
    kinds = {"builtin": profile.RuntimeDefault, "docker-default": profile.RuntimeDefault}
    profile.profile_type = {**kinds, "unconfined": profile.Unconfined}.get(name, profile.Localhost)
    if profile.profile_type == profile.Localhost:
        profile.localhost_ref = reference
