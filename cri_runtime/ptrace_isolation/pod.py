"""Runs a pod and its containers on a node without namespaces, by subclassing the pod supervisor in ``../shim``."""

import errno
import os
import socket
from contextlib import ExitStack, suppress

from knarr.cri_runtime.id_emulation.emulator import Emulator
from knarr.cri_runtime.linux import process as this
from knarr.cri_runtime.linux.container_pids import traced_pids
from knarr.cri_runtime.ptrace_isolation import addresses, container_files, fence, tmpfs
from knarr.cri_runtime.ptrace_isolation.addresses import NEEDS_NAMESPACES
from knarr.cri_runtime.ptrace_isolation.launcher import Launcher
from knarr.cri_runtime.ptrace_isolation.network import LOCALHOST, Network
from knarr.cri_runtime.ptrace_isolation.server import TracerProcess
from knarr.cri_runtime.ptrace_isolation.union import Union
from knarr.cri_runtime.shim import reaper, spawn
from knarr.cri_runtime.shim.container import Container
from knarr.cri_runtime.shim.failures import Failure, Steps
from knarr.cri_runtime.shim.loop import Loop
from knarr.cri_runtime.shim.pod_setup import make_shm, name_of
from knarr.cri_runtime.shim.supervisor import NETNS, SHARED, SHM, SPARE, Supervisor
from knarr.linux import compat, procfs
from knarr.linux import constants as linux
from knarr.linux.paths import Held

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.lease import Lease
    from knarr.cri_runtime.shim.messages import Message
    from knarr.cri_runtime.shim.spawn import HostNamespaces, SharedPidNamespace
    from knarr.cri_runtime.shim.spec import Spec

_KEPT_CAPABILITIES = 0b1010
"""The bit mask of the capabilities that the supervisor keeps: CAP_DAC_OVERRIDE and CAP_FOWNER.

If knarr runs as root, these capabilities let a container use bind mounts that belong to other users.
"""
_SITE_TRIES = 100
_TUNING_SYSCTLS = (
    *("net.core.", "net.unix.", "net.ipv4.tcp_", "net.ipv4.udp_", "net.ipv4.ip_local_port_range"),
    *("net.ipv4.ip_unprivileged_port_start", "kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue."),
)
"""The prefixes of the sysctls that only adjust limits and timeouts. A container starts, but gets the host's values."""


class TracedSupervisor(Supervisor):
    """The supervisor of a pod without namespaces.

    It reserves a port of the host instead of creating a network namespace, and uses plain directories instead of
    mounts.
    """

    netns = ""
    names: dict[str, str]
    """The pod's "hostname" and "domainname"."""

    @classmethod
    def prepare_zygote(cls) -> None:
        cls._host_namespaces = spawn.HostNamespaces()

    def make_namespaces(self, kind: Message, step: Steps) -> None:
        this.set_name(SPARE)
        this.prctl(linux.PR_SET_CHILD_SUBREAPER, 1)
        kept = int(procfs.status("self")["CapPrm"], 16) & _KEPT_CAPABILITIES
        this.set_capabilities(kept, kept, 0)
        if kind["userns"] or kind["pid"] == "pod":
            raise OSError(errno.ENOTSUP, NEEDS_NAMESPACES.format("a pod with its own users or with shared processes"))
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
            self._site = _reserve_site()
            with open(f"{self.netns}/{addresses.SITE}", "wb") as file:
                file.write(b"%d" % self._site[0].getsockname()[1])
        os.mkdir(f"{self._state}/{SHARED}")
        make_shm(shm := f"{self._state}/{SHARED}/{SHM}", None)
        tmpfs.mark(shm, linux.MS_NOSUID | linux.MS_NODEV | linux.MS_NOEXEC, {"size": str(pod["shm_bytes"])})
        self._precreated = pod.get("ahead", False)
        if not self._precreated:
            self._apply_settings(pod, step)

    def _apply_settings(self, pod: Message, step: Steps) -> None:
        this.set_name(name_of(pod["id"]))
        sysctls = dict(pod["sysctls"])
        domainname = sysctls.pop("kernel.domainname", "(none)")
        self.names = {"hostname": pod["hostname"] or os.uname().nodename, "domainname": domainname}
        for name in sysctls:
            if not name.replace("/", ".").startswith(_TUNING_SYSCTLS):
                raise OSError(errno.ENOTSUP, NEEDS_NAMESPACES.format(f"the sysctl {name}"))

    def _new_container(self, directory: str, lease: Lease | None) -> Container:
        container = _TracedContainer(self._loop, directory, self)
        if container.spec["pid"] != "container" or lease:
            raise Failure("begin", errno.ENOTSUP, "", NEEDS_NAMESPACES.format("sharing the processes of a container"))
        return container


def _fence_in(spec: Spec, union: Union, netns: str) -> None:
    """Use Landlock to restrict this process and its future children to the files of one container. Raises OSError."""
    mounts = union.mounts.values()
    readable = [host for mount in mounts for host in (mount.upper, *mount.lowers) if host]
    writable = [mount.upper for mount in mounts if not mount.is_readonly]
    workspaces = [mount.workspace.directory for mount in mounts if mount.workspace]
    own = os.path.dirname(spec["upper"]), netns
    node = spec["emulation"]["peers"], _table_of(spec)
    fence.restrict(readable, [*writable, *workspaces, *filter(None, own), *node])


def _table_of(spec: Spec) -> str:
    return f"{os.path.dirname(spec['emulation']['peers'])}/{addresses.TABLE}"


def _reserve_site() -> tuple[socket.socket, socket.socket]:
    """Reserve a port number for the pod (its *site*), by binding a TCP and a UDP socket to that port of 127.0.0.1.

    Raises OSError.
    """
    for _ in range(_SITE_TRIES):
        with ExitStack() as stack, suppress(OSError):
            with socket.socket() as probe:
                probe.bind(("0.0.0.0", 0))  # let the kernel pick a port that is free on all addresses
                port = probe.getsockname()[1]
            stack.callback((stream := socket.socket()).close)
            stack.callback((datagrams := socket.socket(type=socket.SOCK_DGRAM)).close)
            stream.bind((LOCALHOST, port))
            datagrams.bind((LOCALHOST, port))
            stack.pop_all()
            return stream, datagrams
    raise OSError(errno.EADDRINUSE, "the host has no free port on 127.0.0.1")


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
        return TracerProcess(spec, union, lambda: Network(pod.netns, _table_of(spec)), pod.names)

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

    def open_terminal(self) -> tuple[int, int]:
        with Held(os.open("/dev/ptmx", linux.O_PATH)) as multiplexer:
            return spawn.open_terminal(multiplexer)
