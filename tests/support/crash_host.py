"""A host that can lose power: mount, network and pid namespaces, and an ext4 on a loop device for all its state."""

import fcntl
import os
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

import docker

from knarr.cri_runtime.pod.cgroup_parents import default_parent
from knarr.cri_runtime.shim.supervisor import SPARE
from knarr.linux.ptrace_mode import PTRACE_VARIABLE
from support.ptrace import USES_PTRACE
from support.waiting import until

REGISTRY = "localhost:5000"
EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2
LOOP_MAJOR = 7
MOUNT_OPTIONS = "loop,noauto_da_alloc,commit=600"
"""With these options, ext4 does not compensate for a missing fsync."""


def is_supported() -> bool:
    """Whether this machine can run a :class:`Host`."""
    has_programs = all(map(shutil.which, ("busybox", "mkfs.ext4", "losetup")))
    return os.geteuid() == 0 and has_programs and Path("/dev/loop-control").exists()


class Host:
    """Its disk is mounted at ``disk``, for its own processes only. Call :meth:`close` after use."""

    def __init__(self) -> None:
        self.base = Path(tempfile.mkdtemp(prefix="kp", dir="/tmp"))
        self.disk, self.log, self._image = self.base / "disk", self.base / "log", self.base / "disk.img"
        self.endpoint = f"unix://{self.base}/cri.sock"
        self._runtime = [
            *(("env", f"{PTRACE_VARIABLE}=1") if USES_PTRACE else ()),
            *(sys.executable, "-m", "knarr.cri_runtime", f"--root={self.disk}/root", f"--state={self.disk}/run"),
            *(f"--listen={self.endpoint}", f"--engine-dir={self.disk}/engine"),
        ]
        self._children: list[subprocess.Popen[bytes]] = []
        self._init = 0
        self.usual_warnings: list[str] | None = None
        """What ``docker info`` warns of even if no record is damaged."""
        self.disk.mkdir()
        self.log.touch()
        subprocess.run(["mkfs.ext4", "-q", self._image, "1G"], check=True, capture_output=True)

    def boot(self) -> None:
        """Create the namespaces, and mount the disk."""
        script = (
            f"mount -o {MOUNT_OPTIONS} {self._image} {self.disk}; mount -t tmpfs run /run; mount --make-rshared /; "
            "ip link set lo up; echo; read"
        )
        command = ["unshare", "-m", "-n", "-p", "--kill-child", "--mount-proc", "bash", "-ec", script]
        unshare = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._children.append(unshare)
        assert unshare.stdout and unshare.stdout.readline(), "the disk cannot be mounted"
        self._init = int(Path(f"/proc/{unshare.pid}/task/{unshare.pid}/children").read_text())

    def run(self, *command: str) -> str:
        """Run a command on the host and return its output. It must succeed."""
        result = subprocess.run(self._inside(*command), capture_output=True, text=True, stdin=subprocess.DEVNULL)
        assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
        return result.stdout

    def _inside(self, *command: str) -> list[str]:
        return ["nsenter", "-t", str(self._init), "-m", "-n", "-p", *command]

    def path(self, relative: str) -> Path:
        """The path by which the test reaches a file on the disk."""
        return Path(f"/proc/{self._init}/root{self.disk}", relative)

    def start(self, with_registry: bool = True) -> None:
        """Start the runtime, and a registry at ``REGISTRY``."""
        registry = [sys.executable, "-m", "knarr.cri_runtime.registry", f"--root={self.disk}/registry"]
        commands = [self._runtime, [*registry, "--listen=127.0.0.1:5000"]][: 1 + with_registry]
        offset = self.log.stat().st_size
        with self.log.open("ab") as log:
            started = [subprocess.Popen(self._inside(*command), stderr=log) for command in commands]
        self._children += started

        def count_serving() -> int:
            output = self.log.read_bytes()[offset:].decode()
            assert all(process.poll() is None for process in started), output
            return sum(" serving" in line and "engine" not in line for line in output.splitlines())

        until(lambda: count_serving() == len(commands), "all daemons to serve")

    def client(self) -> docker.APIClient:
        """A new client of the engine."""
        return docker.APIClient(f"unix://{self.base}/docker.sock", version="1.51", timeout=60)

    def processes(self) -> dict[int, list[str]]:
        """Return the name and arguments of each running process except init, by its pid outside the namespace."""
        namespace = Path(f"/proc/{self._init}/ns/pid").readlink()
        processes = {}
        for directory in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                is_ours = (directory / "ns/pid").readlink() == namespace and int(directory.name) != self._init
                if is_ours and (arguments := (directory / "cmdline").read_text()):
                    processes[int(directory.name)] = [(directory / "comm").read_text()[:-1], *arguments.split("\0")]
        return processes

    def kill(self, module: str) -> None:
        """Kill the process that runs a Python module, and wait for it to exit."""
        for pid in [pid for pid, args in self.processes().items() if module in args]:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            until(lambda pid=pid: not Path(f"/proc/{pid}").exists())

    def cut_power(self) -> None:
        """Discard all data that has not reached the disk, and kill every process."""
        fd = os.open(self.path("."), os.O_RDONLY)
        try:
            assert os.major(os.fstat(fd).st_dev) == LOOP_MAJOR
            fcntl.ioctl(fd, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(fd)
        self._halt()

    def _halt(self) -> None:
        if self._init:
            self._children[0].stdin.write(b"\n")  # the first process exits, and the kernel kills all others
            self._children[0].stdin.flush()
        self._init = 0
        while self._children:
            self._children.pop().communicate()
        until(lambda: not subprocess.check_output(["losetup", "-j", self._image]))

    def _cgroups(self) -> list[Path]:
        """The parent cgroups of the runtime of :meth:`start`, and of one that ``ctl`` has started on the disk."""
        names = [default_parent(self.disk / root).lstrip("/") for root in ("root", "state/cri")]
        return [
            path for name in names for pattern in (name, f"*/{name}") for path in Path("/sys/fs/cgroup").glob(pattern)
        ]

    def leaks(self) -> dict[str, list[str]]:
        """Return, by kind, the resources that a host without containers, pods, volumes and networks must not have."""
        processes = self.processes()
        spare = {  # the warm pool's sandboxes
            file.parent.name for file in self.path("run/pods").glob("*/supervisor.pid") if self._name_in(file) == SPARE
        }
        directories = ("root/containers", "root/records/*", "run/pods", "run/bridges", "run/network/hostports")
        directories += ("engine/containers", "engine/containers.pending/*", "engine/volumes", "engine/networks")
        addresses = [f"{link.name} {link.readlink()}" for link in self.path("run/network/addresses").glob("*")]
        addresses += [f"{link.name} {link.readlink()}" for link in self.path("run/network/table").glob("*@netns")]
        mounts = Path(f"/proc/{self._init}/mounts").read_text().splitlines()
        links = [line.split(":")[0].strip() for line in Path(f"/proc/{self._init}/net/dev").read_text().splitlines()]
        links = [name for name in links[2:] if name not in ("lo", "knarr0")]
        services = {
            "knarr.cri_runtime",
            "knarr.cri_runtime.engine",
            "knarr.cri_runtime.registry",
            "knarr-zygote",
            SPARE,
        }
        resources = {
            "mounts": [line.split()[1] for line in mounts if f" {self.disk}/" in line],
            "cgroups": [str(path) for top in self._cgroups() for path in top.iterdir() if path.is_dir()],
            "processes": [" ".join(args) for args in processes.values() if services.isdisjoint(args)],
            "links": links if len(links) > len(spare) else [],
            "addresses": addresses,
            "files": [str(path) for directory in directories for path in self.path(".").glob(f"{directory}/*")],
        }
        leaked = {
            kind: [item for item in items if not any(id in item for id in spare)] for kind, items in resources.items()
        }
        return {kind: items for kind, items in leaked.items() if items}

    def _name_in(self, pid_file: Path) -> str:
        with suppress(OSError):
            return Path(f"/proc/{self._init}/root/proc/{pid_file.read_text()}/comm").read_text().strip()
        return ""

    def close(self) -> None:
        """Remove the host. Only its cgroups would outlive its namespaces."""
        self._halt()
        for top in self._cgroups():
            for directory, _, _ in os.walk(top, topdown=False):
                Path(directory).rmdir()
        shutil.rmtree(self.base)
