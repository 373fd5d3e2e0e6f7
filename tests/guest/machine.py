"""One guest from power-on to power-off.

Its root is the host's root, shared read-only by virtiofs, under a writable layer on a scratch disk. Between the two
are the guest's kernel modules and the other files of :class:`Parts`. So every program, library and checkout of the
host is at its usual path.
"""

import contextlib
import os
import shlex
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from guest import initramfs
from guest.parts import NoGuest, Parts, virtiofsd
from guest.session import GuestDied, Session

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
SCRIPTS = ("boot.sh", "agent.sh", "agent.service", "world.sh", "world.service")
DISK_BYTES = 12 << 30
SWAP_BYTES = 256 << 20
CONSOLES = {"x86_64": "ttyS0", "aarch64": "ttyAMA0"}
NAT_ADDRESS = "192.168.5.15"
NAT_GATEWAY = "192.168.5.2"
KERNEL_ARGUMENTS = (
    "quiet panic=-1 rdinit=/init cgroup_no_v1=all mitigations=off audit=0 no_timer_check hugepages=8"
    " rcupdate.rcu_expedited=1 systemd.condition-needs-update=0 systemd.getty_auto=0 systemd.show_status=no"
)


def to_stdout(data: bytes) -> None:
    """The default destination of a command's output."""
    os.write(1, data)


@dataclass(frozen=True)
class Cable:
    """Connects a guest's ``eth0`` with the device ``tap`` of another network namespace."""

    namespace: Path
    tap: str


@dataclass(frozen=True)
class Nat:
    """Connects a guest's ``eth0`` with QEMU's user-mode network, in which the guest must take :data:`NAT_ADDRESS`.

    The network namespace reaches only the guest's SSH server, at ``ssh_port`` of 127.0.0.1. The guest reaches nothing.
    """

    namespace: Path
    ssh_port: int


class Guest(contextlib.AbstractContextManager["Guest"]):
    """A running guest. Data on its disk survives a reboot, and is removed when the context exits.

    Args:
        parts: the kernel and additional files.
        shared: directories that may be on other file systems than the host's root.
        seconds: the time limit after which the guest is stopped, including boots.
        cable: an optional network link out of the guest.
        writable: directories of the host that the guest can mount for writing, by their virtiofs tags.
    Raises:
        NoGuest, GuestDied: also from every method.
    """

    def __init__(
        self,
        parts: Parts,
        shared: Sequence[Path] = (),
        seconds: float = 3600,
        cable: Cable | Nat | None = None,
        writable: Mapping[str, Path] | None = None,
    ) -> None:
        self._parts = parts
        self._shared = shared
        self._cable = cable
        self._writable = writable or {}
        self._deadline = time.monotonic() + seconds
        self._life = contextlib.ExitStack()
        self._boot = contextlib.ExitStack()
        self._folder = Path(self._life.enter_context(tempfile.TemporaryDirectory(prefix="guest-", dir="/var/tmp")))
        try:
            _compile()
            _make_disk(self._folder / "scratch", DISK_BYTES)
            (self._folder / "initramfs").write_bytes(_initramfs(parts, shared))
            self._session = self._start()
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_: object) -> None:
        self._boot.close()
        self._life.close()

    def run(
        self,
        command: Sequence[str],
        cwd: Path = Path("/root"),
        environment: Mapping[str, str] | None = None,
        write: Callable[[bytes], object] = to_stdout,
    ) -> int:
        """Run ``command`` as root; returns its exit status. ``write`` gets its output."""
        with self._explained():
            return self._session.run(command, str(cwd), environment or {}, write)

    def reboot(self) -> None:
        """Shut down as ``systemctl reboot`` does, and boot again. For guests with systemd."""
        with self._explained():
            with contextlib.suppress(GuestDied):  # the guest may power off before it reports the command's status
                self._session.run(["systemctl", "reboot", "--no-block"], "/", {}, lambda data: None)
            self._session.wait_for_shutdown()
        self._boot.close()
        self._session = self._start()

    def _start(self) -> Session:
        directory = Path(self._boot.enter_context(tempfile.TemporaryDirectory(prefix="boot-", dir=self._folder)))
        shares = {
            "host": _share(self._boot, directory, "host", self._parts.root, self._shared),
            "tree": _share(self._boot, directory, "tree", self._parts.tree, ()),
            **{tag: _share_writable(self._boot, directory, tag, path) for tag, path in self._writable.items()},
        }
        listener = self._boot.enter_context(socket.socket(socket.AF_UNIX))
        listener.bind(str(directory / "agent"))
        listener.listen(1)
        command = _qemu(self._parts, self._folder, directory, shares, self._cable is not None)
        if self._cable is not None:
            command = ["nsenter", f"--net={self._cable.namespace}", *command, *_card(self._cable)]
        qemu = _start(self._boot, command, self._folder / "qemu.log")
        with self._explained():
            port = self._boot.enter_context(_accept(listener, qemu, self._deadline))
            return Session(port, self._deadline)

    @contextlib.contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except GuestDied as err:
            logs = "\n".join(_tail(self._folder / name) for name in ("qemu.log", "console"))
            raise GuestDied(f"{err}\n{logs}") from None


def _accept(listener: socket.socket, qemu: subprocess.Popen[bytes], deadline: float) -> socket.socket:
    listener.settimeout(0.5)
    while time.monotonic() < deadline:
        with contextlib.suppress(TimeoutError):
            return listener.accept()[0]
        if qemu.poll() is not None:
            raise GuestDied(f"qemu ended with status {qemu.returncode}")
    raise GuestDied("qemu did not start in time")


def _hardware(parts: Parts, is_connected: bool) -> list[str]:
    """QEMU's flags for the board and its CPUs."""
    if parts.architecture == "aarch64":  # this model also runs 32-bit programs
        return ["-machine", "virt", "-cpu", "cortex-a72", "-smp", "1", "-accel", "tcg", "-icount", "shift=0"]
    # Emulated CPUs spend much time waiting for each other: a full boot or cluster is faster on one.
    accelerator = (
        ["-accel", "kvm", "-cpu", "host"] if _kvm() else ["-accel", "tcg,thread=multi", "-cpu", "max,la57=off"]
    )
    if parts.counts_instructions and not _kvm():
        accelerator = ["-accel", "tcg", "-icount", "shift=0", "-cpu", "max,la57=off"]
    cpus = "1" if (parts.boots_systemd or is_connected) and not _kvm() else "2"
    return ["-machine", "q35", *accelerator, "-smp", cpus]


def _qemu(parts: Parts, disks: Path, directory: Path, shares: Mapping[str, Path], is_connected: bool) -> list[str]:
    arguments = f"console={CONSOLES[parts.architecture]} {KERNEL_ARGUMENTS}"
    command = [
        *(f"qemu-system-{parts.architecture}", "-nodefaults", "-no-user-config", "-display", "none", "-no-reboot"),
        *(*_hardware(parts, is_connected), "-m", "2048"),
        *("-object", "memory-backend-memfd,id=memory,size=2048M,share=on", "-numa", "node,memdev=memory"),
        *("-kernel", str(parts.kernel), "-initrd", str(disks / "initramfs"), "-append", arguments),
        *("-chardev", f"file,id=console,path={disks}/console", "-serial", "chardev:console"),
        *("-device", "virtio-rng-pci", "-device", "virtio-serial-pci"),
        *("-chardev", f"socket,id=agent,path={directory}/agent", "-device", "virtserialport,chardev=agent,name=agent"),
    ]
    for name in ("scratch", "swap"):
        command += ["-drive", f"if=none,id={name},file={disks}/{name},format=raw,cache=unsafe,discard=unmap"]
        command += ["-device", f"virtio-blk-pci,drive={name},serial={name}"]
    for tag, path in shares.items():
        command += ["-chardev", f"socket,id={tag},path={path}"]
        command += ["-device", f"vhost-user-fs-pci,chardev={tag},tag={tag}"]
    return command


def _card(cable: Cable | Nat) -> list[str]:
    if isinstance(cable, Nat):
        forward = f"tcp:127.0.0.1:{cable.ssh_port}-{NAT_ADDRESS}:22"
        line = f"user,id=cable,restrict=on,ipv6=off,net={NAT_GATEWAY}/24,hostfwd={forward}"
    else:
        line = f"tap,id=cable,ifname={cable.tap},script=no,downscript=no"
    return ["-netdev", line, "-device", "virtio-net-pci,netdev=cable"]


def _kvm() -> bool:
    """Whether to use KVM. Only on request, because under nested emulation /dev/kvm exists but fails."""
    return os.environ.get("KNARR_GUEST_KVM") == "1" and os.access("/dev/kvm", os.R_OK | os.W_OK)


def _initramfs(parts: Parts, shared: Sequence[Path]) -> bytes:
    modules = parts.boot_modules()
    files = {
        "init": initramfs.program((HERE / "init.sh").read_bytes()),
        "bin/busybox": initramfs.program(parts.busybox.read_bytes()),
        **{f"guest/{name}": initramfs.plain((HERE / name).read_bytes()) for name in SCRIPTS},
        "guest/hidden": initramfs.plain(
            "".join(f"{path}\n" for path in shared if path.is_relative_to("/tmp")).encode()
        ),
        "guest/init": initramfs.plain(b"systemd" if parts.boots_systemd else b"agent"),
        "modules/order": initramfs.plain("".join(f"{file.name}\n" for file in modules).encode()),
        **{f"modules/{file.name}": initramfs.plain(file.read_bytes()) for file in modules},
        **{name: initramfs.directory() for name in ("proc", "sys", "dev", "scratch", "host", "tree", "root")},
    }
    return initramfs.pack(files)


def _compile() -> None:
    """Compile the checkout's modules on the host, where it takes seconds instead of minutes."""
    subprocess.run([sys.executable, "-m", "compileall", "-q", "-x", r"/\.", str(ROOT)], check=False)


def _make_disk(path: Path, size: int) -> None:
    for file, length in ((path, size), (path.with_name("swap"), SWAP_BYTES)):
        with file.open("wb") as disk:
            disk.truncate(length)
    subprocess.run(["mkfs.ext4", "-q", "-F", "-m", "0", "-O", "^has_journal", str(path)], check=True)


def _share(stack: contextlib.ExitStack, directory: Path, tag: str, source: Path, more: Sequence[Path]) -> Path:
    """Start a virtiofsd that shares ``source`` read-only, enforced by the host, and return its socket."""
    root = directory / f"{tag}-root"
    root.mkdir()
    steps = []
    for place, target in [(source, root), *((place, Path(f"{root}{place}")) for place in more)]:
        steps += [["mount", "--bind", str(place), str(target)], ["mount", "-o", "remount,bind,ro", str(target)]]
    mounts = "".join(f"{shlex.join(step)} && " for step in steps)
    return _serve(stack, directory, tag, f"source={root},cache=always", mounts)


def _share_writable(stack: contextlib.ExitStack, directory: Path, tag: str, source: Path) -> Path:
    """Start a virtiofsd through which both sides can change ``source``, and return its socket.

    Like the file server of an ordinary user, it cannot give a file to another owner.
    """
    return _serve(stack, directory, tag, f"source={source},cache=auto,modcaps=-chown")


def _serve(stack: contextlib.ExitStack, directory: Path, tag: str, options: str, mounts: str = "") -> Path:
    """Start a virtiofsd after the shell commands ``mounts``, in a private mount namespace. Returns its socket."""
    path = directory / f"{tag}-socket"
    options += ",sandbox=chroot,no_xattr,log_level=err"
    serve = shlex.join([str(virtiofsd()), "-f", f"--socket-path={path}", "--rlimit-nofile=0", "-o", options])
    command = [
        "unshare",
        "--mount",
        "--propagation",
        "private",
        "sh",
        "-c",
        f"{mounts}ulimit -n $(ulimit -Hn); exec {serve}",
    ]
    daemon = _start(stack, command, directory / f"{tag}.log")
    deadline = time.monotonic() + 60
    while not path.exists():
        if daemon.poll() is not None or time.monotonic() > deadline:
            raise NoGuest(f"virtiofsd does not start here: {_tail(directory / f'{tag}.log')}")
        time.sleep(0.02)
    return path


def _start(stack: contextlib.ExitStack, command: Sequence[str], log: Path) -> subprocess.Popen[bytes]:
    """Start a process that does not outlive this one."""
    with log.open("wb") as output:
        process = subprocess.Popen(
            ["setpriv", "--pdeathsig", "KILL", *command], stdin=subprocess.DEVNULL, stdout=output, stderr=output
        )
    stack.enter_context(_ending(process))
    return process


@contextlib.contextmanager
def _ending(process: subprocess.Popen[bytes]) -> Iterator[None]:
    try:
        yield
    finally:
        process.kill()
        process.wait()


def _tail(log: Path) -> str:
    return log.read_text(errors="replace")[-3000:] if log.exists() else ""
