"""What the translation to CRI needs besides a pod's spec: the node's properties, and what the kubelet has prepared."""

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
