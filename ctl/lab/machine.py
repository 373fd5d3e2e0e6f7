"""One machine: namespaces of this computer (network, mounts, processes, host name), with a state directory of its own.

It shares the kernel, the cgroup tree and the files of this computer. It outlives the process that started it.
"""

import os
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Mapping
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from pathlib import Path

from ctl.connecting.context import RUNTIME_CHOICES
from ctl.local.running import sweep
from ctl.local.running.processes import Process, identify
from ctl.local.state.errors import LabError
from ctl.local.state.layout import Layout
from ctl.local.state.nodes import nodes
from ctl.local.state.reservations import TABLE
from ctl.local.state.settings import read_settings
from knarr.linux import compat, netns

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
"""The first process. While it waits for its own child, the shell also reaps those that others have left.

Only this machine's clusters are in its table of networks (``ctl.local.state.reservations``).
"""
LAUNCH = '"$@" & echo $!'
"""Starts it as nobody's child, so that no process must reap it."""
RUN = '"$@"; exit $?'
"""Runs a command in the namespaces that its shell has entered. The shell itself stays outside the one for processes, so
that a paused machine does not stop it. nsenter would stop with its child, and not go on with it."""
KINDS = ("--net", "--mount", "--uts", "--pid")
END_S = 10.0


@dataclass(frozen=True)
class Machine:
    """``process`` is the first one inside. When it ends, the kernel ends all others, and removes the namespaces."""

    name: str
    address: str
    directory: Path
    process: Process

    @property
    def state_dir(self) -> Path:
        """The state directory of ``ctl`` commands there."""
        return self.directory / "state"

    @property
    def layout(self) -> Layout:
        """Its files."""
        return Layout(self.state_dir)

    @property
    def is_on(self) -> bool:
        """Whether it runs, or is paused."""
        return self.process.alive()

    def words(self, *command: str) -> list[str]:
        """The command line that runs ``command`` there."""
        enter = ["nsenter", *KINDS, "--no-fork", "-t", str(self.process.pid), f"--wdns={Path.cwd()}"]
        return [*enter, "sh", "-c", RUN, "sh", *command]

    def environment(self) -> Mapping[str, str]:
        """The environment for commands there: ``ctl`` and ``kubectl`` use that machine's cluster."""
        ours = {key: value for key, value in os.environ.items() if not key.startswith(("SUDO_", *RUNTIME_CHOICES))}
        own = {"KNARR_STATE_DIR": str(self.state_dir), "KUBECONFIG": str(self.directory / "kubeconfig")}
        return {**ours, "PATH": f"{Path(sys.executable).parent}:{os.environ.get('PATH', os.defpath)}", **own}

    def start(self, *command: str, stdin: int | None = None) -> "subprocess.Popen[str]":
        """Start a command there, and do not wait for its end."""
        return subprocess.Popen(
            self.words(*command),
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=self.environment(),
        )

    def run(self, *command: str, stdin: str | None = None, timeout: float = 600) -> "subprocess.CompletedProcess[str]":
        """Run a command there, and return the finished process, also if it failed."""
        started = self.start(*command, stdin=subprocess.DEVNULL if stdin is None else subprocess.PIPE)
        try:
            output, errors = started.communicate(stdin, timeout=timeout)
        except subprocess.TimeoutExpired:
            started.kill()
            started.communicate()
            raise
        return subprocess.CompletedProcess(command, started.returncode, output, errors)

    def signal(self, name: str) -> None:
        """Send a signal to all processes there but the first, at once: the kernel lets no fork escape."""
        subprocess.run(self.words("sh", "-c", f"kill -s {name} -- -1"), capture_output=True, check=False, cwd="/")

    def network(self) -> AbstractContextManager[int]:
        """Its network namespace as a descriptor."""
        return netns.opened(f"/proc/{self.process.pid}/ns/net")

    def socket(self, kind: socket.SocketKind) -> socket.socket:
        """An IPv4 socket of its network, for this process. Only the calling thread enters the network meanwhile."""
        with self.network() as there, netns.entered(there):
            return socket.socket(socket.AF_INET, kind)

    def end(self) -> None:
        """End every process there at once, and remove what stays in the kernel. Raises LabError if something does."""
        with suppress(ProcessLookupError):
            end = compat.pidfd_open(self.process.pid)
            try:
                if self.process.alive():  # checked after pidfd_open, which keeps the pid from being reused
                    compat.pidfd_send_signal(end, signal.SIGKILL)
                    select.select([end], [], [], END_S)
            finally:
                os.close(end)
        if self.is_on:
            raise LabError(f"machine {self.name} does not end: see process {self.process.pid}")
        _remove_cgroups(self.layout)


def boot(name: str, address: str, directory: Path) -> Machine:
    """Start a machine. Raises LabError."""
    directory.mkdir(parents=True, exist_ok=True)
    namespaces = (*KINDS, "--fork", "--mount-proc", "--kill-child")
    first = ["unshare", *namespaces, "sh", "-euc", BOOT, "machine", name, str(directory), sys.executable, str(TABLE)]
    log = directory / "boot.log"
    with log.open("wb") as errors:
        launcher = subprocess.Popen(
            ["sh", "-c", LAUNCH, "boot", *first],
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
        raise LabError(f"machine {name} does not start: {log.read_text().strip() or 'see ' + str(log)}")
    (parent,) = (int(each) for each in lines if each != b"started")
    (child,) = Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
    process = identify(int(child))
    assert process is not None, "it has just said that it runs"
    return Machine(name, address, directory, process)


def _remove_cgroups(layout: Layout) -> None:
    """Remove the cgroups of its pods. The kernel may need a moment to let go of the processes."""
    try:
        everyone = [node.files(layout) for node in nodes(read_settings(layout))]
    except LabError:  # it had no cluster
        return
    end = time.monotonic() + END_S
    for files in everyone:
        while sweep.has_pod_cgroups(files):
            sweep.remove_pod_cgroups(files)
            if time.monotonic() > end:
                raise LabError(f"cgroup {files.cgroup_root} cannot be removed")
            time.sleep(0.02)
