"""The settings of a container, as docker's flags give them, and their conversion to CRI's messages. Pure.

The runtime does not give a container's config back. So the whole specification is kept in an annotation: ``inspect``
shows it, and ``start`` makes the next attempt from it.
"""

import json
import shlex
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, Any

from knarr.linux import resolver
from knarr.stored import from_stored

if TYPE_CHECKING:
    from protos.cri import runtime_pb2 as pb

ID_LABEL = "dev.knarr/container"
NAME_LABEL = "dev.knarr/container-name"
SPEC_ANNOTATION = "dev.knarr/container-spec"
NAMESPACE = "ctl-container"
LOG_NAME = "container.log"
CPU_PERIOD_US = 100_000
SHM = "/dev/shm"
NETWORK_ANNOTATION, ULIMITS_ANNOTATION, INIT_ANNOTATION = "dev.knarr/network", "dev.knarr/ulimits", "dev.knarr/init"
LATE_ANNOTATION, LOG_ANNOTATION = "dev.knarr/late", "dev.knarr/log-limits"
"""Annotations for what CRI has no fields for. Our runtime understands them (cri_runtime/pod/extensions.py)."""
KUBELETS_LABEL = "io.kubernetes.pod.uid"
"""Every kubelet sets it on its pods."""
PROTOCOLS = ("tcp", "udp", "sctp")
"""In the order of CRI's Protocol."""


@dataclass(frozen=True)
class Port:
    """One published port. ``host_port`` 0: exposed only, or still to be chosen."""

    container_port: int
    host_port: int = 0
    host_ip: str = ""
    protocol: str = "tcp"

    @property
    def inside(self) -> str:
        """``8080/tcp``."""
        return f"{self.container_port}/{self.protocol}"


@dataclass(frozen=True)
class Mount:
    """One mount. ``kind``: bind, volume, tmpfs; ``source`` is the host's path, ``name`` a volume's."""

    kind: str
    target: str
    source: str = ""
    readonly: bool = False
    name: str = ""
    propagation: str = "rprivate"
    options: str = ""
    nocopy: bool = False
    """Whether a new volume stays empty, rather than begins with what the image has there."""
    labels: dict[str, str] = field(default_factory=dict)
    """The labels of a volume that is made for this mount."""
    is_kept: bool = False
    """Whether the volume outlives the container in any case, since the user has named it."""


@dataclass(frozen=True)
class Spec:
    """Everything that was asked for. An empty field leaves the choice to the image or the runtime."""

    id: str = ""
    name: str = ""
    image: str = ""
    image_id: str = ""
    created_ns: int = 0
    entrypoint: list[str] | None = None
    command: list[str] = field(default_factory=list)
    env: list[str] = field(default_factory=list)
    user: str = ""
    groups: list[int] = field(default_factory=list)
    workdir: str = ""
    hostname: str = ""
    labels: dict[str, str] = field(default_factory=dict)
    tty: bool = False
    stdin: bool = False
    stdin_once: bool = False
    detached: bool = False
    auto_remove: bool = False
    restart: str = ""
    """always, unless-stopped, on-failure, or the last with its maximum of retries: ``on-failure:3``; empty: no."""
    ports: list[Port] = field(default_factory=list)
    exposed: list[str] = field(default_factory=list)
    mounts: list[Mount] = field(default_factory=list)
    devices: list[list[str]] = field(default_factory=list)
    network: str = "bridge"
    """bridge, host, none, or ``container:`` and the id of the container whose network it shares."""
    hosts: list[list[str]] = field(default_factory=list)
    """[name, address] each, for /etc/hosts."""
    pid: str = ""
    ipc: str = ""
    dns: list[str] = field(default_factory=list)
    dns_search: list[str] = field(default_factory=list)
    dns_options: list[str] = field(default_factory=list)
    sysctls: dict[str, str] = field(default_factory=dict)
    memory_bytes: int = 0
    memory_swap_bytes: int = 0
    nano_cpus: int = 0
    cpu_shares: int = 0
    cpuset_cpus: str = ""
    cpuset_mems: str = ""
    pids_limit: int = 0
    shm_bytes: int = 0
    oom_score_adj: int = 0
    ulimits: dict[str, list[int]] = field(default_factory=dict)
    init: bool = False
    read_only: bool = False
    privileged: bool = False
    cap_add: list[str] = field(default_factory=list)
    cap_drop: list[str] = field(default_factory=list)
    no_new_privileges: bool = False
    seccomp: str = "default"
    stop_signal: str = ""
    stop_timeout_s: int = 10
    log_bytes_max: int = 0
    """The size at which the log is rotated; 0: it grows."""
    log_files: int = 1
    """How many files of the log are kept when it is rotated."""

    @property
    def is_host_network(self) -> bool:
        """Whether it shares the node's network."""
        return self.network == "host"

    @property
    def joined(self) -> str:
        """The id of the container whose network it shares; empty if it shares none's."""
        return self.network.partition("container:")[2]

    @property
    def mounted(self) -> list[Mount]:
        """Its mounts, and the tmpfs that --shm-size asks for."""
        if not self.shm_bytes or self.ipc == "host" or any(m.target.rstrip("/") == SHM for m in self.mounts):
            return self.mounts
        return [*self.mounts, Mount("tmpfs", SHM, options=f"size={self.shm_bytes}")]


def is_ours(sandbox: Any) -> bool:
    """Whether a pod sandbox in CRI's list is a container of ``ctl container``. A kubelet's never is: users of the
    cluster write its annotations, and may put anything there."""
    return SPEC_ANNOTATION in sandbox.annotations and KUBELETS_LABEL not in sandbox.labels


def encode(spec: Spec) -> str:
    """The specification as JSON, for the annotation."""
    return json.dumps(asdict(spec))


def decode(text: str) -> Spec:
    """The reverse. Fields of another version of this program are left out. Raises ValueError for anything else."""
    row = json.loads(text)
    row["ports"] = [from_stored(Port, port) for port in row.get("ports", [])]
    row["mounts"] = [from_stored(Mount, mount) for mount in row.get("mounts", [])]
    return from_stored(Spec, row)


def command_line(spec: Spec, image: dict[str, Any]) -> list[str]:
    """The container's command line: ``--entrypoint`` also drops the image's CMD. ``image``: the OCI image's
    ``config``."""
    if spec.entrypoint is not None:
        return [*spec.entrypoint, *spec.command]
    return [*(image.get("Entrypoint") or []), *(spec.command or image.get("Cmd") or [])]


def shown_command(words: list[str]) -> str:
    """The command as ``ps`` shows it, in one line."""
    return " ".join(word if word.isprintable() and " " not in word else shlex.quote(word) for word in words)


def beyond_cri(spec: Spec) -> list[str]:
    """The flags that only our runtime supports."""
    group = spec.user.partition(":")[2]
    asked = {
        "--network": spec.network not in ("bridge", "host"),
        "--ulimit": spec.ulimits,
        "--init": spec.init,
        "--restart": spec.restart,
        "--log-opt": spec.log_bytes_max,
        "a group's name in --user": group and not _is_id(group),
    }
    return [flag for flag, wanted in asked.items() if wanted]


def sandbox_config(
    spec: Spec, attempt: int, log_directory: str, joined: str = "", resolv_conf: str = ""
) -> "pb.PodSandboxConfig":
    """The pod sandbox of one attempt. Its uid is the container's id, so that the runtime refuses a second sandbox for
    the same attempt. ``joined``: the pod sandbox whose network it shares. ``resolv_conf``: the node's, for what
    ``--dns`` and its like leave open."""
    from protos.cri import runtime_pb2 as pb

    config = pb.PodSandboxConfig(
        metadata=pb.PodSandboxMetadata(name=spec.name, namespace=NAMESPACE, uid=spec.id, attempt=attempt),
        hostname="" if spec.is_host_network or joined else spec.hostname or spec.id[:12],
        log_directory=log_directory,
        labels={**_without_kubelets(spec.labels), ID_LABEL: spec.id, NAME_LABEL: spec.name},
        annotations={SPEC_ANNOTATION: encode(spec)},
        port_mappings=[_port_mapping(port) for port in spec.ports],
    )
    if joined or spec.network == "none":
        config.annotations[NETWORK_ANNOTATION] = joined or "none"
    if spec.dns or spec.dns_search or spec.dns_options:
        dns = pb.DNSConfig(
            servers=spec.dns or resolver.servers(resolv_conf),
            searches=spec.dns_search or resolver.searches(resolv_conf),
            options=spec.dns_options or resolver.options(resolv_conf),
        )
        config.dns_config.CopyFrom(dns)
    config.linux.sysctls.update(spec.sysctls)
    config.linux.security_context.privileged = spec.privileged
    config.linux.security_context.namespace_options.CopyFrom(_namespaces(spec))
    return config


def _without_kubelets(labels: dict[str, str]) -> dict[str, str]:
    return {name: value for name, value in labels.items() if name != KUBELETS_LABEL}


def _port_mapping(port: Port) -> "pb.PortMapping":
    from protos.cri import runtime_pb2 as pb

    number: Any = PROTOCOLS.index(port.protocol)
    return pb.PortMapping(
        protocol=number, container_port=port.container_port, host_port=port.host_port, host_ip=port.host_ip
    )


def _namespaces(spec: Spec) -> "pb.NamespaceOption":
    from protos.cri import runtime_pb2 as pb

    return pb.NamespaceOption(
        network=pb.NODE if spec.is_host_network else pb.POD,
        pid=pb.NODE if spec.pid == "host" else pb.CONTAINER,
        ipc=pb.NODE if spec.ipc == "host" else pb.POD,
    )


def container_config(spec: Spec, attempt: int, tmpfs: dict[str, str], hosts: str = "") -> "pb.ContainerConfig":
    """The container of one attempt. ``tmpfs``: where on the host the tmpfs of each target is mounted for now;
    ``hosts``: the file for /etc/hosts, empty for the runtime's."""
    from protos.cri import runtime_pb2 as pb

    config = pb.ContainerConfig(
        metadata=pb.ContainerMetadata(name=spec.name, attempt=attempt),
        image=pb.ImageSpec(image=spec.image_id, user_specified_image=spec.image),
        command=_command(spec),
        args=[] if spec.entrypoint == [] else spec.command,
        working_dir=spec.workdir,
        envs=[pb.KeyValue(key=name, value=value.encode()) for name, _, value in (e.partition("=") for e in spec.env)],
        mounts=[_mount(mount, tmpfs) for mount in spec.mounted],
        devices=[pb.Device(host_path=h, container_path=c, permissions=p) for h, c, p in spec.devices],
        labels={**spec.labels, ID_LABEL: spec.id, NAME_LABEL: spec.name},
        annotations=_annotations(spec),
        log_path=LOG_NAME,
        stdin=spec.stdin,
        stdin_once=spec.stdin_once,
        tty=spec.tty,
        stop_signal=_signal(spec.stop_signal),
    )
    if hosts:
        config.mounts.add(container_path="/etc/hosts", host_path=hosts)
    config.linux.resources.CopyFrom(_resources(spec))
    config.linux.security_context.CopyFrom(_security(spec))
    return config


def _annotations(spec: Spec) -> dict[str, str]:
    limits = ",".join(f"{name}={soft}:{hard}" for name, (soft, hard) in spec.ulimits.items())
    # Do not prepare it early: the layer of the last attempt, a tmpfs and files of 'cp' arrive before the start.
    late = "true"
    annotations = {
        ULIMITS_ANNOTATION: limits,
        INIT_ANNOTATION: "true" if spec.init else "",
        LATE_ANNOTATION: late,
        LOG_ANNOTATION: f"{spec.log_bytes_max}:{spec.log_files}" if spec.log_bytes_max else "",
    }
    return {key: value for key, value in annotations.items() if value}


def _command(spec: Spec) -> list[str]:
    """CRI's command, which replaces the image's entrypoint and CMD. An empty ``--entrypoint`` makes the user's words
    the command."""
    if spec.entrypoint is None:
        return []
    return spec.entrypoint or spec.command


def _signal(name: str) -> Any:
    from protos.cri import runtime_pb2 as pb

    return pb.Signal.Value(f"SIGNAL_{name}") if name else pb.SIGNAL_RUNTIME_DEFAULT


def _mount(mount: Mount, tmpfs: dict[str, str]) -> "pb.Mount":
    from protos.cri import runtime_pb2 as pb

    modes: dict[str, Any] = {
        "rslave": pb.PROPAGATION_HOST_TO_CONTAINER,
        "slave": pb.PROPAGATION_HOST_TO_CONTAINER,
        "rshared": pb.PROPAGATION_BIDIRECTIONAL,
        "shared": pb.PROPAGATION_BIDIRECTIONAL,
    }
    return pb.Mount(
        container_path=mount.target,
        host_path=tmpfs[mount.target] if mount.kind == "tmpfs" else mount.source,
        readonly=mount.readonly,
        propagation=modes.get(mount.propagation, pb.PROPAGATION_PRIVATE),
    )


def _resources(spec: Spec) -> "pb.LinuxContainerResources":
    from protos.cri import runtime_pb2 as pb

    return pb.LinuxContainerResources(
        memory_limit_in_bytes=spec.memory_bytes,
        memory_swap_limit_in_bytes=spec.memory_swap_bytes,
        cpu_period=CPU_PERIOD_US if spec.nano_cpus else 0,
        cpu_quota=spec.nano_cpus * CPU_PERIOD_US // 1_000_000_000,
        cpu_shares=spec.cpu_shares,
        cpuset_cpus=spec.cpuset_cpus,
        cpuset_mems=spec.cpuset_mems,
        oom_score_adj=spec.oom_score_adj,
        unified={"pids.max": str(spec.pids_limit)} if spec.pids_limit else {},
    )


def _is_id(text: str) -> bool:
    """Whether ``--user`` has a number there that CRI can express."""
    return text.isdecimal() and int(text) < 1 << 63


def _security(spec: Spec) -> "pb.LinuxContainerSecurityContext":
    from protos.cri import runtime_pb2 as pb

    user, _, group = spec.user.partition(":")
    user = user or ("0" if group else "")
    security = pb.LinuxContainerSecurityContext(
        capabilities=pb.Capability(add_capabilities=spec.cap_add, drop_capabilities=spec.cap_drop),
        privileged=spec.privileged,
        readonly_rootfs=spec.read_only,
        no_new_privs=spec.no_new_privileges,
        supplemental_groups=spec.groups,
        supplemental_groups_policy=pb.Strict if group else pb.Merge,  # a group that is named is the only one
        namespace_options=_namespaces(spec),
    )
    profile = pb.SecurityProfile
    kinds = {"default": profile.RuntimeDefault, "unconfined": profile.Unconfined}
    security.seccomp.profile_type = kinds.get(spec.seccomp, profile.Localhost)
    if spec.seccomp not in kinds:
        security.seccomp.localhost_ref = spec.seccomp
    if group and not _is_id(group):
        security.run_as_username = f"{user}:{group}"
        return security
    if _is_id(user):
        security.run_as_user.value = int(user)
    elif user:
        security.run_as_username = user
    if group:
        security.run_as_group.value = int(group)
    return security
