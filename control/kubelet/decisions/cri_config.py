"""Translates a pod's spec to CRI: sandbox and container configs, labels, paths. Pure."""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from knarr.containers import stop_plan
from knarr.containers.node_files import NodeMount
from knarr.control.api.pods.annotations import FILL_VOLUMES, KEEP_ADDRESS, UNSET_ENV
from knarr.control.api.pods.apparmor import annotated_profile
from knarr.control.api.pods.references import containers_of
from knarr.control.kubelet.decisions import hugepages, qos
from knarr.control.kubelet.decisions.env import ConfigError, expand, referenced_names
from knarr.control.kubelet.decisions.hostpaths import STANDARD_ROOT, with_node_mounts
from knarr.control.kubelet.decisions.plan import grace_of, spec_hash, stop_order
from knarr.control.kubelet.decisions.state import (
    BACKOFF,
    CONTAINER_NAME,
    CYCLE,
    GRACE,
    HASH,
    LIMITS,
    MEMORY_REQUEST,
    MESSAGE_PATH,
    OWNER,
    POD_NAME,
    POD_NAMESPACE,
    POD_UID,
    RESTART_COUNT,
)
from knarr.linux import resolver
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core

DEFAULT_MASKED = (
    "/proc/asound", "/proc/acpi", "/proc/interrupts", "/proc/kcore", "/proc/keys", "/proc/latency_stats",
    "/proc/timer_list", "/proc/timer_stats", "/proc/sched_debug", "/proc/scsi", "/sys/firmware",
    "/sys/devices/virtual/powercap",
)  # fmt: skip
DEFAULT_READONLY = ("/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger")
PROTOCOLS = {"TCP": cri.TCP, "UDP": cri.UDP, "SCTP": cri.SCTP}
PROPAGATION = {
    "HostToContainer": cri.PROPAGATION_HOST_TO_CONTAINER,
    "Bidirectional": cri.PROPAGATION_BIDIRECTIONAL,
}
HOSTNAME_MAX, FQDN_MAX = 63, 64
SERVERS_MAX = 3
USER_ID_MAX = 2**31 - 1
RUNTIME_ANNOTATION_PREFIX = "dev.knarr/"
"""Prefix of the annotations that ``ctl container`` sets for runtime features without a CRI field."""


@dataclass(frozen=True)
class DNS:
    """The node's resolver settings (``servers``, ``searches``, ``options``), and the addresses of the cluster DNS
    (``cluster``). A pod's dnsPolicy decides which of them it gets."""

    servers: tuple[str, ...] = ()
    searches: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    cluster: tuple[str, ...] = ()
    domain: str = "cluster.local"
    missing: str = ""
    """Why pods cannot resolve names with ``servers``; empty if they can."""
    shared: "DNS | None" = None
    """The resolver for pods with hostNetwork, if it differs."""


@dataclass(frozen=True)
class Node:
    """The properties of this node that container configs depend on."""

    name: str
    ip: str = ""
    log_root: str = ""
    memory_bytes: int = 0
    systemd_cgroups: bool = False
    unified_cgroups: bool = False
    """True if the node has only cgroup v2."""
    keeps_id: bool = False
    """True if the runtime has the flag ``--keep-id``."""
    cgroup_root: str = "/"
    owner: str = ""
    """This value marks this kubelet's pods on a shared runtime."""
    hugepages: tuple[str, ...] = ()
    """The sizes of huge pages that the node has, if cgroups can limit them."""
    dns: DNS = field(default_factory=DNS)
    seccomp_root: str = f"{STANDARD_ROOT}/seccomp"
    """The directory of the seccomp profiles that pods name in ``localhostProfile``."""


@dataclass(frozen=True)
class Inputs:
    """The inputs that were prepared for one container before it is created.

    ``volumes`` maps volume names to host paths. ``subpaths`` maps the index of each volumeMount with a sub-path to the
    host path where the sub-path is bind-mounted. ``mounts`` are additional mounts (hosts file, termination log).
    """

    environment: Mapping[str, str | bytes]
    volumes: Mapping[str, str]
    image_ref: str
    image_user: "str | int | None" = None
    mounts: Sequence[cri.Mount] = ()
    message_path: str = ""
    subpaths: Mapping[int, str] = field(default_factory=dict)
    node_mounts: Mapping[str, Sequence[NodeMount]] = field(default_factory=dict)
    """See ``Volumes.node_mounts``."""
    images: Mapping[str, cri.ImageSpec] = field(default_factory=dict)
    """The images that are volumes, by volume name."""
    target_id: str = ""
    """The id of the container whose PID namespace an ephemeral container joins."""
    devices: Sequence[str] = ()
    """The devices of the container's claims, by the names that the runtime knows (CDI)."""
    plugged: cri.ContainerConfig = field(default_factory=cri.ContainerConfig)
    """The settings that device plugins add to the container."""
    userns: cri.UserNamespace | None = None
    """The pod's user namespace."""
    can_protect_submounts: bool = False
    """Whether the runtime has recursive read-only mounts. One without them would silently ignore the request."""
    cycle: int = 0
    """See ``Container.cycle``."""
    pre_stop: "stop_plan.PreStop | None" = None
    """The preStop hook, for the container's stop plan."""


def parse_resolv_conf(text: str) -> DNS:
    """The resolver that resolv.conf(5) text describes."""
    return DNS(tuple(resolver.servers(text)), tuple(resolver.searches(text)), tuple(resolver.options(text)))


def dns_config(pod: core.Pod, dns: DNS) -> cri.DNSConfig:
    """The pod's resolver by spec.dnsPolicy and spec.dnsConfig."""
    config = _requested_dns(pod, dns)
    del config.servers[SERVERS_MAX:]
    return config


def omitted_servers(pod: core.Pod, dns: DNS) -> str:
    """A warning if the pod would have more name servers than a resolver uses; otherwise ""."""
    servers = _requested_dns(pod, dns).servers
    if len(servers) <= SERVERS_MAX:
        return ""
    applied = " ".join(servers[:SERVERS_MAX])
    problem = "Nameserver limits were exceeded, some nameservers have been omitted"
    return f"{problem}, the applied nameserver line is: {applied}"


def _requested_dns(pod: core.Pod, dns: DNS) -> cri.DNSConfig:
    policy = pod.spec.dnsPolicy or "ClusterFirst"
    own = dns.shared if pod.spec.hostNetwork and dns.shared else dns
    config = cri.DNSConfig()
    clustered = policy == "ClusterFirstWithHostNet" or (policy == "ClusterFirst" and not pod.spec.hostNetwork)
    if clustered and dns.cluster:
        config.servers.extend(dns.cluster)
        config.searches.extend(f"{part}{dns.domain}" for part in (f"{pod.metadata.namespace}.svc.", "svc.", ""))
        config.searches.extend(s for s in own.searches if s not in config.searches)
        config.options.append("ndots:5")
    elif policy != "None":
        config.servers.extend(own.servers)
        config.searches.extend(own.searches)
        config.options.extend(own.options)
    extra = pod.spec.dnsConfig
    config.servers.extend(s for s in extra.nameservers if s not in config.servers)
    config.searches.extend(s for s in extra.searches if s not in config.searches)
    named = {option.partition(":")[0]: option for option in config.options}  # dnsConfig wins
    named |= {o.name: f"{o.name}:{o.value}" if o.value else o.name for o in extra.options}
    config.options[:] = named.values()
    return config


def hostname_of(pod: core.Pod) -> str:
    """The pod's hostname: spec.hostnameOverride, else spec.hostname, else its name, cut to 63 characters."""
    return (pod.spec.hostnameOverride or pod.spec.hostname or pod.metadata.name)[:HOSTNAME_MAX].rstrip("-.")


def fqdn_of(pod: core.Pod, domain: str) -> str:
    """The pod's own fully qualified name; "" without ``spec.subdomain``, or with ``spec.hostnameOverride``."""
    name, namespace = pod.spec.subdomain, pod.metadata.namespace
    return f"{hostname_of(pod)}.{name}.{namespace}.svc.{domain}" if name and not pod.spec.hostnameOverride else ""


def kernel_hostname_of(pod: core.Pod, domain: str) -> str:
    """The hostname that the pod's processes see. Raises ConfigError if it is too long for the kernel."""
    name = (fqdn_of(pod, domain) if pod.spec.setHostnameAsFQDN else "") or hostname_of(pod)
    if len(name) > FQDN_MAX:
        raise ConfigError(f"setHostnameAsFQDN: {name} has {len(name)} characters, but the kernel allows {FQDN_MAX}")
    return name


def log_directory(pod: core.Pod, node: Node) -> str:
    """Where the pod's logs are: ``<root>/<namespace>_<name>_<uid>``."""
    return f"{node.log_root}/{pod.metadata.namespace}_{pod.metadata.name}_{pod.metadata.uid}"


def sandbox_config(
    pod: core.Pod, attempt: int, node: Node, userns: cri.UserNamespace | None = None
) -> cri.PodSandboxConfig:
    """The CRI config of the pod's sandbox number ``attempt``. Raises ConfigError."""
    config = cri.PodSandboxConfig(
        metadata=cri.PodSandboxMetadata(
            name=pod.metadata.name, uid=pod.metadata.uid, namespace=pod.metadata.namespace, attempt=attempt
        ),
        hostname="" if pod.spec.hostNetwork else kernel_hostname_of(pod, node.dns.domain),
        log_directory=log_directory(pod, node),
        dns_config=dns_config(pod, node.dns),
        labels={**pod.metadata.labels, **_pod_labels(pod)},
        annotations={**_annotations_for_runtime(pod), GRACE: str(grace_of(pod))},
    )
    if node.owner:
        config.annotations[OWNER] = node.owner
    if lineage := pod.metadata.annotations.get(KEEP_ADDRESS):
        config.annotations[f"{RUNTIME_ANNOTATION_PREFIX}lineage"] = f"{pod.metadata.namespace}/{lineage}"
    config.port_mappings.extend(_port_mappings(pod))
    config.linux.CopyFrom(_linux_sandbox(pod, node))
    if userns is not None:
        config.linux.security_context.namespace_options.userns_options.CopyFrom(userns)
    return config


def _annotations_for_runtime(pod: core.Pod) -> dict[str, str]:
    """The pod's annotations without those that control knarr's runtime, which a pod's author must not set."""
    return {
        name: value
        for name, value in pod.metadata.annotations.items()
        if not name.startswith(RUNTIME_ANNOTATION_PREFIX)
    }


def _pod_labels(pod: core.Pod) -> dict[str, str]:
    return {POD_NAME: pod.metadata.name, POD_NAMESPACE: pod.metadata.namespace, POD_UID: pod.metadata.uid}


def _port_mappings(pod: core.Pod) -> Iterable[cri.PortMapping]:
    for spec in pod.spec.containers:
        for port in spec.ports:
            yield cri.PortMapping(
                protocol=PROTOCOLS.get(port.protocol, cri.TCP),
                container_port=port.containerPort,
                host_port=port.hostPort,
                host_ip=port.hostIP,
            )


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


def _linux_sandbox(pod: core.Pod, node: Node) -> cri.LinuxPodSandboxConfig:
    context = pod.spec.securityContext
    linux = cri.LinuxPodSandboxConfig(
        cgroup_parent=qos.cgroup_parent(pod, node.systemd_cgroups, node.cgroup_root),
        sysctls={entry.name: entry.value for entry in context.sysctls},
        resources=qos.pod_resources(pod),
    )
    security = linux.security_context
    security.namespace_options.CopyFrom(_namespaces(pod))
    security.privileged = any(spec.securityContext.privileged for spec in containers_of(pod.spec))
    security.seccomp.CopyFrom(_profile(context.seccompProfile, cri.SecurityProfile.RuntimeDefault, node.seccomp_root))
    _set_selinux_label(security, context.seLinuxOptions)
    if context.HasField("runAsUser"):
        security.run_as_user.value = context.runAsUser
        if context.HasField("runAsGroup"):
            security.run_as_group.value = context.runAsGroup
    security.supplemental_groups.extend(_groups(pod))
    return linux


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
    """The container's profile: from its own field, else from the deprecated annotation, else the pod's."""
    if spec.securityContext.HasField("appArmorProfile"):
        return spec.securityContext.appArmorProfile
    return annotated_profile(pod.metadata.annotations, spec.name) or pod.spec.securityContext.appArmorProfile


def _set_selinux_label(
    security: cri.LinuxSandboxSecurityContext | cri.LinuxContainerSecurityContext, options: core.SELinuxOptions
) -> None:
    if options.user or options.role or options.type or options.level:
        label = cri.SELinuxOption(user=options.user, role=options.role, type=options.type, level=options.level)
        security.selinux_options.CopyFrom(label)


def container_config(
    pod: core.Pod, spec: core.Container, attempt: int, backoff_s: float, node: Node, inputs: Inputs
) -> cri.ContainerConfig:
    """The CRI config of instance ``attempt`` of container ``spec``. Raises ConfigError."""
    variables = inputs.environment
    config = cri.ContainerConfig(
        metadata=cri.ContainerMetadata(name=spec.name, attempt=attempt),
        image=cri.ImageSpec(image=inputs.image_ref, user_specified_image=spec.image),
        command=[expand(word, variables) for word in spec.command],
        args=[expand(word, variables) for word in spec.args],
        working_dir=spec.workingDir,
        envs=[cri.KeyValue(key=key, value=_bytes(value)) for key, value in variables.items()],
        labels={**_pod_labels(pod), CONTAINER_NAME: spec.name},
        annotations=_annotations(pod, spec, attempt, backoff_s, inputs),
        log_path=f"{spec.name}/{attempt}.log",
        stdin=spec.stdin,
        stdin_once=spec.stdinOnce,
        tty=spec.tty,
    )
    config.mounts.extend(_mounts(pod, spec, inputs))
    if sources := _host_path_sources(pod, spec, inputs):
        config.annotations[f"{RUNTIME_ANNOTATION_PREFIX}bind-sources"] = json.dumps(sources)
    config.linux.resources.CopyFrom(qos.container_resources(pod, spec, node.memory_bytes))
    config.linux.resources.hugepage_limits.extend(hugepages.limits(pod, spec, node.hugepages))
    if node.unified_cgroups:
        config.linux.resources.unified["memory.oom.group"] = "1"  # the OOM killer kills all processes or none
    config.linux.security_context.CopyFrom(_security(pod, spec, inputs.image_user, node))
    if inputs.target_id:
        config.linux.security_context.namespace_options.pid = cri.TARGET
        config.linux.security_context.namespace_options.target_id = inputs.target_id
    for name in inputs.devices:
        config.CDI_devices.add(name=name)
    _merge_device_config(config, inputs.plugged)
    if inputs.userns is not None:
        _map_ids(config, inputs.userns)
    if spec.lifecycle.stopSignal:
        config.stop_signal = cri.Signal.Value(f"SIGNAL_{spec.lifecycle.stopSignal}")  # type: ignore[assignment]
    return config


def _merge_device_config(config: cri.ContainerConfig, plugged: cri.ContainerConfig) -> None:
    """Add the settings from device plugins. The container's own variables, mounts and annotations take precedence."""
    names = {entry.key for entry in config.envs}
    paths = {entry.container_path for entry in config.mounts}
    config.envs.extend(variable for variable in plugged.envs if variable.key not in names)
    config.mounts.extend(mount for mount in plugged.mounts if mount.container_path not in paths)
    config.annotations.update({**plugged.annotations, **config.annotations})
    config.devices.extend(plugged.devices)
    config.CDI_devices.extend(plugged.CDI_devices)


def _map_ids(config: cri.ContainerConfig, userns: cri.UserNamespace) -> None:
    """Put the container into the pod's user namespace. Files of volumes keep the owners that they have on the node."""
    config.linux.security_context.namespace_options.userns_options.CopyFrom(userns)
    for mount in config.mounts:
        mount.uidMappings.extend(userns.uids)
        mount.gidMappings.extend(userns.gids)


def _bytes(value: str | bytes) -> bytes:
    return value if isinstance(value, bytes) else value.encode()


def _annotations(pod: core.Pod, spec: core.Container, attempt: int, backoff_s: float, inputs: Inputs) -> dict[str, str]:
    limits = " ".join(map(str, qos.limits_of(spec, pod.spec.resources.limits)))
    annotations = {HASH: spec_hash(spec), RESTART_COUNT: str(attempt), BACKOFF: str(backoff_s), LIMITS: limits}
    annotations[MEMORY_REQUEST] = str(qos.memory_request(spec))
    plan: stop_plan.StopPlan = {"grace_s": grace_of(pod), "after": stop_order(pod).get(spec.name, [])}
    if inputs.pre_stop:
        plan["hook"] = inputs.pre_stop
    annotations[stop_plan.ANNOTATION] = json.dumps(plan)
    if unset := pod.metadata.annotations.get(UNSET_ENV):
        annotations[f"{RUNTIME_ANNOTATION_PREFIX}unset-env"] = unset
    if paths := _paths_to_fill(pod, spec):
        annotations[f"{RUNTIME_ANNOTATION_PREFIX}fill-volumes"] = "\n".join(paths)
    if inputs.cycle:
        annotations[CYCLE] = str(inputs.cycle)
    return {**annotations, MESSAGE_PATH: inputs.message_path} if inputs.message_path else annotations


def _host_path_sources(pod: core.Pod, spec: core.Container, inputs: Inputs) -> list[tuple[str, bool]]:
    """The source of each mount of a hostPath volume, and whether it is read-only, for the runtime's keep-id."""
    names = {volume.name for volume in pod.spec.volumes if volume.volumeSource.HasField("hostPath")}
    return [
        (inputs.subpaths.get(index) or volume_path(mount, inputs.volumes), mount.readOnly)
        for index, mount in enumerate(spec.volumeMounts)
        if mount.name in names
    ]


def _paths_to_fill(pod: core.Pod, spec: core.Container) -> list[str]:
    """The paths of the annotation FILL_VOLUMES whose volumes the pod's author could write to anyway."""
    requested = pod.metadata.annotations.get(FILL_VOLUMES, "").split("\n")
    writable = {
        volume.name
        for volume in pod.spec.volumes
        if any(map(volume.volumeSource.HasField, ("emptyDir", "persistentVolumeClaim"))) and not _is_readonly(volume)
    }
    return [mount.mountPath for mount in spec.volumeMounts if mount.mountPath in requested and mount.name in writable]


def subpath_of(mount: core.VolumeMount, environment: Mapping[str, str | bytes]) -> str:
    """The sub-path of a mount, "" for the whole volume. Raises ConfigError."""
    if missing := sorted(name for name in referenced_names(mount.subPathExpr) if not environment.get(name)):
        raise ConfigError(f"volumeMount {mount.mountPath}: subPathExpr: missing value for {', '.join(missing)}")
    path = expand(mount.subPathExpr, environment) if mount.subPathExpr else mount.subPath
    if path.startswith("/") or ".." in path.split("/"):
        raise ConfigError(f"volumeMount {mount.mountPath}: subPath must be relative and stay inside the volume")
    return path


def _mounts(pod: core.Pod, spec: core.Container, inputs: Inputs) -> Iterable[cri.Mount]:
    readonly = {volume.name for volume in pod.spec.volumes if _is_readonly(volume)}
    taken = {mount.mountPath for mount in spec.volumeMounts}
    for index, mount in enumerate(spec.volumeMounts):
        target = mount.mountPath if mount.mountPath.startswith("/") else "/" + mount.mountPath
        if (image := inputs.images.get(mount.name)) is not None:
            part = subpath_of(mount, inputs.environment)
            yield cri.Mount(container_path=target, image=image, image_sub_path=part, readonly=True)
            continue
        result = cri.Mount(
            container_path=target,
            host_path=inputs.subpaths.get(index) or volume_path(mount, inputs.volumes),
            readonly=mount.readOnly or mount.name in readonly,
            recursive_read_only=_is_recursive(mount, inputs.can_protect_submounts),
            propagation=PROPAGATION.get(mount.mountPropagation, cri.PROPAGATION_PRIVATE),
        )
        part = subpath_of(mount, inputs.environment) if mount.name in inputs.node_mounts else ""
        result, *nested = with_node_mounts(result, inputs.node_mounts.get(mount.name, ()), part)
        yield result
        yield from (inner for inner in nested if inner.container_path not in taken)
        if _needs_real_path(pod, spec, mount, result.host_path):
            duplicate = cri.Mount()
            duplicate.CopyFrom(result)
            duplicate.container_path = result.host_path
            yield duplicate
    yield from (mount for mount in inputs.mounts if mount.container_path not in taken)


def _needs_real_path(pod: core.Pod, spec: core.Container, mount: core.VolumeMount, real: str) -> bool:
    """Whether a relocated part of /var/lib/kubelet is also mounted at its ``real`` path.

    A driver mounts it at the same path as on the host, because the kubelet's requests contain host paths.
    """
    target = Path(mount.mountPath)
    if not target.is_relative_to(STANDARD_ROOT) or mount.subPath or mount.subPathExpr:
        return False
    sources = (volume.volumeSource.hostPath.path for volume in pod.spec.volumes if volume.name == mount.name)
    return target in map(Path, sources) and all(Path(other.mountPath) != Path(real) for other in spec.volumeMounts)


def wants_recursion(mount: core.VolumeMount) -> bool:
    """Whether the mounts below a read-only one should be read-only, too."""
    return mount.recursiveReadOnly in ("IfPossible", "Enabled")


def _is_recursive(mount: core.VolumeMount, is_possible: bool) -> bool:
    if mount.recursiveReadOnly == "Enabled" and not is_possible:
        raise ConfigError(
            f"volumeMount {mount.mountPath}: the runtime of this node does not support recursiveReadOnly: "
            "use knarr's runtime or containerd 2.0 or later, or set IfPossible"
        )
    return wants_recursion(mount) and is_possible


def volume_path(mount: core.VolumeMount, volumes: Mapping[str, str]) -> str:
    """Where the volume of a mount is on the host. Raises ConfigError."""
    if mount.name not in volumes:
        raise ConfigError(f"volumeMount {mount.mountPath}: the pod has no volume {mount.name}")
    return volumes[mount.name]


def _is_readonly(volume: core.Volume) -> bool:
    return is_projected(volume) or volume.volumeSource.persistentVolumeClaim.readOnly


def is_projected(volume: core.Volume) -> bool:
    """True if the kubelet writes the volume's files. Containers get such volumes read-only, as in Kubernetes:
    otherwise a container could change the links in them and redirect the kubelet's writes (CVE-2017-1002102)."""
    return any(volume.volumeSource.HasField(kind) for kind in ("configMap", "secret", "downwardAPI", "projected"))


def _security(
    pod: core.Pod, spec: core.Container, image_user: "str | int | None", node: Node
) -> cri.LinuxContainerSecurityContext:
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
    image_user: "str | int | None",
) -> None:
    """Set the first process's user and group: from the container's securityContext, else the pod's, else the image."""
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
