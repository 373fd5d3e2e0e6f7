"""Runs the process that traces a container, and lets new processes ask this tracer to attach to them.

The container's launcher forks the tracer. If the tracer exits or dies, the kernel kills all processes of the container.
"""

import os
import signal
import socket
from contextlib import suppress

from knarr.cri_runtime.linux import process as this
from knarr.cri_runtime.linux.container_pids import TRACER_NAME
from knarr.cri_runtime.ptrace_isolation import cgroup_files, container_files, disconnection, fast_calls, ipc, netlink
from knarr.cri_runtime.ptrace_isolation.datagram_relay import DatagramRelay
from knarr.cri_runtime.ptrace_isolation.directory_cache import DirectoryCache
from knarr.cri_runtime.ptrace_isolation.files import UnionFiles
from knarr.cri_runtime.ptrace_isolation.listing import Listings
from knarr.cri_runtime.ptrace_isolation.loader import SCRATCH_CALL
from knarr.cri_runtime.ptrace_isolation.messages import MessagingSockets
from knarr.cri_runtime.ptrace_isolation.network import Network
from knarr.cri_runtime.ptrace_isolation.open_originals import OpenOriginals
from knarr.cri_runtime.ptrace_isolation.paths import UnionPaths
from knarr.cri_runtime.ptrace_isolation.proc_views import ProcViews
from knarr.cri_runtime.ptrace_isolation.process_limits import UNLIMITED, ProcessLimits
from knarr.cri_runtime.ptrace_isolation.processes import TracedProcesses
from knarr.cri_runtime.ptrace_isolation.tracer import ContainerTracer
from knarr.cri_runtime.ptrace_isolation.union import Union
from knarr.cri_runtime.ptrace_isolation.unix_names import UnixNames
from knarr.cri_runtime.ptrace_isolation.watches import Watches
from knarr.cri_runtime.syscalls import notifications, server
from knarr.cri_runtime.syscalls.model.credentials import Credentials
from knarr.cri_runtime.syscalls.peers import Peers
from knarr.cri_runtime.syscalls.threads import Container, Thread, Threads
from knarr.linux.constants import O_PATH, PR_SET_DUMPABLE
from knarr.linux.libc import syscall
from knarr.linux.paths import Held

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

    from knarr.cri_runtime.shim.spec import Spec
    from knarr.cri_runtime.syscalls.one_sided import Implementations

PR_SET_PTRACER = 0x59616D61
_FORBIDDEN = "this host forbids ptrace(2), which containers need where namespaces are denied; run 'ctl doctor'"


class TracerProcess:
    """The object through which a container's launcher controls the tracer process."""

    def __init__(self, spec: Spec, union: Union, network: Callable[[], Network], sysctls: Mapping[str, str]) -> None:
        """Fork the tracer process. ``sysctls`` has the values that the pod sees in /proc/sys. Raises OSError."""
        self.pid, self.socket = server.start(
            TRACER_NAME, lambda sock: _Served(spec, union, network(), sysctls).run(sock)
        )


def join(spec: Spec, sock: int, tracer_pid: int) -> None:
    """Ask the container's tracer to attach to this process, and wait until it has done so. Raises OSError."""
    with suppress(OSError):  # this call fails if the kernel lacks the Yama security module
        this.prctl(PR_SET_PTRACER, tracer_pid)
    process, scratch = spec["process"], syscall(*SCRATCH_CALL)
    answer, answering = os.pipe()
    with Held(answer), socket.socket(fileno=sock) as connection:
        fds = [answering, *fast_calls.install(process["env"])]
        server.join(connection, process, fds, scratch=scratch, rlimits=process["rlimits"])
        for fd in fds:
            os.close(fd)
        if not (reply := os.read(answer, 4096)):
            raise PermissionError(_FORBIDDEN)
    if extra_filter := reply.removeprefix(b"+"):
        this.install_filter(extra_filter)


class _Served:
    """A container as its tracer process sees it."""

    def __init__(self, spec: Spec, union: Union, network: Network, sysctls: Mapping[str, str]) -> None:
        # Open the container's directory as stdin. container_pids.py reads this descriptor's link in /proc to find out
        # which container the tracer belongs to.
        os.dup2(os.open(os.path.dirname(spec["upper"]), O_PATH), 0)
        # The container opens some files through the tracer's /proc/PID/fd, which requires the tracer to be dumpable.
        this.prctl(PR_SET_DUMPABLE, 1)
        os.umask(0)
        self._network = network
        self._netlink = None if network.is_host else netlink.Server(network.netns)
        if not network.is_host:
            container_files.show_own_interfaces(union, network.netns, spec["work"])
        cgroup_files.add_missing(union, spec)
        union.hold_sources()
        union.directories = DirectoryCache(spec["upper"])
        paths, listings = UnionPaths(union), Listings(union)
        unix = UnixNames(network.site, paths)
        self._threads = Threads(Peers(spec["emulation"]["peers"]))
        cgroup = cgroup_files.CgroupFiles(self._threads, cgroup_files.directory_of(spec))
        self._limits = ProcessLimits(
            self._threads, cgroup.read_pids_max, lambda *errand: self._tracer.send_on_errand(*errand)
        )
        processes = TracedProcesses(sysctls, ipc.IpcObjects(ipc.directory_for(spec["shm"])), self._limits)
        self._tracer: ContainerTracer = ContainerTracer(self._threads, paths, listings, processes, cgroup)
        originals = OpenOriginals(paths, self._threads, self._tracer.send_on_errand)
        views = ProcViews(paths, sysctls, processes, network, unix)
        self._files = UnionFiles(paths, listings, originals, views, cgroup, Watches(self._threads))
        self._relay = DatagramRelay(network, self._tracer.send_on_errand)
        sockets = MessagingSockets(network, unix, self._netlink.address if self._netlink else b"", self._relay)
        parts: Implementations = paths, self._files, processes, sockets
        self._container = Container(*parts, is_native=False)

    def run(self, sock: socket.socket) -> None:
        loop = self._loop = server.Server(sock, self._tracer, self._admit)
        self._tracer.close_listeners = loop.close_listeners
        own_sockets = []
        if self._netlink:
            loop.watch(self._netlink.socket.fileno(), self._netlink.serve)
            changes = disconnection.listen(self._network.netns)
            loop.watch(changes.fileno(), lambda _: self._on_changed_networks(changes))
            loop.watch(self._relay.events.fileno(), self._relay.serve)
            own_sockets = [self._netlink.socket, changes]
        try:
            loop.run()
            self._relay.serve()  # the container may have exited right after it has sent
        finally:
            for tid in self._threads.traced:
                with suppress(ProcessLookupError):
                    os.kill(tid, signal.SIGKILL)
            for own in own_sockets:  # the pod's directory outlives its containers
                with suppress(FileNotFoundError):
                    os.unlink(f"{self._network.netns}/{os.path.basename(own.getsockname())}")

    def _on_changed_networks(self, changes: socket.socket) -> None:
        for thread, steps in disconnection.errands(changes, self._network, self._threads):
            self._tracer.send_on_errand(thread, steps)

    def _admit(self, pid: int, credentials: Credentials, fds: list[int], fields: dict[str, Any]) -> None:
        fd, *listeners = fds
        for listener in listeners:
            notifications.serve(self._loop, listener, self._tracer.find, self._tracer.answer)
        thread = Thread(pid, credentials, self._container, self._threads)
        thread.scratch.address = fields["scratch"]
        for name, soft, hard in fields["rlimits"]:
            if name == "RLIMIT_NPROC":
                thread.directories.process_limit = soft & UNLIMITED, hard & UNLIMITED
        # If attaching fails, the requesting process gets no reply and reports the error itself.
        with Held(fd), suppress(OSError):
            self._tracer.attach(thread)
            self._files.terminals.add(os.readlink(b"/proc/%d/fd/0" % pid))
            os.write(fd, b"+" + self._limits.admit(thread))
