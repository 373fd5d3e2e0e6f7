"""The emulator, which is the process that handles the intercepted system calls of a pod with namespaces.

The pod's supervisor forks the emulator when the first container starts. The calls arrive as seccomp notifications.
"""

import errno
import os
import select
import socket
from contextlib import suppress

from knarr.cri_runtime.id_emulation.files import mount_id
from knarr.cri_runtime.id_emulation.kernel import KernelFiles, KernelIpc, KernelProcesses, KernelSockets
from knarr.cri_runtime.id_emulation.mounts import MountedContainer, Mounts
from knarr.cri_runtime.id_emulation.paths import Entered, KernelPaths
from knarr.cri_runtime.id_emulation.tracer import PodTracer
from knarr.cri_runtime.linux import ptrace
from knarr.cri_runtime.linux.seccomp_notify import install_listener
from knarr.cri_runtime.linux.syscalls32 import numbers_of
from knarr.cri_runtime.syscalls import notifications, server, table
from knarr.cri_runtime.syscalls.model.credentials import Credentials
from knarr.cri_runtime.syscalls.peers import Peers
from knarr.cri_runtime.syscalls.results import NewDescriptor
from knarr.cri_runtime.syscalls.threads import Thread, Threads
from knarr.linux import procfs
from knarr.linux.constants import O_PATH
from knarr.linux.paths import Held, openat2

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

    from knarr.cri_runtime.syscalls.one_sided import NativeProcesses
    from knarr.cri_runtime.syscalls.settings import Emulation

NAME = "knarr-users"
_OTHER_LISTENER = (
    "another program already intercepts knarr's system calls, so users cannot be emulated: get subordinate IDs as "
    "'ctl doctor' shows, or start knarr with 'ctl up --no-id-emulation'"
)
_HANDLERS = {
    architecture: {numbers[name]: call.handler for name, call in calls.items() if name in numbers}
    for architecture, numbers, calls in (
        (ptrace.ARCHITECTURE, numbers_of(ptrace.MACHINE), table.WITH_NAMESPACES),
        (ptrace.ARCHITECTURE_32, numbers_of("x86" if ptrace.IS_X86 else "arm"), table.WITH_NAMESPACES_32),
    )
}
_UNCONDITIONAL = {table.WITH_NAMESPACES[name].handler for name in ("ptrace", "execve", "execveat")}
"""The handlers that run even while a container is being set up, and in a user namespace that it has created."""


class Emulator:
    """The object that a pod's supervisor uses to start the emulator process and to connect to that process."""

    def __init__(self) -> None:
        self._socket: socket.socket | None = None

    def socket(self, peers: str) -> int:
        """Start the emulator if it is not running, and return the descriptor of a socket that is connected to it.

        Pass that descriptor to :func:`join`. Raises OSError.
        """
        if self._socket and select.select([self._socket], [], [], 0)[0]:  # the emulator has died
            self._socket.close()
            self._socket = None
        if self._socket is None:
            _, self._socket = server.start(NAME, lambda sock: _Pod(sock, peers).server.run())
        return self._socket.fileno()


def join(process: Mapping[str, object], settings: Emulation, emulator: int) -> None:
    """Install the seccomp filter in the current process, and ask the emulator to handle the intercepted calls.

    A process calls this function while it is setting up a container. Raises OSError.
    """
    with socket.socket(fileno=os.dup(emulator)) as sock:
        try:
            listener = install_listener(bytes.fromhex(settings["filter"]))
        except OSError as err:
            raise OSError(err.errno, _OTHER_LISTENER) if err.errno == errno.EBUSY else err from None
        with Held(listener):
            server.join(sock, process, [listener], mounts=settings["mounts"])
    # Wait until the emulator is tracing this process, so that it misses no fork. getuid(2) is intercepted, and
    # therefore blocks until then.
    os.getuid()


class _Pod:
    def __init__(self, sock: socket.socket, peers: str) -> None:
        self._threads = Threads(Peers(peers))
        self._tracer = PodTracer(self._threads)
        self._entered = Entered(f"{peers}.changes")
        self._ipc = KernelIpc()
        self.server = server.Server(sock, self._tracer, self._admit)

    def _admit(self, pid: int, credentials: Credentials, fds: list[int], fields: dict[str, Any]) -> None:
        (fd,) = fds
        try:
            mounts = _read_mounts(pid, fields["mounts"])
            paths = KernelPaths(mounts, self._entered)
            processes: NativeProcesses = KernelProcesses(mounts, self._ipc, self._tracer.give_way)
            container = MountedContainer(paths, KernelFiles(), processes, KernelSockets(), is_native=True)
            container.mounts = mounts
            thread = Thread(pid, credentials, container, self._threads)
            first, threads = thread.child(pid), self._threads
            thread.is_set_up = False
            self._tracer.attach(thread)
        except OSError:  # the process was killed
            os.close(fd)
        else:
            notifications.serve(
                self.server, fd, lambda tid: threads.traced.get(tid) or threads.inherit(tid, first), _run
            )


def _run(thread: Thread, number: int, architecture: int, args: list[int]) -> notifications.Answer:
    handler = _HANDLERS[architecture].get(number)
    if not (handler and ((thread.is_set_up and thread.is_emulated) or handler in _UNCONDITIONAL)):
        return None
    result = handler(thread, *args)
    assert result is None or isinstance(result, (int, NewDescriptor))
    return result


def _read_mounts(pid: int, kinds: dict[str, str]) -> Mounts:
    given: dict[int, str] = {}
    with Held(os.open(f"/proc/{pid}/root", O_PATH)) as root:
        for target, kind in kinds.items():
            # Skip a mount point that is hidden by another mount, or that the container has removed.
            with suppress(OSError), Held(openat2(root, target, O_PATH)) as fd:
                given.setdefault(mount_id(fd), kind)
        return Mounts(os.fstat(root).st_dev, given, procfs.mounts(pid))
