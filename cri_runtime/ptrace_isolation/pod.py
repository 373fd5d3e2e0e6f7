"""Runs a pod and its containers on a node without namespaces, by subclassing the pod supervisor in ``../shim``."""

import errno
import os
import socket
from pathlib import Path

from knarr.containers.shared_memory import SharedMemory
from knarr.cri_runtime.id_emulation.emulator import Emulator
from knarr.cri_runtime.linux import process as this
from knarr.cri_runtime.linux.container_pids import traced_pids
from knarr.cri_runtime.ptrace_isolation import cgroup_files, container_files, fence, ipc, sysctls, tmpfs
from knarr.cri_runtime.ptrace_isolation.launcher import Launcher
from knarr.cri_runtime.ptrace_isolation.network import Network, Router
from knarr.cri_runtime.ptrace_isolation.server import TracerProcess
from knarr.cri_runtime.ptrace_isolation.union import Union
from knarr.cri_runtime.shim import reaper, spawn
from knarr.cri_runtime.shim.container import Container
from knarr.cri_runtime.shim.failures import Failure, Steps
from knarr.cri_runtime.shim.loop import Loop
from knarr.cri_runtime.shim.pod_setup import name_of
from knarr.cri_runtime.shim.supervisor import NETNS, SHARED, SHM, SPARE, Supervisor
from knarr.linux import compat, procfs, real_owners
from knarr.linux import constants as linux
from knarr.linux.layer_formats import layer_format
from knarr.linux.paths import Held
from knarr.network.loopback import addresses
from knarr.network.loopback.addresses import NEEDS_NAMESPACES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.lease import Lease
    from knarr.cri_runtime.shim.messages import Message
    from knarr.cri_runtime.shim.spawn import HostNamespaces, SharedPidNamespace
    from knarr.cri_runtime.shim.spec import Spec

_KEPT_CAPABILITIES = real_owners.DAC_OVERRIDE | real_owners.FOWNER
"""The capabilities that root's supervisor keeps, so that a container can use files that belong to other users."""
_FOR_REAL_OWNERS = real_owners.CHOWN | real_owners.FSETID
"""The further capabilities with which a tracer gives files to other users, and sets the setgid bit for their groups.

A container's processes keep them too, because they could otherwise not open the tracer's descriptors in /proc.
"""


class TracedSupervisor(Supervisor):
    """The supervisor of a pod without namespaces.

    It reserves a port of the host instead of creating a network namespace, and uses plain directories instead of
    mounts.
    """

    netns = ""
    sysctls: dict[str, str]
    """The values that the pod sees in /proc/sys, including its hostname."""
    _ipc_objects = -1

    @classmethod
    def prepare_zygote(cls) -> None:
        cls._host_namespaces = spawn.HostNamespaces()

    def make_namespaces(self, kind: Message, step: Steps) -> None:
        this.set_name(SPARE)
        this.prctl(linux.PR_SET_CHILD_SUBREAPER, 1)
        desired = _KEPT_CAPABILITIES | (_FOR_REAL_OWNERS if layer_format().has_real_owners else 0)
        kept = int(procfs.status("self")["CapPrm"], 16) & desired
        this.set_capabilities(kept, kept, 0)
        if kind["userns"] or kind["pid"] == "pod":
            feature = "a pod with its own users" if kind["userns"] else "shareProcessNamespace"
            raise OSError(errno.ENOTSUP, NEEDS_NAMESPACES.format(feature))
        self._listen_to_signals()

    def take(self, pod: Message, step: Steps) -> None:
        self._state = pod["state"]
        step("set up the pod's network")
        if pod.get("join"):
            self.netns = os.path.realpath(pod["join"])
            os.symlink(self.netns, f"{self._state}/{NETNS}")
        elif pod["network"] == "pod":
            self.netns = f"{self._state}/{NETNS}"
            os.mkdir(self.netns)
            self._site = addresses.reserve_site(self.netns)
        os.mkdir(f"{self._state}/{SHARED}")
        flags = linux.MS_NOSUID | linux.MS_NODEV | linux.MS_NOEXEC
        options = {"size": str(pod["shm_bytes"]), "mode": "1777"}
        tmpfs.create(Path(self._state, SHARED, SHM), flags, options, SharedMemory(Path(self._state).parent))
        self._precreated = pod.get("ahead", False)
        if not self._precreated:
            self._apply_settings(pod, step)

    def _apply_settings(self, pod: Message, step: Steps) -> None:
        this.set_name(name_of(pod["id"]))
        for name in sysctls.refused(pod["sysctls"]):
            raise OSError(errno.ENOTSUP, NEEDS_NAMESPACES.format(f"the sysctl {name}"))
        self.sysctls = sysctls.shown(pod["sysctls"], pod["hostname"] or os.uname().nodename, bool(self.netns))

    def tear_down(self) -> None:
        if self._ipc_objects >= 0:
            ipc.release(self._ipc_objects)
            self._ipc_objects = -1

    def _new_container(self, directory: str, lease: Lease | None) -> Container:
        container = _TracedContainer(self._loop, directory, self)
        spec = container.spec
        if spec["pid"] == "target" and "target_process" not in spec:  # an ephemeral container, which gets a warning
            spec["pid"] = "container"
        if spec["pid"] != "container" or lease:
            raise Failure("begin", errno.ENOTSUP, "", NEEDS_NAMESPACES.format("sharing the processes of a container"))
        if self._ipc_objects < 0 and (objects := ipc.directory_for(spec["shm"])):
            self._ipc_objects = ipc.hold(objects)
        return container


def _fence_in(spec: Spec, union: Union, netns: str) -> None:
    """Use Landlock to restrict this process and its future children to the files of one container. Raises OSError."""
    union.hold_sources()
    mounts = union.mounts.values()
    readable = [host for mount in mounts for host in (mount.upper, *mount.lowers) if host]
    writable = [mount.upper for mount in mounts if not mount.is_readonly]
    workspaces = [mount.workspace.directory for mount in mounts if mount.workspace]
    own = os.path.dirname(spec["upper"]), netns, ipc.directory_for(spec["shm"])
    node = spec["emulation"]["peers"], _table_of(spec)
    # Landlock lets a container open a message queue only if there is a rule for a mount of the queues' file system.
    queues = [mount.target for mount in procfs.mounts() if mount.filesystem == "mqueue"]
    fence.restrict(
        [*readable, cgroup_files.directory_of(spec)], [*writable, *workspaces, *filter(None, own), *node, *queues]
    )


def _table_of(spec: Spec) -> str:
    return f"{os.path.dirname(spec['emulation']['peers'])}/{addresses.TABLE}"


class _TracedContainer(Container):
    find_pids = staticmethod(traced_pids)

    def __init__(self, loop: Loop, directory: str, pod: TracedSupervisor) -> None:
        super().__init__(loop, directory)
        self._pod = pod
        self._launcher: Launcher | None = None

    def prepare(
        self, host_namespaces: HostNamespaces, user_namespace: int, others: SharedPidNamespace, emulator: Emulator
    ) -> None:
        spec, step = self.spec, Steps()
        process = spawn.InitProcess()
        streams: list[int] = []
        keeper = -1
        try:
            step("make the streams")
            if spec["tty"]:
                process.terminal, slave = self.open_terminal()
                streams += [slave] * 3
            else:
                spawn.make_pipes(process, streams, spec["stdin"])
            os.umask(0)
            union = container_files.build(spec, os.ttyname(streams[0]) if spec["tty"] else "", step)
            step("begin")
            self._launcher = Launcher(lambda step: self._start_tracer(union, step))
            keeper = reaper.executable(spec["process"]) if spec["init"] else -1
            process.pid = self._launcher.fork(spec, False, process.child_socket.fileno(), streams, keeper)
            process.pidfd = compat.pidfd_open(process.pid)
            process.child_socket.close()
            process.wait_for_mounts()
        except BaseException as err:
            process.discard()
            self._close_watchdog()
            raise step.failure(err) from err
        finally:
            os.umask(0o022)
            for fd in {*streams, keeper} - {-1}:
                os.close(fd)
        self._prepared = process
        self.pid, self.pidfd = process.pid, process.pidfd

    def _start_tracer(self, union: Union, step: Steps) -> TracerProcess:
        """Confine this process, which is the container's launcher, and fork the tracer. Raises OSError."""
        spec, pod = self.spec, self._pod
        step("restrict the container with Landlock")
        os.makedirs(_table_of(spec), 0o700, exist_ok=True)
        os.close(os.open(spec["emulation"]["peers"], os.O_CREAT, 0o600))
        _fence_in(spec, union, pod.netns)
        step("start the tracer")
        return TracerProcess(spec, union, lambda: Network(pod.netns, _table_of(spec)), pod.sysctls)

    def _close_watchdog(self) -> None:
        """Make the tracer exit, which kills all remaining processes of the container.

        On a node with namespaces, this method stops a separate watchdog process. Here, the tracer has that role.
        """
        if self._launcher:
            self._launcher.close()

    def spawn(self, process: Message, streams: tuple[int, ...], tty: bool) -> tuple[int, socket.socket]:
        assert self._launcher is not None
        spec = spawn.read_spec(self.directory, process, tty)
        supervisor_end, child_end = spawn.status_socket()
        with child_end:
            return self._launcher.fork(spec, True, child_end.fileno(), streams), supervisor_end

    def locate(self, host: str, port: int) -> tuple[str, int]:
        router = Router(self._pod.netns, _table_of(self.spec))
        return router.route(socket.gethostbyname(host), port, socket.SOCK_STREAM) or (host, port)

    def open_terminal(self) -> tuple[int, int]:
        with Held(os.open("/dev/ptmx", linux.O_PATH)) as multiplexer:
            return spawn.open_terminal(multiplexer)
