"""The parts of a guest that the host may lack: a kernel and a few programs, from Debian's packages.

Nothing is installed: the packages are fetched with apt and unpacked below ``.cache/guest``, once.
"""

import lzma
import os
import platform
import re
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from support.cache_lock import cache_lock
from support.isolation import with_proxies

CACHE = Path(__file__).parents[2] / ".cache" / "guest"
KERNEL = "linux-image-cloud-amd64"
PROGRAMS = ("busybox-static", "apparmor")
AT_BOOT = ("virtio_pci", "virtio_blk", "virtio_console", "virtiofs", "overlay")
"""The modules that are needed to mount the root file system."""


LAYOUT = 3
"""The version of the cache layout. Changing it rebuilds the cache."""


class NoGuest(Exception):
    """A guest cannot be created on this host; the message names what is missing."""


@dataclass(frozen=True)
class Parts:
    """The parts of a guest."""

    kernel: Path
    """A bzImage."""
    tree: Path
    """The files that are overlaid on the host's root: ``usr/bin/busybox``, ``usr/sbin/apparmor_parser``, the
    modules."""
    boots_systemd: bool = False
    """Whether the guest's process 1 is systemd; else it is a shell that runs our commands."""
    counts_instructions: bool = False
    """Whether an emulated guest's clock advances by a nanosecond per instruction, however busy the host is. Its
    timeouts are then those of a slow computer, and its timers do not use up its CPU. On x86-64,
    this needs ``boots_systemd``."""
    architecture: str = "x86_64"
    """The kernel's architecture, which can also be "aarch64"."""
    root: Path = Path("/")
    """The directory on which ``tree`` is overlaid. A guest of another architecture cannot use the host's root."""

    @property
    def busybox(self) -> Path:
        """A static busybox."""
        return self.tree / "usr/bin/busybox"

    def boot_modules(self) -> list[Path]:
        """Return the files of :data:`AT_BOOT` and their dependencies, in load order."""
        modules = next((self.tree / "usr/lib/modules").iterdir())
        needs: dict[str, list[str]] = {}
        for line in (modules / "modules.dep").read_text().splitlines():
            file, _, others = line.partition(":")
            needs[file] = others.split()
        by_name = {Path(file).name.partition(".")[0].replace("-", "_"): file for file in needs}
        files: list[str] = []

        def visit(file: str) -> None:
            for other in needs[file]:
                visit(other)
            if file not in files:
                files.append(file)

        for name in AT_BOOT:
            if name in by_name:  # or it is part of the kernel
                visit(by_name[name])
        return [modules / file for file in files]


def virtiofsd() -> Path:
    """The daemon that shares directories with a guest. Raises NoGuest."""
    for path in ("/usr/lib/qemu/virtiofsd", "/usr/libexec/virtiofsd"):
        if os.access(path, os.X_OK):
            return Path(path)
    raise NoGuest("there is no virtiofsd: on Debian 12 it is in qemu-system-common, later in virtiofsd")


def prepare() -> Parts:
    """Return the parts, building them if necessary. Raises NoGuest."""
    check_machine()
    complete = CACHE / f"complete-{LAYOUT}"
    with cache_lock(CACHE / "tree"):
        if not complete.exists():
            _build()
            complete.touch()
    return Parts(CACHE / "vmlinuz", CACHE / "tree")


def check_machine(programs: Sequence[str] = ("qemu-system-x86_64",)) -> None:
    """Raise NoGuest unless this host can run a guest, and has these additional programs."""
    if platform.machine() != "x86_64":
        raise NoGuest(f"guests are x86-64, this machine is {platform.machine()}")
    if os.geteuid() != 0:
        raise NoGuest("a guest shares this machine's files: needs root")
    for program in (*programs, "apt-get", "dpkg-deb", "mkfs.ext4", "setpriv", "unshare"):
        if shutil.which(program) is None:
            raise NoGuest(f"there is no {program}")
    virtiofsd()


def _build() -> None:
    # The rest of the cache stays, because the aarch64 guest may be running from it.
    for name in ("packages", "unpacked", "tree"):
        shutil.rmtree(CACHE / name, ignore_errors=True)
    packages = CACHE / "packages"
    packages.mkdir(parents=True)
    try:
        kernel = _download(packages)
        for package in packages.glob("*.deb"):
            run("dpkg-deb", "-x", str(package), str(CACHE / "unpacked"))
        _arrange(CACHE / "unpacked", CACHE / "tree", kernel.removeprefix("linux-image-"))
    finally:
        shutil.rmtree(packages, ignore_errors=True)
        shutil.rmtree(CACHE / "unpacked", ignore_errors=True)


def _download(directory: Path) -> str:
    """Download the packages, and return the name of the newest kernel package."""
    try:
        kernel = _newest_kernel()
        run("apt-get", "download", "-qq", kernel, *PROGRAMS, cwd=directory)
    except NoGuest:  # apt's lists are old, or there are none
        run("apt-get", "update", "-qq")
        kernel = _newest_kernel()
        run("apt-get", "download", "-qq", kernel, *PROGRAMS, cwd=directory)
    return kernel


def _newest_kernel() -> str:
    description = run("apt-cache", "show", "--no-all-versions", KERNEL)
    match = re.search(r"^Depends: (linux-image-[\w.+-]+)", description, re.MULTILINE)
    if match is None:
        raise NoGuest(f"apt's {KERNEL} names no kernel")
    return match[1]


def _arrange(unpacked: Path, tree: Path, version: str) -> None:
    """Move the required files into ``tree``, only under ``usr`` and ``etc``, to fit any merged-/usr root."""
    modules = tree / "usr/lib/modules" / version
    modules.parent.mkdir(parents=True)
    (next(unpacked.glob("boot/vmlinuz-*"))).rename(CACHE / "vmlinuz")
    (next(unpacked.glob("**/lib/modules/*/"))).rename(modules)
    for file in modules.rglob("*.ko.xz"):
        file.with_suffix("").write_bytes(lzma.decompress(file.read_bytes()))
        file.unlink()
    for program in ("bin/busybox", "sbin/apparmor_parser"):
        target = tree / "usr" / program
        target.parent.mkdir(parents=True, exist_ok=True)
        next(unpacked.glob(f"**/{program}")).rename(target)
    # The files that profiles include, the parser's settings, and a file that those name.
    for directory in ("etc/apparmor.d", "etc/apparmor", "usr/share/apparmor-features"):
        (tree / directory).parent.mkdir(parents=True, exist_ok=True)
        (unpacked / directory).rename(tree / directory)
    (tree / "usr/sbin/modprobe").symlink_to("/usr/bin/busybox")
    _depmod(tree, version)


def _depmod(tree: Path, version: str) -> None:
    """Generate the module dependencies. busybox's depmod requires a root with ``lib``."""
    (tree / "lib").symlink_to("usr/lib")
    try:
        run(str(tree / "usr/bin/busybox"), "depmod", "-b", str(tree), version)
    finally:
        (tree / "lib").unlink()


def run(*command: str, cwd: Path | None = None) -> str:
    """Run a step that builds a guest, and return its output. Raises NoGuest."""
    environment = {**with_proxies(), "LC_ALL": "C"}
    result = subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise NoGuest(f"{' '.join(command[:3])} failed: {(result.stderr or result.stdout).strip()[-400:]}")
    return result.stdout
