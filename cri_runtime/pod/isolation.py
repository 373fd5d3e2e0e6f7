"""Operations whose implementation depends on whether a node isolates containers with namespaces or with ptrace.

The runtime daemon and the Docker engine call these operations through :func:`isolation`. The code that runs in a
pod's own processes is not here: see ``shim`` for namespaces, and ``ptrace_isolation`` for ptrace.
"""

import errno
import os
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from typing import Protocol

from knarr.containers.shared_memory import SharedMemory
from knarr.cri_runtime.cgroups.detect import emulate_in
from knarr.cri_runtime.id_emulation import filters as id_filters
from knarr.cri_runtime.linux.process import bounding_set
from knarr.cri_runtime.network import BridgeNetwork
from knarr.cri_runtime.network.types import HostNetwork, Network
from knarr.cri_runtime.pod import ptrace_limits
from knarr.cri_runtime.pod.mounted_root import Bind, mount_root
from knarr.cri_runtime.shim.spec import Mount
from knarr.cri_runtime.syscalls.model.credentials import ALL_CAPABILITIES
from knarr.linux import procfs, ptrace_mode, resolver
from knarr.linux.addresses import source_address
from knarr.linux.constants import MNT_DETACH
from knarr.linux.directories import remove_tree
from knarr.linux.mount import mount, umount2
from knarr.linux.overlay import mount_overlay
from knarr.linux.privileges import may_isolate
from knarr.network.loopback.addresses import NEEDS_NAMESPACES, TABLE, read_addresses
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr.pods_pb2 import ContainerLayout
lazy from knarr.cri_runtime.network.pod_sockets import PodSockets
lazy from knarr.cri_runtime.ptrace_isolation import filters, ipc, loopback_network, staging, tmpfs
lazy from knarr.cri_runtime.ptrace_isolation.pod_sockets import RoutedSockets

_RUNTIME = Path(__file__).parent.parent


class Isolation(Protocol):
    """The interface of both isolation modes, namespaces and ptrace. The methods block, and raise OSError."""

    name: str
    """The name to show to users."""
    zygote: Path
    """The directory of the program that forks the pods' supervisors."""
    shows_running_root: bool
    """Whether a running container's files can be accessed through /proc/PID/root."""
    has_apparmor: bool
    """Whether containers can get AppArmor profiles, provided that the kernel has AppArmor."""
    runs_hooks: bool
    """Whether the hooks of CDI specs can run. They expect the container's root to be mounted."""
    has_bridges: bool
    """Whether networks are devices of the kernel, so that programs of the node can reach their addresses."""
    user_namespace_refusal: str
    """The reason why pods cannot have user namespaces, or "" if the isolation allows them."""
    emulated_controllers: tuple[str, ...]
    """The cgroup controllers whose limits the isolation enforces by itself."""

    def is_permitted(self) -> bool:
        """Return whether this process has the privileges that it needs to run containers."""

    def locate_cgroups(self, state: Path) -> None:
        """Prepare ``cgroups.detect`` for a runtime whose state directory is ``state``."""

    def pod_network(
        self, state: Path, cidr: str, bridge: str, cluster: list[str], host: HostNetwork | None, table: str = ""
    ) -> Network:
        """Create the built-in network for pods, without setting it up. ``table`` is the flag ``--address-table``."""

    def node_address(self, netns: Path, ip: str) -> str:
        """Return the address at which the pod with this network namespace and IP address reaches the node."""

    def pod_sockets(self, netns: Path | None, state: Path) -> PodSockets:
        """Return the opener of sockets in a pod's network, or in the host's. ``state`` is the runtime's directory."""

    def resolv_conf(self) -> resolver.PodResolvConf:
        """Return the current DNS configuration for containers that have their own network."""

    def check_container(self, config: cri.ContainerConfig) -> None:
        """Raise InvalidConfig if a container of a Kubernetes pod has a setting that the isolation cannot provide."""

    def warnings(self, sysctls: Mapping[str, str], security: cri.LinuxContainerSecurityContext) -> list[str]:
        """Return a warning for each sysctl or security setting that is accepted, but has no effect."""

    def network_devices(self, supervisor: int) -> list[procfs.Device]:
        """Return the traffic counters of the pod whose supervisor has this pid, if the pod's traffic is counted."""

    def check_may_mount(self) -> None:
        """Raise OSError if the node cannot mount the file system of a volume."""

    def capabilities(self) -> int:
        """Return the capabilities of a privileged container, as a bit mask."""

    def seccomp_filter(self) -> bytes:
        """Return the seccomp filter that passes a container's system calls to the user ID emulator or the tracer."""

    def open_root(
        self, layout: ContainerLayout, binds: Sequence[Bind], path: str, has_contents: bool, writable: bool
    ) -> AbstractContextManager[int]:
        """Return a context manager that yields a file descriptor for a container's root directory.

        The caller must not access any file other than ``path``. To access the files below ``path`` as well, set
        ``has_contents``.
        """

    def mount_tmpfs(self, path: str, flags: int, options: dict[str, str], memory: SharedMemory | None = None) -> None:
        """Mount an empty tmpfs at ``path``, or emulate one with an empty directory. ``options`` must include "mode".

        An emulated tmpfs is in ``memory`` if that is given and has room, and otherwise on disk.
        """

    def unmount(self, path: str) -> None:
        """Unmount a temporary file system on the node. Containers that have mounted it can still use it."""

    def remove_ipc_objects(self, shm: Path) -> None:
        """Remove the IPC objects that a killed supervisor has left, unless another pod uses its /dev/shm ``shm``."""

    def mount_layers(self, row: Mount, layers: Sequence[str], writable: Path, inside: str) -> None:
        """Set up the mount ``row`` so that it shows the path ``inside`` from the merged image ``layers``.

        ``inside`` is relative to the image's root. When this method is called, ``row["source"]`` must be an empty
        directory. Changes to the mounted files are stored below ``writable``.
        """


class _Namespaces:
    name = "namespaces"
    zygote = _RUNTIME / "shim"
    shows_running_root = has_apparmor = runs_hooks = has_bridges = True
    user_namespace_refusal = ""
    emulated_controllers: tuple[str, ...] = ()
    is_permitted = staticmethod(may_isolate)

    def locate_cgroups(self, state: Path) -> None:
        pass

    def pod_network(
        self, state: Path, cidr: str, bridge: str, cluster: list[str], host: HostNetwork | None, table: str = ""
    ) -> Network:
        return BridgeNetwork(bridge, cidr, state / "network", cluster_cidrs=cluster, host=host)

    def node_address(self, netns: Path, ip: str) -> str:
        return source_address(ip)

    def pod_sockets(self, netns: Path | None, state: Path) -> PodSockets:
        return PodSockets(netns)

    def resolv_conf(self) -> resolver.PodResolvConf:
        return resolver.read_for_pods()

    def check_container(self, config: cri.ContainerConfig) -> None:
        pass

    def warnings(self, sysctls: Mapping[str, str], security: cri.LinuxContainerSecurityContext) -> list[str]:
        return []

    def network_devices(self, supervisor: int) -> list[procfs.Device]:
        return procfs.network_devices(supervisor)

    def check_may_mount(self) -> None:
        pass

    def capabilities(self) -> int:
        return bounding_set()

    def seccomp_filter(self) -> bytes:
        return id_filters.program(os.uname().machine)

    def open_root(
        self, layout: ContainerLayout, binds: Sequence[Bind], path: str, has_contents: bool, writable: bool
    ) -> AbstractContextManager[int]:
        return mount_root(layout, binds, writable)

    def mount_tmpfs(self, path: str, flags: int, options: dict[str, str], memory: SharedMemory | None = None) -> None:
        mount("tmpfs", path, "tmpfs", flags, ",".join(f"{name}={value}" for name, value in options.items()))

    def unmount(self, path: str) -> None:
        umount2(path, MNT_DETACH)

    def remove_ipc_objects(self, shm: Path) -> None:
        pass  # they have ended with their namespace

    def mount_layers(self, row: Mount, layers: Sequence[str], writable: Path, inside: str) -> None:
        # Start with an empty work directory, because the kernel refuses one that a volatile overlay has used.
        remove_tree(work := writable / "work")
        work.mkdir()
        mount_overlay(layers, str(writable / "upper"), str(work), row["source"])
        row["source"] = str(Path(row["source"], inside))
        row["shows"] = [*layers]


class _Ptrace:
    name = "ptrace"
    zygote = _RUNTIME / "ptrace_isolation"
    shows_running_root = has_apparmor = runs_hooks = has_bridges = False
    user_namespace_refusal = NEEDS_NAMESPACES.format("a pod with its own users")
    emulated_controllers: tuple[str, ...] = ("pids",)
    check_container = staticmethod(ptrace_limits.check_container)
    warnings = staticmethod(ptrace_limits.warnings)
    locate_cgroups = staticmethod(emulate_in)

    def is_permitted(self) -> bool:
        return True

    def pod_network(
        self, state: Path, cidr: str, bridge: str, cluster: list[str], host: HostNetwork | None, table: str = ""
    ) -> Network:
        return loopback_network.PodNetwork(state, cidr, cluster, host, Path(table) if table else None)

    def node_address(self, netns: Path, ip: str) -> str:
        return read_addresses(netns)[0].gateway

    def pod_sockets(self, netns: Path | None, state: Path) -> PodSockets:
        return RoutedSockets(netns, state / TABLE)

    def resolv_conf(self) -> resolver.PodResolvConf:
        def is_unreachable(server: str) -> bool:  # containers reach all of the node's 127.x.x.x except 127.0.0.1
            return resolver.is_local(server) and (server == "127.0.0.1" or not server.startswith("127."))

        return resolver.read_for_pods(is_unreachable=is_unreachable)

    def network_devices(self, supervisor: int) -> list[procfs.Device]:
        return []

    def check_may_mount(self) -> None:
        raise OSError(errno.ENOTSUP, "this node isolates containers with ptrace, so it cannot mount file systems")

    def capabilities(self) -> int:
        return ALL_CAPABILITIES  # capabilities are emulated, so a container can have more of them than the node

    def seccomp_filter(self) -> bytes:
        return filters.program(os.uname().machine)

    def open_root(
        self, layout: ContainerLayout, binds: Sequence[Bind], path: str, has_contents: bool, writable: bool
    ) -> AbstractContextManager[int]:
        return staging.stage(layout, binds, path, has_contents, writable)

    def mount_tmpfs(self, path: str, flags: int, options: dict[str, str], memory: SharedMemory | None = None) -> None:
        remove_tree(Path(path))
        tmpfs.create(Path(path), flags, options, memory)

    def unmount(self, path: str) -> None:
        pass

    def remove_ipc_objects(self, shm: Path) -> None:
        with suppress(FileNotFoundError):  # the pod has had no container
            ipc.release(os.open(ipc.directory_for(str(shm)), os.O_RDONLY))

    def mount_layers(self, row: Mount, layers: Sequence[str], writable: Path, inside: str) -> None:
        row.update({"source": str(writable / "upper"), "lower": [*layers], "sub_path": inside})


_installed: Isolation = _Namespaces()


def isolation() -> Isolation:
    """Return the isolation of this process's node. Do not call this at import, before ``main`` has chosen it."""
    return _installed


def use_ptrace() -> None:
    """Replace namespaces with ptrace, in all of this process. Only a program's ``main`` may do this."""
    global _installed
    ptrace_mode.enter()
    _installed = _Ptrace()
