"""Data classes for the inputs, besides the pod spec, that are needed to build CRI configs."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from knarr.containers import stop_plan
from knarr.containers.node_files import NodeMount
from knarr.control.kubelet.decisions.dns import DNS
from knarr.control.kubelet.decisions.hostpaths import STANDARD_ROOT
from knarr.protos.cri import runtime_pb2 as cri


@dataclass(frozen=True)
class Node:
    """The properties of this node that container configs depend on."""

    name: str
    ip: str = ""
    log_root: str = ""
    memory_bytes: int = 0
    systemd_cgroups: bool = False
    manages_cgroups: bool = True
    """Whether the kubelet may change the host's cgroups. It may not if they are systemd's, or if pods use none."""
    unified_cgroups: bool = False
    """True if the host has cgroup v2, even if knarr cannot use it and emulates its memory limits."""
    keeps_id: bool = False
    """Whether the runtime runs with ``--keep-id``, which maps a container's user to the host user."""
    cgroup_root: str = "/"
    owner: str = ""
    """The annotation value that marks this kubelet's pods when several kubelets share a runtime."""
    hugepages: tuple[str, ...] = ()
    """The node's huge page sizes. The tuple is empty if cgroups cannot limit huge pages."""
    dns: DNS = field(default_factory=DNS)
    seccomp_root: str = f"{STANDARD_ROOT}/seccomp"
    """The directory against which a pod's seccomp ``localhostProfile`` is resolved."""


@dataclass(frozen=True)
class Inputs:
    """The inputs that were prepared for one container before it is created.

    ``volumes`` maps volume names to host paths. ``subpaths`` maps the index of each volumeMount with a sub-path to the
    host path where the sub-path is bind-mounted. ``mounts`` are additional mounts (hosts file, termination log).
    """

    environment: Mapping[str, str | bytes]
    volumes: Mapping[str, str]
    image_ref: str
    image_user: str | int | None = None
    mounts: Sequence[cri.Mount] = ()
    message_path: str = ""
    subpaths: Mapping[int, str] = field(default_factory=dict)
    node_mounts: Mapping[str, Sequence[NodeMount]] = field(default_factory=dict)
    """Extra host directories that must appear inside each volume, by volume name."""
    images: Mapping[str, cri.ImageSpec] = field(default_factory=dict)
    """The image for each image volume, by volume name."""
    target_id: str = ""
    """The id of the container whose PID namespace an ephemeral container joins."""
    devices: Sequence[str] = ()
    """The CDI names of the devices that the container gets through its resource claims."""
    plugged: cri.ContainerConfig = field(default_factory=cri.ContainerConfig)
    """The settings that device plugins add to the container."""
    userns: cri.UserNamespace | None = None
    """The pod's user namespace."""
    can_protect_submounts: bool = False
    """Whether the runtime supports recursive read-only mounts. Other runtimes silently ignore such a request."""
    cycle: int = 0
    """How many times a RestartAllContainers rule has restarted the pod."""
    pre_stop: stop_plan.PreStop | None = None
    """The container's preStop hook, in the form that is passed to the runtime."""
