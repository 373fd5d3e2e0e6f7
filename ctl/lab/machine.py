"""A simulated machine: a set of namespaces (network, mount, PID, UTS) with its own state directory.

It shares the kernel, the cgroup tree and the files of the host. It outlives the process that started it.
"""

import os
import socket
import subprocess
import time
from collections.abc import Mapping
from contextlib import AbstractContextManager, closing, suppress
from dataclasses import dataclass
from pathlib import Path

from knarr.ctl.client.context import RUNTIME_CHOICES
from knarr.ctl.local.host import cleanup
from knarr.ctl.local.host.processes import Process, command_line, identify
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.reservations import TABLE
from knarr.ctl.local.state.settings_file import read_settings
from knarr.installation import installed
from knarr.linux import netns, procfs
from knarr.linux.paths import Held
from knarr.processes.child import Child, stop

BOOT = """
"$3" -I -S -c 'import _socket, sys; _socket.sethostname(sys.argv[1])' "$1"
mount --make-rprivate /
mkdir -p "$2/cgroup" "$4"
mount --rbind /sys/fs/cgroup "$2/cgroup"
mount -t sysfs sysfs /sys
mount --rbind "$2/cgroup" /sys/fs/cgroup
mount -t tmpfs tmpfs "$4"
echo started
exec </dev/null >/dev/null 2>&1
while :; do sleep 1000000 & wait; done
"""
"""The shell script that runs as a machine's init process. It sets up the mounts, and then reaps orphans forever.

The tmpfs gives each machine a private table of network reservations (``knarr.ctl.local.state.reservations``).
"""
LAUNCH = '"$@" & echo $!'
"""A shell script that starts a command in the background and prints its pid, so that the caller need not reap it."""
RUN = '"$@"; exit $?'
"""A shell script that runs a command as its child process.

The shell stays outside the machine's PID namespace, so it keeps running while the machine is paused. Without the shell,
nsenter would stop together with the command and never resume.
"""
NAMESPACE_FLAGS = ("--net", "--mount", "--uts", "--pid")
STOP_TIMEOUT_S = 10.0


@dataclass(frozen=True)
class Machine:
    """A simulated machine. Its namespaces and processes exist for as long as its init ``process`` runs."""

    name: str
    address: str
    directory: Path
    process: Process

    @property
    def state_dir(self) -> Path:
        """The state directory of ``ctl`` commands on the machine."""
        return self.directory / "state"

    @property
    def layout(self) -> Layout:
        """The paths of the machine's cluster."""
        return Layout(self.state_dir)

    @property
    def is_on(self) -> bool:
        """Whether the machine is running or paused."""
        return self.process.alive()

    def words(self, *command: str) -> list[str]:
        """The command line that runs ``command`` on the machine."""
        enter = ["nsenter", *NAMESPACE_FLAGS, "--no-fork", "-t", str(self.process.pid), f"--wdns={Path.cwd()}"]
        return [*enter, "sh", "-c", RUN, "sh", *command]

    def environment(self) -> Mapping[str, str]:
        """The environment for commands on the machine: ``ctl`` and ``kubectl`` use its cluster."""
        inherited = {key: value for key, value in os.environ.items() if not key.startswith(("SUDO_", *RUNTIME_CHOICES))}
        own = {"KNARR_STATE_DIR": str(self.state_dir), "KUBECONFIG": str(self.directory / "kubeconfig")}
        return {**inherited, "PATH": f"{Path(installed.python).parent}:{os.environ.get('PATH', os.defpath)}", **own}

    def start(self, *command: str, stdin: int | None = None) -> Child:
        """Start a command on the machine without waiting for it."""
        return Child(
            self.words(*command),
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=self.environment(),
        )

    def run(self, *command: str, stdin: str | None = None, timeout: float = 600) -> subprocess.CompletedProcess[str]:
        """Run a command on the machine, and return the finished process, even if it failed."""
        started = self.start(*command, stdin=subprocess.DEVNULL if stdin is None else subprocess.PIPE)
        with closing(started):
            output, errors = started.communicate(stdin, timeout=timeout)
        return subprocess.CompletedProcess(command, started.returncode, output, errors)

    def signal(self, name: str) -> None:
        """Send a signal to all of the machine's processes except init. This is atomic, so no new child is missed."""
        with suppress(FileNotFoundError), Held(os.open(f"/proc/{self.process.pid}/ns/pid", os.O_RDONLY)) as namespace:
            # Check this after opening the namespace. If the pid had been reused, the signal would go to the host's
            # processes.
            if self.is_on:
                enter = ["nsenter", f"--pid=/proc/{os.getpid()}/fd/{namespace}"]
                subprocess.run([*enter, "sh", "-c", f"kill -s {name} -- -1"], capture_output=True, check=False, cwd="/")

    def network(self) -> AbstractContextManager[int]:
        """Open the machine's network namespace as a file descriptor."""
        return netns.opened(f"/proc/{self.process.pid}/ns/net")

    def socket(self, kind: socket.SocketKind) -> socket.socket:
        """Create an IPv4 socket in the machine's network namespace."""
        with self.network() as namespace, netns.entered(namespace):
            return socket.socket(socket.AF_INET, kind)

    def end(self) -> None:
        """Kill every process of the machine, and remove its cgroups. Raises LocalClusterError if anything remains."""
        stop(self.process)
        if self.is_on:
            raise LocalClusterError(f"machine {self.name} did not stop: see process {self.process.pid}")
        _remove_cgroups(self.layout)


def boot(name: str, address: str, directory: Path) -> Machine:
    """Start a machine. Raises LocalClusterError."""
    kill_orphaned_machine(directory)
    directory.mkdir(parents=True, exist_ok=True)
    namespaces = (*NAMESPACE_FLAGS, "--fork", "--mount-proc", "--kill-child")
    init_argv = [
        "unshare",
        *namespaces,
        "sh",
        "-euc",
        BOOT,
        "machine",
        name,
        str(directory),
        installed.python,
        str(TABLE),
    ]
    log = directory / "boot.log"
    with log.open("wb") as errors:
        launcher = Child(
            ["sh", "-c", LAUNCH, "boot", *init_argv],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=errors,
            cwd="/",
            start_new_session=True,
        )
    assert launcher.stdout is not None
    with launcher.stdout as output:
        lines = {output.readline().strip(), output.readline().strip()}
    launcher.wait()
    if b"started" not in lines:
        raise LocalClusterError(f"machine {name} failed to start: {log.read_text().strip() or 'see ' + str(log)}")
    (parent,) = (int(line) for line in lines if line != b"started")
    (child,) = procfs.children(parent)
    process = identify(child)
    assert process is not None, "it has just reported that it started"
    return Machine(name, address, directory, process)


def kill_orphaned_machine(directory: Path) -> None:
    """Kill any machine that an interrupted command left running in ``directory``."""
    for pid in procfs.pids():
        argv = command_line(pid)
        is_init = [*argv[:4], *argv[5:6]] == ["sh", "-euc", BOOT, "machine", str(directory)]
        if is_init and (process := identify(pid)):
            Machine(directory.name, "", directory, process).end()


def _remove_cgroups(layout: Layout) -> None:
    """Remove the cgroups of a machine's pods. The kernel may need a moment to release the processes."""
    try:
        node_layouts = [node.files(layout) for node in nodes(read_settings(layout))]
    except LocalClusterError:  # it had no cluster
        return
    deadline = time.monotonic() + STOP_TIMEOUT_S
    for files in node_layouts:
        while cleanup.has_pod_cgroups(files):
            cleanup.remove_pod_cgroups(files)
            if time.monotonic() > deadline:
                raise LocalClusterError(f"cgroup {files.cgroup_root} cannot be removed")
            time.sleep(0.02)
